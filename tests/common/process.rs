//! Starts and stops long-running processes, and reads their logs.

use crate::run::{CommandOutput, run};
use std::fs::File;
use std::ops::{Deref, DerefMut};
use std::path::Path;
use std::process::{Child, Command, Stdio};

/// A process that is killed on drop.
pub struct KillOnDrop(pub Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        kill_and_reap(&mut self.0);
    }
}

impl Deref for KillOnDrop {
    type Target = Child;

    fn deref(&self) -> &Child {
        &self.0
    }
}

impl DerefMut for KillOnDrop {
    fn deref_mut(&mut self) -> &mut Child {
        &mut self.0
    }
}

/// Builds a command whose process receives `signal` when the thread that started it exits, even without unwinding.
pub fn with_parent_death_signal(signal: &str, program: &str) -> Command {
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", signal, program]);
    command
}

/// Starts a process without input, and with stdout and stderr in `log`.
#[track_caller]
pub fn spawn_with_log(command: &mut Command, log: File) -> Child {
    command.stdin(Stdio::null()).stdout(log.try_clone().expect("a log")).stderr(log);
    match command.spawn() {
        Ok(child) => child,
        Err(error) => panic!("starting {}: {error}", command.get_program().display()),
    }
}

/// Sends a signal, given by a name such as `TERM`.
pub fn send_signal(child: &Child, signal: &str) -> CommandOutput {
    run("kill", &[&format!("-{signal}"), &child.id().to_string()])
}

/// Sends SIGKILL and waits for the exit. Errors are ignored, because a destructor may call this during a panic.
pub fn kill_and_reap(child: &mut Child) {
    let _ = child.kill();
    let _ = child.wait();
}

/// Opens a log for appending, so that it keeps the output from before a restart.
pub fn append_to_log(path: &Path) -> File {
    File::options().create(true).append(true).open(path).expect("a log")
}

/// The text of a log, which is empty if the file cannot be read.
pub fn read_log(path: &Path) -> String {
    let bytes = std::fs::read(path).unwrap_or_default();
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Prints the last `count` lines of a log below its path, for debugging a failure.
pub fn print_log_tail(path: &Path, count: usize) {
    let text = read_log(path);
    let lines: Vec<&str> = text.lines().collect();
    let first = lines.len().saturating_sub(count);
    eprintln!("--- {}\n{}", path.display(), lines[first..].join("\n"));
}
