//! [Attached runs](rkube_api::extensions::attached_run): the agent takes the place of the CRI as the reader of a container's
//! output, and passes it to the log and to the clients.
//!
//! The CRI attaches only to a running container, and drops output. So during the start, links to the agent's
//! [FIFOs](super::process) in `<data dir>/attached/<container ID>` stand in for the CRI's, which then never get a writer.
//!
//! A container with `stdinOnce` and no terminal is relayed too, because the CRI ends the input when the output ends. It starts at
//! once, and its input belongs to the first client that attaches with one.
//!
//! # Guarantees
//!
//! - The client gets the output from its first byte, or an error. Success follows the exit and all output.
//! - A slow client slows the container down. After the exit, the agent reads the rest at once, because the shim discards it
//!   after two seconds.
//! - The run and its log continue without the client. While the agent is down, the container blocks once the FIFOs are full.
//!
//! # Assumptions
//!
//! - The shim resolves the paths of the FIFOs before the container has started.

use super::process::{ConnectedProcess, OutputFifo, OutputFifos};
use crate::context::Context;
use crate::host::files::{names, remove_if_exists};
use crate::host::rooted::if_exists;
use crate::logs::log_files;
use crate::logs::rotation;
use crate::poll_delays::PollDelays;
use anyhow::{Context as _, Result, anyhow, bail};
use bytes::Bytes;
use parking_lot::Mutex;
use rkube_api::extensions::attached_run::{AttachedRun, CLIENT_TIMEOUT};
use rkube_cri::{ContainerState, Store};
use rkube_streaming::session::{Client, Input, Output};
use std::collections::HashMap;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio_util::sync::CancellationToken;

/// A link to the container's log, if it keeps one.
const LOG: &str = "log";
/// A file that exists while the input waits for its client.
const UNCLAIMED: &str = "unclaimed";
/// The extension of the CRI's FIFOs during the start.
const SET_ASIDE: &str = "set-aside";
/// How much output may wait for the clients while the container runs.
const MAX_QUEUED_CHUNKS: usize = 4;
/// How long the shim may take to pass on the rest of the output after the exit.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

/// A pod's UID and a container's name.
pub type ContainerKey = (String, String);

enum Slot {
    /// A client waits for the run of this attempt.
    Waiting(u32, Client),
    Begun(u32),
}

#[derive(Default)]
pub struct AttachedRuns {
    slots: Mutex<HashMap<ContainerKey, Slot>>,
    client_added: Notify,
    /// By container ID, until the output has ended.
    relays: Mutex<HashMap<String, Relay>>,
}

struct Relay {
    clients: Vec<mpsc::Sender<Output>>,
    /// Present while the input is [`UNCLAIMED`].
    input: Option<oneshot::Sender<mpsc::Receiver<Input>>>,
    is_logged: CancellationToken,
}

/// Who provides the input of a run.
enum Source {
    /// The client that has requested the run, if it is there. Only it gets the exit code.
    Owner(Option<Client>),
    FirstClient,
}

/// The queue of a client is empty before its run.
fn dismiss(client: &Client, reason: &str) {
    let _ = client.outputs.try_send(Output::Exit(Err(anyhow!("{reason}"))));
}

impl AttachedRuns {
    /// Reserves a run for a client, or dismisses the client.
    pub fn register(&self, key: ContainerKey, attempt: u32, client: Client) {
        let mut slots = self.slots.lock();
        match slots.get(&key) {
            Some(Slot::Begun(begun)) if *begun >= attempt => {
                return dismiss(&client, "the container has already started");
            }
            Some(Slot::Waiting(_, earlier)) => dismiss(earlier, "another client has attached"),
            _ => {}
        }
        slots.insert(key, Slot::Waiting(attempt, client));
        self.client_added.notify_waiters();
    }

    /// Returns once the run has a client, or must start without one.
    pub async fn await_client(&self, key: &ContainerKey, attempt: u32) {
        let has_client = || matches!(self.slots.lock().get(key), Some(Slot::Waiting(awaited, _)) if *awaited == attempt);
        let connected = async {
            loop {
                let added = self.client_added.notified();
                if has_client() {
                    return;
                }
                added.await;
            }
        };
        let _ = tokio::time::timeout(CLIENT_TIMEOUT, connected).await;
    }

    /// Notes that a run begins, and returns its client.
    fn begin(&self, key: ContainerKey, attempt: u32) -> Option<Client> {
        match self.slots.lock().insert(key, Slot::Begun(attempt))? {
            Slot::Waiting(awaited, client) if awaited == attempt => return Some(client),
            Slot::Waiting(_, client) => dismiss(&client, "another run has started"),
            Slot::Begun(_) => {}
        }
        None
    }

    /// Notes that an ordinary run begins.
    pub fn begin_detached(&self, key: ContainerKey, attempt: u32) {
        if let Some(client) = self.begin(key, attempt) {
            dismiss(&client, "the container has started without its client");
        }
    }

    pub fn is_relayed(&self, container_id: &str) -> bool {
        self.relays.lock().contains_key(container_id)
    }

    /// Sends the further output of a relayed container to another client too.
    pub fn observe(&self, container_id: &str, client: Client, has_input: bool) {
        let mut relays = self.relays.lock();
        let Some(relay) = relays.get_mut(container_id) else {
            return dismiss(&client, "the container has exited");
        };
        if has_input {
            let Some(input) = relay.input.take() else {
                return dismiss(&client, "another client has provided the container's input");
            };
            // The container may just have exited.
            let _ = input.send(client.inputs);
        }
        relay.clients.push(client.outputs);
    }

    /// Waits until the log of a container that has exited is complete.
    pub async fn finish_log(&self, container_id: &str) {
        let is_logged = self.relays.lock().get(container_id).map(|relay| relay.is_logged.clone());
        if let Some(is_logged) = is_logged {
            is_logged.cancelled().await;
        }
    }

    pub fn forget_pod(&self, uid: &str) {
        for (_, slot) in self.slots.lock().extract_if(|(pod, _), _| pod == uid) {
            if let Slot::Waiting(_, client) = slot {
                dismiss(&client, "the pod was deleted");
            }
        }
    }
}

/// The main process of a container.
struct Run {
    context: Arc<Context>,
    container_id: String,
    main: ConnectedProcess,
}

/// Output that waits for the clients. Its permit is absent after the exit.
type Queued = (fn(Bytes) -> Output, Bytes, Option<OwnedSemaphorePermit>);

/// What a relay needs to know about its created container.
pub struct Created<'a> {
    pub key: ContainerKey,
    pub attempt: u32,
    pub id: &'a str,
    pub has_stdin: bool,
    pub has_terminal: bool,
    pub log: Option<PathBuf>,
}

/// Starts a created container with `start`, and relays its streams. One with `stdinOnce` needs no `request`.
pub async fn start(
    context: &Arc<Context>,
    request: Option<&AttachedRun>,
    container: Created<'_>,
    start: impl Future<Output = Result<()>>,
) -> Result<()> {
    let runs = &context.attached_runs;
    let source = if request.is_some() {
        Source::Owner(runs.begin(container.key, container.attempt))
    } else {
        runs.begin_detached(container.key, container.attempt);
        Source::FirstClient
    };
    let run = Run::of(context, container.id);
    let started = async {
        let has_stdin = container.has_stdin && request.is_none_or(|request| request.stdin);
        let paths = run.main.create_fifos(has_stdin, container.has_terminal)?;
        if let Some(log) = &container.log {
            symlink(log, run.main.dir.join(LOG))?;
        }
        if request.is_none() {
            fs::File::create(run.main.dir.join(UNCLAIMED))?;
        }
        let fifos = run.main.open_output()?;
        let originals = context.runtime.stream_fifos(container.id).await?;
        let mut substitutions = Vec::new();
        for (path, original) in paths.iter().zip(originals) {
            let Some(path) = path else { continue };
            let original =
                original.context("the runtime does not reveal the container's streams")?;
            substitutions.push(Substitution::new(original, path)?);
        }
        start.await.map(|()| fifos)
    };
    match started.await {
        Ok(fifos) => {
            run.spawn(fifos, source);
            Ok(())
        }
        Err(error) => {
            if let Source::Owner(Some(client)) = &source {
                dismiss(client, &format!("{error:#}"));
            }
            run.main.remove_fifos();
            Err(error)
        }
    }
}

/// While it exists, a path of the CRI leads to another FIFO. Afterwards a restarted containerd finds its own again.
struct Substitution(PathBuf);

impl Substitution {
    fn new(original: PathBuf, substitute: &Path) -> Result<Self> {
        let failed = || format!("failed to replace {}", original.display());
        fs::rename(&original, original.with_extension(SET_ASIDE)).with_context(failed)?;
        let substitution = Substitution(original.clone());
        symlink(substitute, &original).with_context(failed)?;
        Ok(substitution)
    }
}

impl Drop for Substitution {
    fn drop(&mut self) {
        // The CRI removes its FIFOs if the start fails, or if the container has already exited.
        let _ = fs::rename(self.0.with_extension(SET_ASIDE), &self.0);
    }
}

/// Continues the logs of the runs that an earlier agent has started. It must be called before any container starts.
pub fn adopt(context: &Arc<Context>) {
    for container_id in names(&context.config.attached_runs_dir()) {
        let run = Run::of(context, &container_id);
        let is_unclaimed = run.main.dir.join(UNCLAIMED).try_exists();
        match is_unclaimed.and_then(|is_unclaimed| Ok((run.main.open_output()?, is_unclaimed))) {
            Ok((fifos, true)) => run.spawn(fifos, Source::FirstClient),
            Ok((fifos, false)) => run.spawn(fifos, Source::Owner(None)),
            Err(error) => {
                tracing::warn!(%error, container_id, "failed to open the output of a container");
                run.main.remove_fifos();
            }
        }
    }
}

impl Run {
    fn of(context: &Arc<Context>, container_id: &str) -> Self {
        let store = Store::new(&context.config.container_runtime_endpoint);
        let dir = context.config.attached_runs_dir().join(container_id);
        let main = ConnectedProcess { process: store.main_process(container_id), dir };
        Run { context: context.clone(), container_id: container_id.into(), main }
    }

    /// The task ends with the container.
    fn spawn(self, fifos: OutputFifos, source: Source) {
        let is_logged = CancellationToken::new();
        let (input, claimed) = oneshot::channel();
        let mut relay = Relay { clients: Vec::new(), input: None, is_logged: is_logged.clone() };
        let mut owner = None;
        match source {
            Source::FirstClient => relay.input = Some(input),
            Source::Owner(None) => drop(input),
            Source::Owner(Some(Client { inputs, outputs })) => {
                input.send(inputs).expect("the receiver exists");
                relay.clients.push(outputs.clone());
                owner = Some(outputs);
            }
        }
        self.context.attached_runs.relays.lock().insert(self.container_id.clone(), relay);
        tokio::spawn(async move {
            let (queue, queued) = mpsc::unbounded_channel();
            let reading = async {
                let _is_logged = is_logged.drop_guard();
                tokio::select! {
                    read = self.read(fifos, queue) => read,
                    never = self.forward(claimed) => never,
                }
            };
            let (read, ()) = tokio::join!(reading, self.deliver(queued));
            self.main.remove_fifos();
            let relay = self.context.attached_runs.relays.lock().remove(&self.container_id);
            for client in relay.into_iter().flat_map(|relay| relay.clients) {
                // As upstream, the end of an ordinary attachment has no exit code.
                let is_owner = owner.as_ref().is_some_and(|owner| owner.same_channel(&client));
                let exit = read.as_ref().map(|code| if is_owner { *code } else { 0 });
                let exit = exit.map_err(|error| anyhow!("{error:#}"));
                let _ = client.send(Output::Exit(exit)).await;
            }
        });
    }

    async fn forward(&self, claimed: oneshot::Receiver<mpsc::Receiver<Input>>) -> ! {
        let inputs = claimed.await.ok();
        if let Err(error) = remove_if_exists(&self.main.dir.join(UNCLAIMED)) {
            tracing::warn!(%error, "failed to record that the input of a container has a client");
        }
        self.main.forward(inputs).await
    }

    /// Returns the exit code once all its output is logged and queued.
    async fn read(
        &self,
        [stdout, stderr]: OutputFifos,
        queue: mpsc::UnboundedSender<Queued>,
    ) -> Result<u32> {
        let permits = Arc::new(Semaphore::new(MAX_QUEUED_CHUNKS));
        let log = if_exists(fs::read_link(self.main.dir.join(LOG)))?;
        let read = async |fifo: Option<OutputFifo>, stream, output: fn(Bytes) -> Output| {
            let Some(mut fifo) = fifo else { return Ok(()) };
            let mut has_warned = false;
            while let Some(bytes) = fifo.next().await? {
                if let Some(log) = &log
                    && let Err(error) = append(log, stream, bytes.clone()).await
                    && !std::mem::replace(&mut has_warned, true)
                {
                    tracing::warn!(%error, log = %log.display(), "failed to write a container's log");
                }
                let _ = queue.send((output, bytes, permits.clone().acquire_owned().await.ok()));
            }
            anyhow::Ok(())
        };
        let mut reading = std::pin::pin!(async {
            let stdout = read(stdout, "stdout", Output::Stdout);
            tokio::try_join!(stdout, read(stderr, "stderr", Output::Stderr)).map(drop)
        });
        let mut exit = std::pin::pin!(self.await_exit());
        let code = tokio::select! {
            read = &mut reading => return read.and(exit.await),
            code = &mut exit => code,
        };
        permits.close();
        match tokio::time::timeout(DRAIN_TIMEOUT, reading).await {
            Ok(read) => read.and(code),
            Err(_) => bail!("the output did not end after the container had exited"),
        }
    }

    async fn await_exit(&self) -> Result<u32> {
        let mut delays = PollDelays::default();
        loop {
            if let Ok(code) = self.main.process.wait().await {
                return Ok(code);
            }
            match self.context.runtime.container_status(&self.container_id).await {
                Ok(container) if container.state == ContainerState::Exited => {
                    return Ok(container.exit_code.cast_unsigned());
                }
                Err(error) if error.is_not_found() => bail!("the container was removed"),
                _ => delays.next().await,
            }
        }
    }

    async fn deliver(&self, mut queued: mpsc::UnboundedReceiver<Queued>) {
        while let Some((output, bytes, _permit)) = queued.recv().await {
            for client in self.connected_clients() {
                let _ = client.send(output(bytes.clone())).await;
            }
        }
    }

    fn connected_clients(&self) -> Vec<mpsc::Sender<Output>> {
        let mut relays = self.context.attached_runs.relays.lock();
        let Some(relay) = relays.get_mut(&self.container_id) else { return Vec::new() };
        relay.clients.retain(|client| !client.is_closed());
        relay.clients.clone()
    }
}

async fn append(log: &Path, stream: &'static str, bytes: Bytes) -> std::io::Result<()> {
    let log = log.to_owned();
    let append = move || {
        let _lock = rotation::hold_off(&log)?;
        log_files::append(&log, stream, &bytes)
    };
    tokio::task::spawn_blocking(append).await?
}
