//! The entry point of `rkubectl`. The commands are implemented in the library.

use std::process::ExitCode;

fn main() -> ExitCode {
    rkube_kubectl::main(std::env::args_os().collect())
}
