//! The entry point of the `rkube` binary.

use std::process::ExitCode;

#[cfg(not(target_os = "linux"))]
compile_error!("rkube needs Linux. To build only the client, add `--bin rkubectl`.");

/// Requests allocate on one thread and free on another. With glibc's allocator, the contention on
/// arena locks is a quarter of the CPU cost of a pod (`make bench`, scale).
/// `.cargo/config.toml` sets its options.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    rkube_process::version::set_commit(rkube_commit::commit!());
    rkube::main()
}
