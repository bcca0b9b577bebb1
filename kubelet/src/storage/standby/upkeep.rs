//! Starts the work that is due: heartbeats, fencing, changes of roles, and transfers.

use super::peer::{Message, Peer, decode};
use super::state::{VolumeLock, now};
use super::{fence, roles, send};
use crate::context::Context;
use anyhow::Result;
use futures::future::join_all;
use rkube_standby::replica::HEARTBEAT_INTERVAL;
use rkube_streaming::link::Frame;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

const TICK_INTERVAL: Duration = Duration::from_millis(250);
/// A connection that was silent for this long is replaced, because TCP would retry ever more slowly.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(4);
/// For volumes that this node does not send.
const IDLE_INTERVAL: Duration = Duration::from_secs(600);
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// Volumes that are worked on together.
struct Batch {
    volumes: Vec<String>,
    /// The standby to which this node sends them.
    peer: Option<Peer>,
}

/// Runs until dropped. A node without such volumes does nothing.
pub async fn run(context: Arc<Context>) {
    let mut heartbeats = BTreeMap::new();
    let mut is_fence_failing = false;
    loop {
        let assigned = context.replicas.assigned.notified();
        let fenced = fence::enforce(&context).await;
        if let Err(error) = &fenced
            && !is_fence_failing
        {
            tracing::error!(%error, "failed to find the processes that use a standby volume, will retry");
        }
        is_fence_failing = fenced.is_err();
        let batches = batches(&context);
        let peers = Vec::from_iter(batches.iter().filter_map(|batch| batch.peer.as_ref()));
        heartbeats.retain(|peer, _| peers.contains(&peer));
        for peer in peers {
            let start_heartbeats = || {
                AbortOnDropHandle::new(tokio::spawn(send_heartbeats(context.clone(), peer.clone())))
            };
            heartbeats.entry(peer.clone()).or_insert_with(start_heartbeats);
        }
        for batch in batches.iter().filter(|batch| is_due(&context, batch)) {
            if let Some(lock) = context.replicas.try_lock(&batch.volumes) {
                drop(start(&context, batch, lock));
            }
        }
        let max_sleep = if batches.is_empty() { Duration::MAX } else { TICK_INTERVAL };
        let _ = timeout(max_sleep, assigned).await;
    }
}

/// Sends the last changes of all volumes, before the machine shuts down.
pub async fn flush(context: &Arc<Context>) {
    let sent = batches(context).into_iter().filter(|batch| batch.peer.is_some());
    join_all(sent.map(async |batch| {
        loop {
            match context.replicas.try_lock(&batch.volumes) {
                Some(lock) => return start(context, &batch, lock).await,
                None => sleep(TICK_INTERVAL).await,
            }
        }
    }))
    .await;
}

/// The volumes of a group that go to the same standby form one batch. Any other volume has its own.
fn batches(context: &Context) -> Vec<Batch> {
    let mut batches = Vec::new();
    let mut by_destination = BTreeMap::<(String, Peer), Vec<String>>::new();
    for (name, entry) in context.replicas.entries().iter() {
        let assignment = &entry.replica.assignment;
        if entry.replica.is_primary(&context.replicas.node)
            && let Some(peer) = Peer::of(assignment)
        {
            by_destination.entry((assignment.group.clone(), peer)).or_default().push(name.clone());
        } else {
            batches.push(Batch { volumes: vec![name.clone()], peer: None });
        }
    }
    for ((_group, peer), volumes) in by_destination {
        batches.push(Batch { volumes, peer: Some(peer) });
    }
    batches
}

fn is_due(context: &Context, batch: &Batch) -> bool {
    let entries = context.replicas.entries();
    batch.volumes.iter().filter_map(|name| entries.get(name)).any(|entry| entry.due <= now())
}

/// Works on a batch in a new thread. The receiver completes with the work.
fn start(context: &Arc<Context>, batch: &Batch, lock: VolumeLock) -> oneshot::Receiver<()> {
    let sends = batch.peer.is_some();
    for volume in &lock.volumes {
        context.replicas.with(volume, |entry| {
            let interval =
                if sends { entry.replica.roles().policy.interval() } else { IDLE_INTERVAL };
            entry.due = now().saturating_add(interval);
        });
    }
    let context = context.clone();
    let runtime = tokio::runtime::Handle::current();
    let (done, finished) = oneshot::channel();
    std::thread::spawn(move || {
        let _done = done;
        let start = now();
        let result = if sends {
            send::replicate(&context, &lock, &runtime)
        } else {
            roles::settle(&context, &lock)
        };
        if result.is_err() {
            // A transfer that fails late would otherwise keep the disk and the network busy.
            let duration = now() - start;
            let retry = now() + RETRY_DELAY.max(duration * 2);
            for volume in &lock.volumes {
                context.replicas.with(volume, |entry| entry.due = entry.due.min(retry));
            }
        }
    });
    finished
}

async fn send_heartbeats(context: Arc<Context>, peer: Peer) {
    loop {
        let Err(error) = exchange_heartbeats(&context, &peer).await;
        tracing::debug!(error = format!("{error:#}"), peer.node, "failed to send heartbeat");
        sleep(HEARTBEAT_INTERVAL).await;
    }
}

async fn exchange_heartbeats(context: &Context, peer: &Peer) -> Result<!> {
    let (to, mut from) = peer.connect(&context.config, &CancellationToken::new()).await?;
    let replicas = &context.replicas;
    loop {
        // The standby has accepted the heartbeat at this time or later.
        let sent = now();
        to.send(Frame::message(&Message::Heartbeat)).await?;
        let response = timeout(HEARTBEAT_TIMEOUT, from.next()).await??;
        for volume in decode::<Vec<String>>(response)? {
            replicas.with(&volume, |entry| entry.replica.confirm(&replicas.node, &peer.node, sent));
        }
        sleep(HEARTBEAT_INTERVAL).await;
    }
}
