//! Finds and stops the processes of `rkube up`, `server` and `agent` that use a data directory.

use anyhow::{Context, Result, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rkube_admin::args::DATA_DIR;
use rkube_admin::config_file;
use rkube_admin::data_dir::UP_LOCK;
use rkube_kubelet::host::processes::{self, Process};
use std::path::{Path, PathBuf};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The processes that used a data directory when they were listed.
pub struct Users(Vec<Process>);

impl Users {
    pub fn of(dir: &Path) -> Result<Self> {
        Ok(Users(
            processes::all()?.into_iter().filter(|process| uses_data_dir(process, dir)).collect(),
        ))
    }

    /// Sends SIGTERM. A suspended process continues, so that it can handle that.
    pub fn terminate(&self) {
        for process in &self.0 {
            for signal in [Signal::SIGTERM, Signal::SIGCONT] {
                let _ = kill(Pid::from_raw(process.pid), signal);
            }
        }
    }

    pub async fn until_exited(&self) -> Result<()> {
        while !self.remaining()?.is_empty() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Kills those that have not exited.
    pub fn kill(&self) -> Result<()> {
        let left = processes::kill_and_wait(&self.remaining()?);
        ensure!(left.is_empty(), "failed to stop rkube: processes {left:?} are still running");
        Ok(())
    }

    /// A line for each process, once it has stopped.
    pub fn describe_stopped(&self) -> Vec<String> {
        let describe = |process: &Process| {
            let verb = subcommand(&process.arguments).unwrap_or_default();
            format!("stopped `rkube {verb}` (process {})", process.pid)
        };
        self.0.iter().map(describe).collect()
    }

    fn remaining(&self) -> Result<Vec<i32>> {
        let remaining = processes::all()?.into_iter().filter(|process| self.0.contains(process));
        Ok(remaining.map(|process| process.pid).collect())
    }
}

/// Whether a process is an rkube whose data directory is `dir`. Processes in other PID namespaces (containers, nodes of
/// `rkube up`) are excluded, because their paths may refer to other directories.
fn uses_data_dir(process: &Process, dir: &Path) -> bool {
    let own = std::env::current_exe().ok();
    let own = own.as_deref().and_then(Path::file_name).and_then(|name| name.to_str());
    let is_rkube = process.program() == "rkube" || own == Some(process.program());
    if !is_rkube || subcommand(&process.arguments).is_none() {
        return false;
    }
    let pid_namespace = |pid: &str| std::fs::read_link(format!("/proc/{pid}/ns/pid")).ok();
    let proc = PathBuf::from(format!("/proc/{}", process.pid));
    let environment = std::fs::read(proc.join("environ")).unwrap_or_default();
    let cwd = std::fs::read_link(proc.join("cwd")).unwrap_or_default();
    let named = data_dir(&process.arguments, &cwd, &String::from_utf8_lossy(&environment));
    let is_named = |named: &Path| absolute(&cwd.join(named)).is_ok_and(|named| named == dir);
    let has_lock = || process.open_files().any(|file| file == dir.join(UP_LOCK));
    pid_namespace("self") == pid_namespace(&process.pid.to_string())
        && match named {
            Some(named) => is_named(&named),
            // The default of `rkube up` depends on its user.
            None if subcommand(&process.arguments) == Some("up") => has_lock(),
            None => is_named(Path::new(DATA_DIR)),
        }
}

fn subcommand(arguments: &[String]) -> Option<&str> {
    let verbs = ["up", "server", "agent"];
    arguments.iter().skip(1).map(String::as_str).find(|argument| verbs.contains(argument))
}

/// Determines an rkube's data directory from its command line, working directory and environment, unless it is
/// the default.
fn data_dir(arguments: &[String], cwd: &Path, environment: &str) -> Option<PathBuf> {
    let variable = |name: &str| {
        environment.split('\0').find_map(|line| line.strip_prefix(name)?.strip_prefix('='))
    };
    let arguments = arguments.iter().map(Into::into).collect();
    let is_set = |key: &str| key == "data-dir" && variable("RKUBE_DATA_DIR").is_some();
    let expanded = config_file::expand_for(arguments, cwd, is_set);
    let expanded = expanded.unwrap_or_default();
    let mut all = expanded.iter().map(|argument| argument.to_string_lossy());
    let mut named = None;
    while let Some(argument) = all.next() {
        match argument.strip_prefix("--data-dir") {
            Some("") => named = all.next().map(|value| value.into_owned()),
            Some(value) => named = value.strip_prefix('=').map(String::from),
            None => {}
        }
    }
    named.as_deref().or(variable("RKUBE_DATA_DIR")).map(Into::into)
}

/// Resolves symbolic links, to match the paths of running processes. A missing path is only made absolute.
pub fn absolute(path: &Path) -> Result<PathBuf> {
    let canonical = path.canonicalize().or_else(|_| std::path::absolute(path));
    canonical.with_context(|| format!("failed to resolve the data directory {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_dir_is_parsed_from_every_argument_form() {
        let of = |line: &str, environment| {
            let arguments: Vec<String> = line.split(' ').map(String::from).collect();
            let dir = data_dir(&arguments, &std::env::temp_dir(), environment);
            dir.map_or("default".into(), |dir| dir.display().to_string())
        };
        assert_eq!(of("rkube server", "A=b\0"), "default");
        assert_eq!(of("rkube server --data-dir /a --secure-port 1", ""), "/a");
        assert_eq!(of("rkube agent --data-dir=/b", "RKUBE_DATA_DIR=/c\0"), "/b");
        assert_eq!(of("rkube agent", "A=b\0RKUBE_DATA_DIR=/c\0"), "/c");
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "data-dir: /d\n").unwrap();
        assert_eq!(of(&format!("rkube --config {} server", file.path().display()), ""), "/d");
        let relative =
            format!("rkube server --config {}", file.path().file_name().unwrap().display());
        assert_eq!(of(&relative, ""), "/d");
        assert_eq!(of(&relative, "RKUBE_DATA_DIR=/c\0"), "/c");
    }

    #[test]
    fn only_long_running_subcommands_are_recognized() {
        let of = |line: &str| {
            let arguments: Vec<String> = line.split(' ').map(String::from).collect();
            subcommand(&arguments).map(String::from)
        };
        assert_eq!(of("rkube --log debug up --nodes 3").as_deref(), Some("up"));
        assert_eq!(of("rkube node start node-1"), None);
        assert_eq!(of("rkube cleanup"), None);
    }
}
