//! The entry point of `rkubectl`. The commands are implemented in `rkube-kubectl` and `rkube-console`.

use std::process::ExitCode;

fn main() -> ExitCode {
    rkube_process::version::set_commit(rkube_commit::commit!());
    rkube_kubectl::main(std::env::args_os().collect(), rkube_console::run)
}
