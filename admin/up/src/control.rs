//! The control socket through which `rkube node` reaches a running `rkube up`. The socket is in the data directory, and
//! each request and response is one line of JSON.

use crate::args::UpNodeCommand;
use crate::names::control_socket;
use anyhow::{Context, Result, bail};
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::path::Path;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;

/// The operation to perform on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Verb {
    Stop,
    Start,
    Kill,
}

impl Verb {
    pub fn participle(self) -> &'static str {
        match self {
            Verb::Stop => "stopped",
            Verb::Start => "started",
            Verb::Kill => "killed",
        }
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Request {
    pub verb: Verb,
    pub name: String,
}

#[derive(Debug, Serialize, Deserialize)]
struct Response {
    ok: bool,
    message: String,
}

/// Runs a `rkube node` subcommand.
pub async fn command(command: UpNodeCommand) -> Result<()> {
    let (verb, target) = match command {
        UpNodeCommand::Stop(target) => (Verb::Stop, target),
        UpNodeCommand::Start(target) => (Verb::Start, target),
        UpNodeCommand::Kill(target) => (Verb::Kill, target),
    };
    let socket = control_socket(&target.data.data_dir);
    let stream = UnixStream::connect(&socket).await.with_context(|| {
        format!(
            "no `rkube up` is running with {} (tried {})",
            target.data.data_dir.display(),
            socket.display()
        )
    })?;
    let mut stream = BufReader::new(stream);
    let mut line = serde_json::to_string(&Request { verb, name: target.name })?;
    line.push('\n');
    stream.write_all(line.as_bytes()).await?;
    let mut reply = String::new();
    stream.read_line(&mut reply).await?;
    let response: Response =
        serde_json::from_str(&reply).context("`rkube up` exited before it responded")?;
    if !response.ok {
        bail!("{}", response.message);
    }
    println!("{}", response.message);
    Ok(())
}

/// The maximum number of queued requests.
const MAX_QUEUED: usize = 8;
/// The maximum number of connections that are sending a request or waiting for queue capacity.
const MAX_CONNECTIONS: usize = 64;
/// How long a client may take to send its request.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_REQUEST_BYTES: u64 = 4096;
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);

/// The server side of the control socket.
pub struct Control {
    calls: mpsc::Receiver<Call>,
    _listening: AbortOnDropHandle<()>,
}

/// A request and the connection for its response.
pub struct Call {
    pub request: Request,
    stream: BufReader<UnixStream>,
}

impl Control {
    /// Listens on `socket`. Only the user of `rkube up` and root can connect, because that needs write permission.
    pub fn listen(socket: &Path) -> Result<Self> {
        let _ = std::fs::remove_file(socket);
        let listener = UnixListener::bind(socket)
            .with_context(|| format!("failed to listen on {}", socket.display()))?;
        let (sender, calls) = mpsc::channel(MAX_QUEUED);
        let listening = AbortOnDropHandle::new(tokio::spawn(accept_calls(listener, sender)));
        Ok(Control { calls, _listening: listening })
    }

    /// Returns the next valid request. This is cancel-safe, which matters because a node may exit just as a request for
    /// it arrives.
    pub async fn next(&mut self) -> Result<Call> {
        self.calls.recv().await.context("the control socket for `rkube node` is closed")
    }
}

async fn accept_calls(listener: UnixListener, calls: mpsc::Sender<Call>) {
    let mut callers = VecDeque::new();
    loop {
        match listener.accept().await {
            Ok((stream, _)) => {
                let call = read_call(stream, calls.clone());
                callers.push_back(AbortOnDropHandle::new(tokio::spawn(call)));
            }
            Err(error) => {
                // The usual cause is a lack of file descriptors, so wait for other connections to close.
                tracing::warn!(%error, "failed to accept a connection on the control socket");
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
        callers.retain(|caller| !caller.is_finished());
        if callers.len() > MAX_CONNECTIONS {
            // Drop the oldest connection, which has had the most time to send its request.
            callers.pop_front();
        }
    }
}

async fn read_call(stream: UnixStream, calls: mpsc::Sender<Call>) {
    let mut stream = BufReader::new(stream);
    let mut line = String::new();
    let mut limited = (&mut stream).take(MAX_REQUEST_BYTES);
    let read = limited.read_line(&mut line);
    if !matches!(tokio::time::timeout(READ_TIMEOUT, read).await, Ok(Ok(1..))) {
        return;
    }
    match serde_json::from_str(&line) {
        Ok(request) => {
            // The receiver is dropped when `rkube up` exits.
            let _ = calls.send(Call { request, stream }).await;
        }
        Err(error) => tracing::warn!(%error, "failed to parse a request on the control socket"),
    }
}

impl Call {
    /// Sends the response. A disconnected client is ignored.
    pub async fn respond(mut self, outcome: Result<String>) {
        let response = match outcome {
            Ok(message) => Response { ok: true, message },
            Err(error) => Response { ok: false, message: format!("{error:#}") },
        };
        if let Ok(mut line) = serde_json::to_string(&response) {
            line.push('\n');
            let _ = self.stream.write_all(line.as_bytes()).await;
        }
    }
}
