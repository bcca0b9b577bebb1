//! Raises the file descriptor limit and detects descriptor exhaustion.

use nix::errno::Errno;
use nix::sys::resource::{Resource, getrlimit, rlim_t, setrlimit};
use std::io;
use std::process::Command;
use std::sync::OnceLock;

/// The limit is never raised above this, even if the system allows more.
const MAX_LIMIT: rlim_t = 1 << 16;
/// The default soft limit of nearly every system.
const DEFAULT_LIMIT: usize = 1024;

/// The soft and hard limits that this process started with. Set only if [`raise`] changed them.
static INHERITED: OnceLock<(rlim_t, rlim_t)> = OnceLock::new();

/// Raises the soft limit up to the hard limit or `MAX_LIMIT`. Call it once at startup. Use [`command`] to keep child
/// processes from inheriting the raised limit.
pub fn raise() -> io::Result<()> {
    let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE)?;
    let wanted = hard.min(MAX_LIMIT);
    if wanted > soft {
        setrlimit(Resource::RLIMIT_NOFILE, wanted, hard)?;
        let _ = INHERITED.set((soft, hard));
    }
    Ok(())
}

/// The current soft limit on open file descriptors.
pub fn limit() -> usize {
    let limit = getrlimit(Resource::RLIMIT_NOFILE).ok();
    limit.and_then(|(soft, _)| usize::try_from(soft).ok()).unwrap_or(DEFAULT_LIMIT)
}

/// Builds a command that runs with the limit this process started with. Containers inherit the limit, and some old
/// programs close every possible descriptor or cannot handle more than 1024.
pub fn command(program: &str) -> Command {
    let Some((soft, hard)) = INHERITED.get() else { return Command::new(program) };
    if !crate::programs::exists(program) {
        // Spawning a missing binary directly gives a proper `NotFound` error.
        return Command::new(program);
    }
    let mut command = Command::new("prlimit");
    command.arg(format!("--nofile={soft}:{hard}")).arg(program);
    command
}

/// Whether an error means that descriptors, or the kernel memory for them, are exhausted. The operation can succeed
/// once other descriptors are closed.
pub fn are_exhausted(error: &io::Error) -> bool {
    let short = [Errno::EMFILE, Errno::ENFILE, Errno::ENOBUFS, Errno::ENOMEM];
    error.raw_os_error().is_some_and(|code| short.contains(&Errno::from_raw(code)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn children_do_not_inherit_the_raised_limit() {
        let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
        let low = soft.min(700);
        setrlimit(Resource::RLIMIT_NOFILE, low, hard).unwrap();
        raise().unwrap();
        assert_eq!(limit() as rlim_t, hard.min(MAX_LIMIT));
        let mut shell = command("sh");
        let output = shell.args(["-c", "ulimit -Sn; ulimit -Hn"]).output().unwrap();
        assert_eq!(String::from_utf8_lossy(&output.stdout), format!("{low}\n{hard}\n"));
        let missing = command("no-such-program").spawn().unwrap_err();
        assert_eq!(missing.kind(), io::ErrorKind::NotFound);
    }
}
