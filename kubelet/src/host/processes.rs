//! Lists and kills the node's processes, using `/proc`.

use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fs, io};

/// What `/proc` appends to the path of a file that no longer has that name.
pub const DELETED_SUFFIX: &str = " (deleted)";
/// How long to wait for a killed process to exit.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A live process. Zombies have no command line and are left out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Process {
    pub pid: i32,
    /// The command line.
    pub arguments: Vec<String>,
}

impl Process {
    /// The name of its executable, without a path.
    pub fn program(&self) -> &str {
        self.arguments.first().and_then(|path| path.rsplit('/').next()).unwrap_or_default()
    }

    /// The targets of its file descriptors, such as paths and `socket:[INODE]`. Empty if this user may not read them.
    pub fn open_files(&self) -> impl Iterator<Item = PathBuf> {
        let descriptors = fs::read_dir(format!("/proc/{}/fd", self.pid)).into_iter().flatten();
        descriptors.filter_map(|descriptor| descriptor.ok()?.path().read_link().ok())
    }

    /// A variable of the environment with which it started.
    pub fn variable(&self, name: &str) -> Option<String> {
        let environment = fs::read(format!("/proc/{}/environ", self.pid)).ok()?;
        let environment = String::from_utf8_lossy(&environment);
        let value =
            environment.split('\0').find_map(|entry| entry.strip_prefix(name)?.strip_prefix('='));
        value.map(Into::into)
    }

    /// The argument that follows `flag`.
    pub fn value_of(&self, flag: &str) -> Option<&str> {
        let at = self.arguments.iter().position(|argument| argument == flag)?;
        self.arguments.get(at + 1).map(String::as_str)
    }

    /// The ID of the container or sandbox, if this is a shim of the containerd at `socket`.
    pub fn shim_of(&self, socket: &Path) -> Option<&str> {
        let is_shim = self.program().starts_with("containerd-shim");
        let is_ours = self.value_of("-address").map(Path::new) == Some(socket);
        if is_shim && is_ours { self.value_of("-id") } else { None }
    }

    /// Whether this is the containerd with this configuration file.
    pub fn is_containerd(&self, config: &Path) -> bool {
        self.program() == "containerd" && self.value_of("--config").map(Path::new) == Some(config)
    }
}

/// Lists all processes that are visible in `/proc`.
///
/// # Errors
/// The list would be incomplete.
pub fn all() -> io::Result<Vec<Process>> {
    pids()?.into_iter().filter_map(|pid| read(pid).transpose()).collect()
}

/// The result of reading a file in `/proc/PID`; `None` if the process has exited.
pub(super) fn if_running<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.raw_os_error() == Some(Errno::ESRCH as i32) => Ok(None),
        result => super::rooted::if_exists(result),
    }
}

/// Like [`if_running`], and also `None` if the process is hidden from this user, who then has not started it.
fn if_visible<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(None),
        result => if_running(result),
    }
}

fn pids() -> io::Result<Vec<i32>> {
    let names = super::files::try_names(Path::new("/proc"))?;
    let pids = Vec::from_iter(names.iter().filter_map(|name| name.parse().ok()));
    if pids.is_empty() {
        return Err(io::Error::other("/proc lists no process"));
    }
    Ok(pids)
}

/// A file of a process; empty if that is not visible.
fn read_file(pid: i32, name: &str) -> io::Result<String> {
    let bytes = if_visible(fs::read(format!("/proc/{pid}/{name}")))?.unwrap_or_default();
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

fn read(pid: i32) -> io::Result<Option<Process>> {
    let line = read_file(pid, "cmdline")?;
    let arguments: Vec<String> =
        line.trim_end_matches('\0').split('\0').map(String::from).collect();
    Ok((!arguments[0].is_empty()).then_some(Process { pid, arguments }))
}

/// How much of a limited resource is used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Allowance {
    pub used: u64,
    pub limit: u64,
}

/// The file descriptors of a process; `None` if it is not visible.
pub fn descriptors(pid: i32) -> io::Result<Option<Allowance>> {
    let limits = read_file(pid, "limits")?;
    let columns = limits.lines().find_map(|line| line.strip_prefix("Max open files"));
    let soft_limit = columns.and_then(|columns| columns.split_whitespace().next()?.parse().ok());
    let open = if_visible(fs::read_dir(format!("/proc/{pid}/fd")))?;
    let used = open.map(|entries| entries.count() as u64);
    Ok(used.zip(soft_limit).map(|(used, limit)| Allowance { used, limit }))
}

/// These processes and all their descendants.
pub fn with_children(pids: &[i32]) -> io::Result<Vec<i32>> {
    let mut parents = Vec::new();
    for pid in self::pids()? {
        parents.extend(stat_field::<i32>(&read_file(pid, "stat")?, 1).map(|parent| (pid, parent)));
    }
    let mut tree = pids.to_vec();
    let mut next = 0;
    while let Some(pid) = tree.get(next).copied() {
        tree.extend(parents.iter().filter(|(_, parent)| *parent == pid).map(|(child, _)| child));
        next += 1;
    }
    Ok(tree)
}

/// A field of `/proc/PID/stat`, counted from the state.
pub fn stat_field<T: std::str::FromStr>(stat: &str, index: usize) -> Option<T> {
    // The command name in parentheses may contain any character.
    stat.rsplit_once(')')?.1.split_whitespace().nth(index)?.parse().ok()
}

/// The inodes of the network namespaces that contain a process.
pub fn network_namespaces() -> io::Result<BTreeSet<u64>> {
    let mut inodes = BTreeSet::new();
    for pid in pids()? {
        let namespace = if_visible(fs::metadata(format!("/proc/{pid}/ns/net")))?;
        inodes.extend(namespace.map(|file| file.ino()));
    }
    Ok(inodes)
}

/// Sends SIGKILL to processes. Returns those that may still exist after the timeout.
pub fn kill_and_wait(pids: &[i32]) -> Vec<i32> {
    let is_there = |pid: &i32| !matches!(read(*pid), Ok(None));
    for pid in pids.iter().filter(|pid| **pid > 1) {
        // A process that has already exited is not an error.
        let _ = kill(Pid::from_raw(*pid), Signal::SIGKILL);
    }
    let began = Instant::now();
    while pids.iter().any(is_there) && began.elapsed() < KILL_TIMEOUT {
        std::thread::sleep(POLL_INTERVAL);
    }
    pids.iter().copied().filter(is_there).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn descriptors_are_counted_against_the_soft_limit() {
        use std::io::Read;
        use std::process::{Command, Stdio};
        let mut shell = Command::new("sh");
        shell.args(["-c", "ulimit -Sn 50; exec 7<&0; echo; read line"]);
        let mut child = shell.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        child.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        let pid = i32::try_from(child.id()).unwrap();
        let Allowance { used, limit } = descriptors(pid).unwrap().unwrap();
        assert!(used >= 4, "{used}");
        assert_eq!(limit, 50);
        child.wait().unwrap();
        assert_eq!(descriptors(pid).unwrap(), None);
    }

    #[test]
    fn shim_is_identified_by_its_containerd_socket() {
        let line = "/usr/bin/containerd-shim-runc-v2 -namespace k8s.io -id 0a1b -address /d/c.sock";
        let shim = Process { pid: 7, arguments: line.split(' ').map(String::from).collect() };
        assert_eq!(shim.shim_of(Path::new("/d/c.sock")), Some("0a1b"));
        assert_eq!(shim.shim_of(Path::new("/run/containerd/containerd.sock")), None);
        assert!(!shim.is_containerd(Path::new("/d/config.toml")));
    }

    #[test]
    fn child_process_is_listed_and_killed() {
        let mut child = std::process::Command::new("sleep").arg("1000").spawn().unwrap();
        let pid = child.id() as i32;
        // The command line appears in `/proc` shortly after the process starts.
        while !all().unwrap().iter().any(|process| process.pid == pid) {
            std::thread::yield_now();
        }
        assert!(with_children(&[std::process::id() as i32]).unwrap().contains(&pid));
        assert_eq!(kill_and_wait(&[pid]), [0; 0]);
        child.wait().unwrap();
    }
}
