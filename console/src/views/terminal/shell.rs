//! Starts a shell in a container, and ensures that the shell does not outlive the connection.
//!
//! A container runtime leaves a process with a terminal running when its client disconnects, but closes the stdin of a
//! process without one. So a second process waits for the end of its stdin and then sends SIGHUP to the shell. This
//! also works if the console is killed.

use rkube_cli::client::Http;
use rkube_cli::stream::{self, Streams};
use rkube_streaming::spdy::Process;
use serde_json::Value;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

pub const SCRIPT: &str = "command -v bash >/dev/null && exec bash || exec sh";
/// `$0` is the shell's process ID. A line on stdin reports that the shell has exited.
const GUARD_SCRIPT: &str = r#"echo $$; read -r line || kill -HUP "$0""#;
pub const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(20);
const START_TIMEOUT: Duration = Duration::from_secs(30);
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);
/// The limit for the first line of a script's output.
const MAX_LINE_BYTES: usize = 1024;

pub struct Shell {
    pub process: Process,
    /// Dropping the guard terminates the shell. The error is why it failed to start.
    pub guard: Result<Process, String>,
}

impl Shell {
    /// `pod_path` is the pod's path in the API.
    pub async fn start(http: Http, pod_path: String, container: String) -> Result<Shell, String> {
        let exec = async |script: String, argument: String, tty: bool| {
            let command = ["sh".into(), "-c".into(), script, argument];
            let streams = Streams { container: container.clone(), stdin: true, tty, quiet: true };
            let start = async {
                let process = stream::open(&http, &pod_path, Some(&command), &streams).await;
                let mut process = process.map_err(|error| error.unprefixed())?;
                read_process_id(&mut process).await.map(|id| (process, id))
            };
            let late =
                |_| format!("the shell did not start within {} seconds", START_TIMEOUT.as_secs());
            timeout(START_TIMEOUT, start).await.map_err(late)?
        };
        let (process, id) = exec(format!("echo $$; {SCRIPT}"), "sh".into(), true).await?;
        let guard = exec(GUARD_SCRIPT.into(), id.to_string(), false).await;
        Ok(Shell { process, guard: guard.map(|(process, _)| process) })
    }

    /// Sends data to the guard. A proxy that closed its connection as idle would terminate the shell.
    pub async fn keep_alive(&mut self) {
        self.write_to_guard(b" ").await;
    }

    /// Returns whether the guard is connected.
    async fn write_to_guard(&mut self, bytes: &[u8]) -> bool {
        let Ok(Process { stdin: Some(stdin), .. }) = &mut self.guard else { return false };
        stdin.write_all(bytes).await.is_ok()
    }

    /// Waits for the shell's exit code. The error is why there is none.
    pub async fn wait(mut self) -> Result<u8, String> {
        let code = exit_code(&self.process.status().await)?;
        // The process ID may be reused from now on.
        if self.write_to_guard(b"\n").await
            && let Ok(guard) = &mut self.guard
        {
            let _ = timeout(RELEASE_TIMEOUT, guard.status()).await;
        }
        Ok(code)
    }
}

/// Reads the first line of the output, and no more.
async fn read_process_id(process: &mut Process) -> Result<u32, String> {
    let mut line = Vec::new();
    while let Some(stdout) = &mut process.stdout
        && line.len() < MAX_LINE_BYTES
        && let Ok(byte) = stdout.read_u8().await
    {
        if byte == b'\n' {
            let line = String::from_utf8_lossy(&line);
            let line = line.trim();
            return line
                .parse()
                .map_err(|_| format!("sh printed {line:?} instead of its process ID"));
        }
        line.push(byte);
    }
    match exit_code(&process.status().await) {
        Ok(code) => Err(format!("sh exited with code {code}")),
        Err(message) => Err(message),
    }
}

fn exit_code(status: &Value) -> Result<u8, String> {
    if status["status"] == "Success" {
        Ok(0)
    } else {
        stream::exit_code(status).ok_or_else(|| stream::failure(status))
    }
}

/// Whether the error of [`Shell::start`] is runc's or crun's report that the image has no `sh`.
pub fn is_missing(error: &str) -> bool {
    error.contains("executable file") && error.contains("not found")
}
