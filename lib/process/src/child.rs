//! Error messages for child processes.

use std::process::Output;

/// Why a child process failed: its standard error or, if that is empty, its exit status or signal.
pub fn failure(output: &Output) -> String {
    match String::from_utf8_lossy(&output.stderr).trim() {
        "" => format!("the process failed without a message ({})", output.status),
        message => message.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    fn failure_of(script: &str) -> String {
        failure(&Command::new("sh").args(["-c", script]).output().unwrap())
    }

    #[test]
    fn failure_message_is_never_empty() {
        assert_eq!(failure_of("echo ' no space ' >&2; exit 1"), "no space");
        assert_eq!(failure_of("exit 3"), "the process failed without a message (exit status: 3)");
        assert!(failure_of("kill -KILL $$").contains("SIGKILL"));
    }
}
