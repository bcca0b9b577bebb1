//! Runs `mount` and similar tools, which may hang forever, as processes that can be killed.

use anyhow::{Result, anyhow, bail};
use std::ffi::OsStr;
use std::io::ErrorKind;
use std::path::Path;
use std::process::{Output, Stdio};
use std::time::Duration;
use tokio::process::Command;

/// Runs a tool in a directory and kills it after `limit`.
///
/// # Errors
/// The tool's error output, a timeout, or the package to install if the tool is missing.
pub async fn run<S: AsRef<OsStr>>(
    tool: &str,
    package: &str,
    arguments: impl IntoIterator<Item = S>,
    dir: &Path,
    limit: Duration,
) -> Result<()> {
    let output = output(tool, package, arguments, dir, limit).await?;
    if output.status.success() {
        Ok(())
    } else {
        bail!(rkube_process::child::failure(&output).replace('\n', " "))
    }
}

/// Like [`run`], for a tool whose exit status carries a result.
///
/// # Errors
/// The tool could not be started or timed out.
pub async fn output<S: AsRef<OsStr>>(
    tool: &str,
    package: &str,
    arguments: impl IntoIterator<Item = S>,
    dir: &Path,
    limit: Duration,
) -> Result<Output> {
    let mut command = Command::new(tool);
    command.args(arguments).current_dir(dir).stdin(Stdio::null()).kill_on_drop(true);
    match tokio::time::timeout(limit, command.output()).await {
        Ok(Ok(output)) => Ok(output),
        Ok(Err(error)) if error.kind() == ErrorKind::NotFound => Err(anyhow!(
            "{tool} is not installed on this node; install the package that provides it ({package})"
        )),
        Ok(Err(error)) => Err(anyhow!("cannot run {tool}: {error}")),
        Err(_) => Err(anyhow!("{tool} timed out after {} s", limit.as_secs())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rkube_testing::ErrorText;

    #[tokio::test]
    async fn missing_hanging_and_failing_tools_are_reported() {
        let soon = Duration::from_millis(10);
        let late = Duration::from_secs(60);
        let run = async |tool: &str, arguments: &[&str], limit| {
            run(tool, "some-package", arguments, Path::new("/"), limit).await.error_text()
        };
        let expected = "mount.none is not installed on this node; install the package that provides it (some-package)";
        assert_eq!(run("mount.none", &[], late).await, expected);
        assert_eq!(run("sleep", &["1000"], soon).await, "sleep timed out after 0 s");
        assert_eq!(run("sh", &["-c", "echo no >&2; exit 1"], late).await, "no");
    }
}
