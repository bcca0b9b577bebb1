//! Starts the work that is due: heartbeats, fencing, changes of roles, and transfers.

use super::peer::{Message, Peer, decode};
use super::state::{Claim, now};
use super::{fence, roles, send};
use crate::context::Context;
use anyhow::Result;
use futures::future::join_all;
use rkube_report::volumes::replica::HEARTBEAT_INTERVAL;
use rkube_streaming::link::Frame;
use std::collections::BTreeMap;
use std::convert::Infallible;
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

/// Volumes that are worked on together. They are sent if they have a peer.
type Batches = BTreeMap<(String, Option<Peer>), Vec<String>>;

/// Runs until dropped. A node without such volumes does nothing.
pub async fn run(context: Arc<Context>) {
    let mut heartbeats = BTreeMap::new();
    loop {
        let assigned = context.replicas.assigned.notified();
        fence::enforce(&context).await;
        let batches = batches(&context);
        heartbeats.retain(|peer, _| batches.keys().any(|(_, used)| used.as_ref() == Some(peer)));
        for ((_, peer), volumes) in &batches {
            if let Some(peer) = peer {
                heartbeats.entry(peer.clone()).or_insert_with(|| {
                    AbortOnDropHandle::new(tokio::spawn(beat(context.clone(), peer.clone())))
                });
            }
            let is_due =
                |name: &String| context.replicas.with(name, |e| e.due <= now()) == Some(true);
            if volumes.iter().any(is_due)
                && let Some(claim) = context.replicas.try_claim(volumes)
            {
                drop(start(&context, claim, peer.is_some()));
            }
        }
        let _ =
            timeout(if batches.is_empty() { Duration::MAX } else { TICK_INTERVAL }, assigned).await;
    }
}

/// Sends the last changes of all volumes, before the machine shuts down.
pub async fn flush(context: &Arc<Context>) {
    let sent = batches(context).into_iter().filter(|((_, peer), _)| peer.is_some());
    join_all(sent.map(async |(_, volumes)| {
        loop {
            match context.replicas.try_claim(&volumes) {
                Some(claim) => return start(context, claim, true).await,
                None => sleep(TICK_INTERVAL).await,
            }
        }
    }))
    .await;
}

fn batches(context: &Context) -> Batches {
    let mut batches = Batches::new();
    for (name, entry) in context.replicas.entries().iter() {
        let assignment = &entry.replica.assignment;
        let peer =
            Peer::of(assignment).filter(|_| assignment.record.primary == context.replicas.node);
        let key = if peer.is_some() { &assignment.group } else { name };
        batches.entry((key.clone(), peer)).or_default().push(name.clone());
    }
    batches
}

/// The receiver completes with the work.
fn start(context: &Arc<Context>, claim: Claim, sends: bool) -> oneshot::Receiver<()> {
    let (context, runtime) = (context.clone(), tokio::runtime::Handle::current());
    for volume in &claim.volumes {
        context.replicas.with(volume, |entry| {
            let interval = entry.replica.record().policy.interval();
            entry.due = now().saturating_add(if sends { interval } else { IDLE_INTERVAL });
        });
    }
    let (done, finished) = oneshot::channel();
    std::thread::spawn(move || {
        let (_done, start) = (done, now());
        let result = match sends {
            true => send::replicate(&context, &claim, &runtime),
            false => roles::settle(&context, &claim),
        };
        // A transfer that fails late would otherwise keep the disk and the network busy.
        let retry = now() + RETRY_DELAY.max((now() - start) * 2);
        for volume in claim.volumes.iter().filter(|_| result.is_err()) {
            context.replicas.with(volume, |entry| entry.due = entry.due.min(retry));
        }
    });
    finished
}

async fn beat(context: Arc<Context>, peer: Peer) {
    loop {
        let Err(error) = exchange_heartbeats(&context, &peer).await;
        tracing::debug!(error = format!("{error:#}"), peer.node, "failed to send heartbeat");
        sleep(HEARTBEAT_INTERVAL).await;
    }
}

async fn exchange_heartbeats(context: &Context, peer: &Peer) -> Result<Infallible> {
    let (to, mut from) = peer.connect(&context.config, &CancellationToken::new()).await?;
    loop {
        let (sent, replicas) = (now(), &context.replicas);
        to.send(Frame::message(&Message::Heartbeat)).await?;
        for volume in decode::<Vec<String>>(timeout(HEARTBEAT_TIMEOUT, from.next()).await??)? {
            replicas.with(&volume, |entry| entry.replica.confirm(&replicas.node, &peer.node, sent));
        }
        sleep(HEARTBEAT_INTERVAL).await;
    }
}
