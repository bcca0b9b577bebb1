//! Finds and runs the host's programs, and parses their versions.

use anyhow::{Result, anyhow};
use std::ffi::OsStr;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;
use tokio::process::Command;

pub const RUN_TIMEOUT: Duration = Duration::from_secs(30);

/// A major and a minor version.
pub type Version = (u32, u32);

/// Parses the start of a word such as `v1.7.24~ds1` or `6.1.0-18-amd64`.
pub fn parse_version(word: &str) -> Option<Version> {
    let (major, rest) = word.trim_start_matches('v').split_once('.')?;
    let minor = rest.split(|c: char| !c.is_ascii_digit()).next()?;
    Some((major.parse().ok()?, minor.parse().ok()?))
}

/// The file of a program in `path`, which is a value of `PATH`.
pub fn find(path: &OsStr, program: &str) -> Option<PathBuf> {
    std::env::split_paths(path).map(|dir| dir.join(program)).find(|file| file.is_file())
}

/// Whether this process's `PATH` has a program.
pub fn exists(program: &str) -> bool {
    find(&std::env::var_os("PATH").unwrap_or_default(), program).is_some()
}

/// Runs a program in `path`, and returns its output or the cause of its failure.
pub async fn run(path: &OsStr, program: &str, args: &[&str]) -> Result<String> {
    let mut command = Command::new(program);
    command.args(args).env("PATH", path).stdin(Stdio::null()).kill_on_drop(true);
    match tokio::time::timeout(RUN_TIMEOUT, command.output()).await {
        Ok(Ok(output)) if output.status.success() => {
            Ok(String::from_utf8_lossy(&output.stdout).into_owned())
        }
        Ok(Ok(output)) => Err(anyhow!(crate::child::failure(&output))),
        Ok(Err(error)) => Err(anyhow!("failed to run {program}: {error}")),
        Err(_) => Err(anyhow!("{program} timed out")),
    }
}
