//! Runs a further process in a container. Its [FIFOs](super::process) are in `<data dir>/execs/<container ID>.<name>`.
//!
//! # Guarantees
//!
//! - The exit status is sent after all output, including that of the process's children.
//! - Unless its input is cut short, the process outlives its client and the agent. Its further output is discarded.

use super::process::{ConnectedProcess, OutputFifo, OutputFifos};
use crate::context::Context;
use crate::host::files::names;
use anyhow::Result;
use bytes::Bytes;
use futures::future::join_all;
use rkube_api::accounts::User;
use rkube_cri::Store;
use rkube_cri::store::{ProcessOptions, ProcessUser};
use rkube_streaming::session::{Client, Output};
use rkube_streaming::spdy::StreamOptions;
use std::io;
use std::sync::Arc;
use tokio::sync::mpsc;

pub struct Command {
    pub context: Arc<Context>,
    pub container_id: String,
    pub words: Vec<String>,
    /// By default that of the container.
    pub user: Option<User>,
    pub options: StreamOptions,
}

fn connect(context: &Context, store: &Store, container_id: &str, name: &str) -> ConnectedProcess {
    let dir = context.config.execs_dir().join(format!("{container_id}.{name}"));
    ConnectedProcess { process: store.process(container_id, name), dir }
}

impl Command {
    pub async fn run(self, Client { inputs, outputs }: Client) {
        let name = format!("exec-{}", jiff::Timestamp::now().as_nanosecond());
        let store = Store::new(&self.context.config.container_runtime_endpoint);
        let exec = connect(&self.context, &store, &self.container_id, &name);
        let exit = async {
            let fifos = self.start(&store, &exec, &name).await?;
            // containerd forgets the process when its container exits, which may be long before a slow client has the output.
            let finished = async { tokio::join!(copy(fifos, &outputs), exec.process.wait()) };
            let (copied, exit) = tokio::select! {
                finished = finished => finished,
                never = exec.forward(Some(inputs)) => never,
            };
            copied?;
            Ok(exit?)
        };
        // The client may have disconnected.
        let _ = outputs.send(Output::Exit(exit.await)).await;
        remove(&exec).await;
    }

    async fn start(
        &self,
        store: &Store,
        exec: &ConnectedProcess,
        name: &str,
    ) -> Result<OutputFifos> {
        let StreamOptions { stdin, tty, .. } = self.options;
        let paths = exec.create_fifos(stdin, tty)?;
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
        store.exec(&self.container_id, name, &options).await?;
        Ok(fifos)
    }
}

/// Reads the output to its end, even after the client has disconnected.
async fn copy([stdout, stderr]: OutputFifos, to: &mpsc::Sender<Output>) -> io::Result<()> {
    let copy = async |fifo: Option<OutputFifo>, output: fn(Bytes) -> Output| {
        let Some(mut fifo) = fifo else { return Ok(()) };
        while let Some(bytes) = fifo.next().await? {
            let _ = to.send(output(bytes)).await;
        }
        io::Result::Ok(())
    };
    tokio::try_join!(copy(stdout, Output::Stdout), copy(stderr, Output::Stderr)).map(drop)
}

async fn remove(exec: &ConnectedProcess) {
    // containerd has forgotten the process if its container has exited.
    let _ = exec.process.delete().await;
    exec.remove_fifos();
}

/// Lets a process without a client run to its end.
async fn abandon(exec: ConnectedProcess) {
    let discard = async {
        let (nobody, _) = mpsc::channel(1);
        // The FIFOs are missing if the process was never started.
        if let Ok(fifos) = exec.open_output() {
            let _ = copy(fifos, &nobody).await;
        }
        std::future::pending::<!>().await
    };
    tokio::select! {
        _ = exec.process.wait() => remove(&exec).await,
        never = discard => never,
        never = exec.forward(None) => never,
    }
}

/// Takes over the processes whose clients an earlier agent had. It must be called before the first request, and the
/// future ends when they have exited.
pub fn adopt(context: &Context) -> impl Future<Output = ()> + use<> {
    let store = Store::new(&context.config.container_runtime_endpoint);
    let leftovers = names(&context.config.execs_dir()).filter_map(|directory| {
        let (container_id, name) = directory.split_once('.')?;
        Some(abandon(connect(context, &store, container_id, name)))
    });
    let exits = join_all(Vec::from_iter(leftovers));
    async { drop(exits.await) }
}
