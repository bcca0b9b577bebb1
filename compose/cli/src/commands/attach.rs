//! Connects the terminal to a container before it starts, through an [attached run](rkube_api::extensions::attached_run).

use crate::node_paths::require_release_of_all;
use crate::session::Session;
use crate::tracker::Tracker;
use rkube_api::extensions::attached_run::{AttachedRun, RUN_PARAMETER};
use rkube_api::kinds;
use rkube_api::release::Release;
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_cli::platform;
use rkube_cli::stream::{self, Process, Streams};

/// An earlier agent would start the container at once.
pub async fn check_nodes(session: &Session<'_>, tracker: &Tracker) -> Result<()> {
    require_release_of_all(session, tracker, Release::V0_4, "attaching to a new container").await
}

/// The run with this `restartCount`.
pub fn run_of(streams: &Streams, attempt: u32) -> AttachedRun {
    AttachedRun { container: streams.container.clone(), attempt, stdin: streams.stdin }
}

/// Connects to a run that has not started, in a pod that has a node.
pub async fn connect(
    session: &Session<'_>,
    pod: &str,
    attempt: u32,
    streams: &Streams,
) -> Result<Process> {
    let path = format!("{}/attach?{RUN_PARAMETER}={attempt}", session.path(kinds::POD, pod));
    let process = stream::connect(session.http, &path, None, streams).await?;
    if let Some((sizes, size)) = process.sizes.as_ref().zip(platform::terminal_size()) {
        // The status reports a closed connection.
        let _ = sizes.send(size).await;
    }
    Ok(process)
}

/// Copies the streams until the container has exited, and returns the exit code that the node has sent.
pub async fn join(ctx: &Context, process: Process, streams: &Streams) -> Result<u8> {
    match stream::join(ctx, process, &Streams { quiet: true, ..streams.clone() }).await {
        Err(Error::Exit(code)) => Ok(code),
        joined => joined.map(|()| 0),
    }
}

pub fn outcome(exit_code: u8) -> Result<()> {
    if exit_code == 0 { Ok(()) } else { Err(Error::Exit(exit_code)) }
}
