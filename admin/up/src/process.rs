//! Child processes with a log file, a parent-death signal and graceful shutdown.

use anyhow::{Context, Result};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::{Duration, Instant};
use tokio::process::{Child, Command};

/// The longest time that a process may take to exit after it was signalled.
const MAX_EXIT_TIME: Duration = Duration::from_secs(15);

/// A child process with its description and log file.
pub struct Process {
    pub what: String,
    pub log: PathBuf,
    child: Child,
}

/// Records a start request for a process that was still running. The process may have been exiting, in which case the
/// supervisor restarts it.
#[derive(Default)]
pub struct StartRequest(Option<Instant>);

impl StartRequest {
    pub fn record(&mut self) {
        self.0 = Some(Instant::now());
    }

    /// Returns whether a start was requested recently, and clears the request.
    pub fn take(&mut self) -> bool {
        self.0.take().is_some_and(|requested| requested.elapsed() < MAX_EXIT_TIME)
    }
}

/// The signal that a child receives when this process dies.
pub enum ParentDeathSignal {
    /// SIGTERM, for a graceful shutdown.
    Terminate,
    /// SIGKILL.
    Kill,
    /// No signal. The child is stopped by other means.
    Nothing,
}

/// The path of this executable, even if the file has since been replaced.
pub fn own_program() -> PathBuf {
    let path = std::env::current_exe().unwrap_or_else(|_| "/proc/self/exe".into());
    match path.to_str().and_then(|p| p.strip_suffix(" (deleted)")) {
        Some(stripped) => stripped.into(),
        None => path,
    }
}

impl Process {
    /// Starts `command` with its output appended to `log`. It gets its own process group, so that Ctrl-C in the
    /// terminal reaches only this process. `variables` are added to its environment, which keeps secrets out of `ps`.
    pub fn start(
        what: &str,
        death_signal: ParentDeathSignal,
        command: &[String],
        variables: &[(&str, &str)],
        log: &Path,
        piped_stdout: bool,
    ) -> Result<Self> {
        if let Some(parent) = log.parent() {
            std::fs::create_dir_all(parent)?;
        }
        let file = std::fs::OpenOptions::new()
            .create(true)
            .append(true)
            .open(log)
            .with_context(|| format!("failed to open the log {}", log.display()))?;
        let wrapper: &[&str] = match death_signal {
            ParentDeathSignal::Terminate => &["setpriv", "--pdeathsig", "TERM"],
            ParentDeathSignal::Kill => &["setpriv", "--pdeathsig", "KILL"],
            ParentDeathSignal::Nothing => &[],
        };
        let mut words = wrapper.iter().map(ToString::to_string).chain(command.iter().cloned());
        let program = words.next().context("the command is empty")?;
        let mut start = Command::new(&program);
        start.args(words).envs(variables.iter().copied()).stdin(Stdio::null()).process_group(0);
        start.stdout(if piped_stdout { Stdio::piped() } else { file.try_clone()?.into() });
        start.stderr(file);
        let child = start.spawn().with_context(|| format!("failed to start {what} ({program})"))?;
        Ok(Process { what: what.into(), log: log.into(), child })
    }

    /// The PID, while the process runs.
    pub fn id(&self) -> Option<Pid> {
        self.child.id().map(|id| Pid::from_raw(id as i32))
    }

    /// Takes the standard output, if it is piped and has not been taken.
    pub fn stdout(&mut self) -> Option<tokio::process::ChildStdout> {
        self.child.stdout.take()
    }

    /// Waits for the process to exit.
    pub async fn wait(&mut self) -> Result<ExitStatus> {
        self.child.wait().await.with_context(|| format!("failed to wait for {}", self.what))
    }

    /// Returns the exit status if the process has exited.
    pub fn ended(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().ok().flatten()
    }

    /// Sends SIGTERM, then SIGKILL if the process has not exited after `timeout`.
    pub async fn stop(&mut self, timeout: Duration) {
        if let Some(pid) = self.id() {
            let _ = kill(pid, Signal::SIGTERM);
        }
        if tokio::time::timeout(timeout, self.child.wait()).await.is_err() {
            self.kill().await;
        }
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub async fn kill(&mut self) {
        let _ = self.child.kill().await;
    }

    /// Returns the last lines of the log, for a message about the process's exit.
    pub fn log_tail(&self) -> String {
        let text = std::fs::read(&self.log).unwrap_or_default();
        let text = String::from_utf8_lossy(&text);
        let lines: Vec<&str> = text.lines().rev().take(5).collect();
        lines.into_iter().rev().map(|line| format!("    {line}\n")).collect()
    }
}
