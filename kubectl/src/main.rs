//! The entry point of `rkubectl`. The commands are implemented in the library and in `rkube-console`.

use std::process::ExitCode;

fn main() -> ExitCode {
    rkube_kubectl::main(std::env::args_os().collect(), rkube_commit::commit!(), rkube_console::run)
}
