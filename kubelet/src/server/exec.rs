//! exec: runs a further process in a container, and connects its streams to a client.
//!
//! The FIFOs of a process are in `<data dir>/execs/<container ID>.<name>`. The one for stdin exists until the client has
//! ended the input, and that for stderr only without a terminal.
//!
//! # Guarantees
//!
//! - The input ends only when the client ends it. If the connection breaks or the agent restarts before that, the process
//!   is killed, so that it cannot take a part of its input for the whole. With a terminal, it gets SIGHUP.
//! - Any other process outlives its client, and its further output is discarded.
//! - The exit status is sent after all output, including that of the process's children.
//!
//! # Assumptions
//!
//! - containerd's shim opens the FIFOs for the output before the process has started, and the one for stdin soon after.
//! - Only the process itself is killed. Its children read the end of the input once it has exited.

use super::handler::{Body, Query, Shared, full, text};
use super::stream::{running, streams};
use crate::context::Context;
use crate::host::files::{names, remove_if_exists};
use crate::pod::execution::runtime_queries::PollDelays;
use anyhow::Result;
use bytes::{Bytes, BytesMut};
use futures::future::join_all;
use http::header::CONNECTION;
use http::{HeaderValue, Request, Response, StatusCode};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use nix::errno::Errno;
use nix::sys::signal::Signal;
use nix::sys::stat::Mode;
use rkube_api::accounts::User;
use rkube_cri::Store;
use rkube_cri::store::{Process, ProcessOptions, ProcessUser};
use rkube_streaming::CHUNK_BYTES;
use rkube_streaming::session::{Client, Handshake, Input, Output};
use rkube_streaming::spdy::StreamOptions;
use std::convert::Infallible;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::unix::pipe;
use tokio::sync::mpsc;

const STDIN: &str = "stdin";
const STDOUT: &str = "stdout";
const STDERR: &str = "stderr";

/// The subresource `exec`.
pub async fn serve(
    shared: &Shared,
    [namespace, pod, container]: [&str; 3],
    request: Request<Incoming>,
) -> Response<Body> {
    match running(shared, namespace, pod, container).await {
        Ok(container) => start(shared, container.id, None, request),
        Err(rejection) => rejection,
    }
}

/// Accepts a request for a process in a running container. Without `user`, it has the container's.
pub fn start(
    shared: &Shared,
    container_id: String,
    user: Option<User>,
    mut request: Request<Incoming>,
) -> Response<Body> {
    let query = Query::of(&request);
    let words = query.all("command");
    if words.is_empty() {
        return text(StatusCode::BAD_REQUEST, "you must specify at least 1 of command\n");
    }
    let options = streams(&query);
    if !(options.stdin || options.stdout || options.stderr) {
        return text(
            StatusCode::BAD_REQUEST,
            "you must specify at least 1 of stdin, stdout, stderr\n",
        );
    }
    let Some(handshake) = Handshake::of(request.headers()) else {
        let message = "Upgrade request required: WebSocket, or SPDY with v4.channel.k8s.io\n";
        return text(StatusCode::BAD_REQUEST, message);
    };
    let mut response = Response::new(full(""));
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    *response.headers_mut() = handshake.headers.clone();
    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("Upgrade"));

    let upgrade = hyper::upgrade::on(&mut request);
    let command = Command { context: shared.context.clone(), container_id, words, user, options };
    tokio::spawn(async move {
        let Ok(connection) = upgrade.await else { return };
        match handshake.accept(TokioIo::new(connection), options).await {
            Ok((client, relay)) => _ = tokio::join!(relay, command.run(client)),
            Err(error) => tracing::debug!(%error, "failed to accept the streams of an exec"),
        }
    });
    response
}

struct Command {
    context: Arc<Context>,
    container_id: String,
    words: Vec<String>,
    user: Option<User>,
    options: StreamOptions,
}

impl Command {
    async fn run(self, Client { inputs, outputs }: Client) {
        let name = format!("exec-{}", jiff::Timestamp::now().as_nanosecond());
        let exec = Exec::of(&self.context, &self.container_id, &name);
        let exit = async {
            let fifos = self.start(&exec, &name).await?;
            tokio::select! {
                exit = exec.finish(fifos, &outputs) => exit,
                never = exec.forward(inputs, self.options.stdin) => match never {},
            }
        };
        // The client may have disconnected.
        let _ = outputs.send(Output::Exit(exit.await)).await;
        exec.remove().await;
    }

    /// Returns the FIFOs for the output.
    async fn start(&self, exec: &Exec, name: &str) -> Result<OutputFifos> {
        let StreamOptions { stdin, tty, .. } = self.options;
        fs::create_dir_all(self.context.config.execs_dir())?;
        fs::DirBuilder::new().mode(0o700).create(&exec.dir)?;
        let names = [stdin.then_some(STDIN), Some(STDOUT), (!tty).then_some(STDERR)];
        let paths = names.map(|name| Some(exec.dir.join(name?)));
        for path in paths.iter().flatten() {
            nix::unistd::mkfifo(path, Mode::S_IRUSR | Mode::S_IWUSR)?;
        }
        let fifos = exec.open_output()?;
        let user = self.user.as_ref();
        let options = ProcessOptions {
            command: &self.words,
            user: user.map(|user| ProcessUser {
                uid: user.uid,
                gid: user.gid,
                groups: &user.groups,
            }),
            tty,
            fifos: paths.each_ref().map(Option::as_deref),
        };
        exec.store.exec(&self.container_id, name, &options).await?;
        Ok(fifos)
    }
}

struct OutputFifos {
    stdout: pipe::Receiver,
    /// A terminal merges it into stdout.
    stderr: Option<pipe::Receiver>,
}

/// A process, with the directory of its FIFOs.
struct Exec {
    store: Store,
    process: Process,
    dir: PathBuf,
}

impl Exec {
    fn of(context: &Context, container_id: &str, name: &str) -> Self {
        let store = Store::new(&context.config.container_runtime_endpoint);
        let dir = context.config.execs_dir().join(format!("{container_id}.{name}"));
        Exec { process: store.process(container_id, name), store, dir }
    }

    fn has_terminal(&self) -> io::Result<bool> {
        Ok(!self.dir.join(STDERR).try_exists()?)
    }

    fn open_output(&self) -> io::Result<OutputFifos> {
        let open = |name| pipe::OpenOptions::new().open_receiver(self.dir.join(name));
        let stderr = if self.has_terminal()? { None } else { Some(open(STDERR)?) };
        Ok(OutputFifos { stdout: open(STDOUT)?, stderr })
    }

    /// Sends all output, and returns the exit code.
    async fn finish(&self, fifos: OutputFifos, to: &mpsc::Sender<Output>) -> Result<u32> {
        // containerd forgets the process when its container exits, which may be long before a slow client has the output.
        let (copied, exit) = tokio::join!(fifos.copy(to), self.process.wait());
        copied?;
        Ok(exit?)
    }

    /// Passes on what the client sends.
    async fn forward(&self, inputs: mpsc::Receiver<Input>, has_stdin: bool) -> Infallible {
        if let Err(error) = self.write_input(inputs, has_stdin).await {
            tracing::warn!("failed to pass on the input of an exec: {error:#}");
        }
        self.interrupt_unless_input_ended().await;
        std::future::pending().await
    }

    /// Returns when the client has disconnected.
    async fn write_input(&self, mut inputs: mpsc::Receiver<Input>, has_stdin: bool) -> Result<()> {
        let path = self.dir.join(STDIN);
        let mut stdin = if has_stdin { Some(open_once_read(&path).await?) } else { None };
        while let Some(input) = inputs.recv().await {
            match (input, &mut stdin) {
                (Input::Data(bytes), Some(fifo)) => match fifo.write_all(&bytes).await {
                    // The process has closed its stdin.
                    Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {}
                    written => written?,
                },
                (Input::End, Some(_)) => {
                    stdin = None;
                    self.process.close_stdin().await?;
                    remove_if_exists(&path)?;
                }
                // The process may have exited.
                (Input::Size((columns, rows)), _) => {
                    _ = self.process.resize(columns.into(), rows.into()).await;
                }
                (Input::Data(_) | Input::End, None) => {}
            }
        }
        Ok(())
    }

    async fn interrupt_unless_input_ended(&self) {
        if matches!(self.dir.join(STDIN).try_exists(), Ok(false)) {
            return;
        }
        let is_hung_up = matches!(self.has_terminal(), Ok(true));
        let signal = if is_hung_up { Signal::SIGHUP } else { Signal::SIGKILL };
        // Both calls fail if the process has exited. Its children may still wait for input.
        let _ = self.process.signal(signal as u32).await;
        if !is_hung_up {
            let _ = self.process.wait().await;
        }
        let _ = self.process.close_stdin().await;
    }

    /// Lets a process without a client run to its end.
    async fn abandon(self) {
        let discard = async {
            let (nobody, _) = mpsc::channel(1);
            // The FIFOs are missing if the process was never started.
            if let Ok(fifos) = self.open_output() {
                let _ = fifos.copy(&nobody).await;
            }
            std::future::pending::<Infallible>().await
        };
        let exit = async {
            self.interrupt_unless_input_ended().await;
            self.process.wait().await
        };
        tokio::select! {
            _ = exit => self.remove().await,
            never = discard => match never {},
        }
    }

    async fn remove(&self) {
        // containerd has forgotten the process if its container has exited.
        let _ = self.process.delete().await;
        if let Err(error) = crate::host::files::remove_dir_if_exists(&self.dir) {
            tracing::warn!(%error, path = %self.dir.display(), "failed to remove the FIFOs of an exec");
        }
    }
}

impl OutputFifos {
    /// Reads both to their ends, even after the client has disconnected.
    async fn copy(self, to: &mpsc::Sender<Output>) -> io::Result<()> {
        let copy = async |fifo: Option<pipe::Receiver>, output: fn(Bytes) -> Output| {
            let Some(mut fifo) = fifo else { return Ok(()) };
            let mut buffer = BytesMut::new();
            loop {
                buffer.reserve(CHUNK_BYTES);
                if (&mut fifo).take(CHUNK_BYTES as u64).read_buf(&mut buffer).await? == 0 {
                    return io::Result::Ok(());
                }
                let _ = to.send(output(buffer.split().freeze())).await;
            }
        };
        tokio::try_join!(copy(Some(self.stdout), Output::Stdout), copy(self.stderr, Output::Stderr))
            .map(drop)
    }
}

/// Opens a FIFO for writing once the shim has opened it for reading. An earlier end of the input would not reach the shim.
async fn open_once_read(path: &Path) -> io::Result<pipe::Sender> {
    let mut delays = PollDelays::default();
    loop {
        match pipe::OpenOptions::new().open_sender(path) {
            Err(error) if error.raw_os_error() == Some(Errno::ENXIO as i32) => delays.next().await,
            opened => return opened,
        }
    }
}

/// Takes over the processes whose clients an earlier agent had. It must be called before the first request, and the
/// future ends when they have exited.
pub fn adopt(context: &Context) -> impl Future<Output = ()> + use<> {
    let leftovers = names(&context.config.execs_dir()).filter_map(|directory| {
        let (container_id, name) = directory.split_once('.')?;
        Some(Exec::of(context, container_id, name).abandon())
    });
    let exits = join_all(Vec::from_iter(leftovers));
    async { drop(exits.await) }
}
