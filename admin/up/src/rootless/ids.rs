//! Enters a user namespace in which this user is root, and the user's subordinate IDs are all other users.

use anyhow::{Context, Result, ensure};
use nix::sched::{CloneFlags, unshare};
use nix::unistd::{getegid, geteuid};
use rkube_doctor::subordinate::{self, IdRange};
use std::io::Write;
use std::process::{Command, Stdio};

/// The process must have a single thread.
pub fn become_root() -> Result<()> {
    let [users, groups] = subordinate::ranges();
    let pid = std::process::id();
    let users = map(geteuid().as_raw(), &users);
    let groups = map(getegid().as_raw(), &groups);
    // The setuid programs that write the maps have to run outside of the namespace, after it was created.
    let script = format!("read _ && newuidmap {pid} {users} && newgidmap {pid} {groups}");
    let mut command = Command::new("sh");
    command.args(["-c", &script]).stdin(Stdio::piped()).stderr(Stdio::piped());
    let mut mapper = command.spawn().context("failed to run sh")?;
    unshare(CloneFlags::CLONE_NEWUSER).context("failed to create a user namespace")?;
    mapper.stdin.take().context("sh has no standard input")?.write_all(b"\n")?;
    let output = mapper.wait_with_output()?;
    ensure!(
        output.status.success(),
        "failed to map the subordinate IDs of this user: {}",
        rkube_process::child::failure(&output)
    );
    Ok(())
}

/// The arguments of newuidmap: for each range, its first ID inside and outside of the namespace, and its size.
fn map(own: u32, ranges: &[IdRange]) -> String {
    let mut text = format!("0 {own} 1");
    let mut inside = 1_u64;
    for IdRange { first, count } in ranges {
        text += &format!(" {inside} {first} {count}");
        inside += u64::from(*count);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subordinate_ranges_follow_root_without_gaps() {
        let ranges =
            [(100_000, 65_536), (900_000, 10)].map(|(first, count)| IdRange { first, count });
        assert_eq!(map(1000, &ranges), "0 1000 1 1 100000 65536 65537 900000 10");
    }
}
