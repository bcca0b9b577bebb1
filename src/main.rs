//! `rkube`: the one binary.

use std::process::ExitCode;

#[cfg(not(target_os = "linux"))]
compile_error!("rkube needs Linux. To build only the client, add `--bin rkubectl`.");

/// Requests allocate on one thread and free on another, where glibc's allocator waits for its
/// arenas' locks: a quarter of the CPU that a pod costs (`make bench`, scale).
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    rkube::main()
}
