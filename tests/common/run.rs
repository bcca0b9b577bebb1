//! Helpers for tests with real processes: namespace isolation, running commands, and polling for conditions.

use crate::namespaces::unshare;
use std::os::unix::process::CommandExt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::{Command, ExitCode, Stdio};
use std::time::{Duration, Instant};

const INSIDE_ENV: &str = "RKUBE_TEST_INSIDE";

/// Whether this process runs in the namespaces that [`reexec_in_namespaces`] created.
pub fn is_inside() -> bool {
    std::env::var_os(INSIDE_ENV).is_some()
}

/// Re-executes this binary as PID 1 of new namespaces, so that the kernel kills all other processes in them when it
/// exits for any reason. Returns only on failure.
pub fn reexec_in_namespaces() -> ExitCode {
    let program = std::env::current_exe().expect("a path of this program");
    let error =
        unshare().arg(program).args(std::env::args_os().skip(1)).env(INSIDE_ENV, "1").exec();
    eprintln!("these tests need root and util-linux's unshare: {error}");
    ExitCode::FAILURE
}

/// The message of a panic.
pub type Panic = String;

/// Runs `what`, and returns its result or the message with which it panicked.
pub fn catch<T>(what: impl FnOnce() -> T) -> Result<T, Panic> {
    catch_unwind(AssertUnwindSafe(what)).map_err(|panic| {
        let formatted = panic.downcast_ref::<String>().map(String::as_str);
        formatted.or_else(|| panic.downcast_ref().copied()).unwrap_or("panicked").to_owned()
    })
}

/// Runs a test, and prints its duration between the name and the result that a sequential harness prints.
pub fn timed<T>(test: impl FnOnce() -> T) -> T {
    let started = Instant::now();
    let result = test();
    print!("{:.1} s ", started.elapsed().as_secs_f64());
    result
}

/// The exit code and output of a finished command.
#[derive(Debug)]
pub struct CommandOutput {
    pub code: i32,
    pub stdout: String,
    pub stderr: String,
}

impl CommandOutput {
    /// Asserts success and returns stdout.
    #[track_caller]
    pub fn ok(self) -> String {
        assert_eq!(self.code, 0, "{self:?}");
        self.stdout
    }

    /// Asserts failure and returns stderr.
    #[track_caller]
    pub fn fails(self) -> String {
        assert_ne!(self.code, 0, "{self:?}");
        self.stderr
    }
}

/// Runs a command to completion.
pub fn run(program: &str, args: &[&str]) -> CommandOutput {
    finish(Command::new(program).args(args).stdin(Stdio::null()), program)
}

/// Runs a shell script that must succeed, and returns its trimmed output.
#[track_caller]
pub fn sh(script: &str) -> String {
    finish(Command::new("sh").args(["-ec", script]), script).ok().trim().to_owned()
}

/// Runs a prepared command to completion. `what` names it in the panic message.
pub fn finish(command: &mut Command, what: &str) -> CommandOutput {
    let output = command.output().unwrap_or_else(|e| panic!("running {what}: {e}"));
    CommandOutput {
        code: output.status.code().unwrap_or(-1),
        stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
        stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
    }
}

/// Polls until `condition` returns a value, and panics with `what` on timeout.
///
/// Most conditions start a process, so the polling interval grows with the time waited.
#[track_caller]
pub fn eventually<T>(what: &str, seconds: u64, mut condition: impl FnMut() -> Option<T>) -> T {
    let started = Instant::now();
    loop {
        if let Some(value) = condition() {
            return value;
        }
        let waited = started.elapsed();
        assert!(waited < Duration::from_secs(seconds), "not within {seconds} s: {what}");
        let pause = (waited / 8).clamp(Duration::from_millis(20), Duration::from_secs(1));
        std::thread::sleep(pause);
    }
}

/// Polls at a fixed interval until `condition` holds, and returns false if `deadline` passes first.
///
/// Unlike [`eventually`], this lets the caller add a log to the failure, and bounds the error of a measured time.
#[must_use]
pub fn poll_until(
    deadline: Instant,
    interval: Duration,
    mut condition: impl FnMut() -> bool,
) -> bool {
    while !condition() {
        if Instant::now() >= deadline {
            return false;
        }
        std::thread::sleep(interval);
    }
    true
}
