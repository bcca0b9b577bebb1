//! Finds and removes what a cluster has left on the host.
//!
//! Concurrent runs share the host's cgroups, so each `prefix` below must begin the name of only one run's cgroups.

use crate::run::{eventually, run};

/// Asserts that a listing of `what` is empty.
#[track_caller]
pub fn assert_none(what: &str, found: String) {
    assert!(found.trim().is_empty(), "{what}: {found}");
}

/// The cgroups with this prefix and their descendants, in all hierarchies, one on each line.
pub fn find_cgroups(prefix: &str) -> String {
    run("find", &["/sys/fs/cgroup", "-type", "d", "-path", &format!("*/{prefix}*")]).stdout
}

/// Tries once to remove the cgroups with this prefix. That is enough if all their processes have exited.
pub fn remove_cgroups(prefix: &str) {
    let pattern = format!("*/{prefix}*");
    run("find", &["/sys/fs/cgroup", "-depth", "-type", "d", "-path", &pattern, "-delete"]);
}

/// Removes the cgroups with this prefix while their processes are still exiting, and asserts that none remains.
#[track_caller]
pub fn remove_cgroups_when_empty(prefix: &str) {
    let find = format!("find /sys/fs/cgroup -depth -type d -path '*/{prefix}*'");
    let remove = format!("{find} -exec rmdir {{}} + 2>/dev/null; {find}");
    eventually("its cgroups go", 20, || {
        run("sh", &["-c", &remove]).stdout.is_empty().then_some(())
    });
}
