//! How `rkube node` reaches a running `rkube up`: a request and an answer, a JSON line each, over
//! a socket in the data directory.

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

/// What is to be done with a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Verb {
    Stop,
    Start,
    Kill,
}

/// A request.
#[derive(Debug, Serialize, Deserialize)]
pub struct Request {
    pub verb: Verb,
    pub name: String,
}

#[derive(Debug, Serialize, Deserialize)]
struct Answer {
    ok: bool,
    message: String,
}

/// `rkube node …`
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
    let answer: Answer =
        serde_json::from_str(&reply).context("`rkube up` exited before it responded")?;
    if !answer.ok {
        bail!("{}", answer.message);
    }
    println!("{}", answer.message);
    Ok(())
}

/// Callers that may wait for their turn.
const WAITING: usize = 8;
/// Callers that may be saying what they want, or waiting to wait.
const CALLERS: usize = 64;
/// How long one has to say it.
const PATIENCE: Duration = Duration::from_secs(5);
/// The longest request.
const LINE: u64 = 4096;
/// Before another try when nobody can be let in.
const PAUSE: Duration = Duration::from_millis(50);

/// The end that listens.
pub struct Control {
    calls: mpsc::Receiver<Call>,
    _listening: AbortOnDropHandle<()>,
}

/// A request with its line back.
pub struct Call {
    pub request: Request,
    stream: BufReader<UnixStream>,
}

impl Control {
    /// Listens; only root may connect, since the data directory is root's.
    pub fn listen(socket: &Path) -> Result<Self> {
        let _ = std::fs::remove_file(socket);
        let listener = UnixListener::bind(socket)
            .with_context(|| format!("failed to listen on {}", socket.display()))?;
        let (sender, calls) = mpsc::channel(WAITING);
        let listening = AbortOnDropHandle::new(tokio::spawn(take_calls(listener, sender)));
        Ok(Control { calls, _listening: listening })
    }

    /// The next request that makes sense. Whoever stops waiting for it loses none: a node's end may come
    /// at the same moment as what is to be done about it.
    pub async fn next(&mut self) -> Result<Call> {
        self.calls.recv().await.context("the control socket for `rkube node` is closed")
    }
}

async fn take_calls(listener: UnixListener, calls: mpsc::Sender<Call>) {
    let mut callers = VecDeque::new();
    loop {
        match listener.accept().await {
            Ok((stream, _)) => {
                let call = take_call(stream, calls.clone());
                callers.push_back(AbortOnDropHandle::new(tokio::spawn(call)));
            }
            Err(error) => {
                // Out of file descriptors, mostly: others have to end first.
                tracing::warn!(%error, "failed to accept a connection on the control socket");
                tokio::time::sleep(PAUSE).await;
            }
        }
        callers.retain(|caller| !caller.is_finished());
        if callers.len() > CALLERS {
            // The oldest has had time enough to say what it wants.
            callers.pop_front();
        }
    }
}

async fn take_call(stream: UnixStream, calls: mpsc::Sender<Call>) {
    let mut stream = BufReader::new(stream);
    let mut line = String::new();
    let mut limited = (&mut stream).take(LINE);
    let read = limited.read_line(&mut line);
    if !matches!(tokio::time::timeout(PATIENCE, read).await, Ok(Ok(1..))) {
        return;
    }
    match serde_json::from_str(&line) {
        Ok(request) => {
            // Nobody takes calls any more when `rkube up` ends.
            let _ = calls.send(Call { request, stream }).await;
        }
        Err(error) => tracing::warn!(%error, "failed to parse a request on the control socket"),
    }
}

impl Call {
    /// Answers; a caller that has left is no matter.
    pub async fn answer(mut self, outcome: Result<String>) {
        let answer = match outcome {
            Ok(message) => Answer { ok: true, message },
            Err(error) => Answer { ok: false, message: format!("{error:#}") },
        };
        if let Ok(mut line) = serde_json::to_string(&answer) {
            line.push('\n');
            let _ = self.stream.write_all(line.as_bytes()).await;
        }
    }
}
