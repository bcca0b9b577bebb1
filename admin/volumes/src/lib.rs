//! The control plane's part of backups, restores, imports, exports and moves of built-in volumes.
//!
//! The member that receives a request executes it ([`serve`]), by sending tasks to nodes. The leader starts scheduled
//! backups, manages standby copies, and cleans up after members that died in an operation ([`lead`]).

mod backup;
mod cluster;
mod generation;
mod inventory;
mod janitor;
mod list;
mod metrics;
mod node;
mod operation;
mod replace;
mod schedule;
mod standby;
mod switch;

pub use cluster::Cluster;
pub use metrics::ClaimMetrics;

use anyhow::{Result, ensure};
use futures::future::BoxFuture;
use hyper_util::rt::TokioIo;
use inventory::Inventory;
use rkube_apiserver::VolumeSession;
use rkube_report::volumes::{Action, Request};
use rkube_runtime::{Caches, Metrics};
use rkube_streaming::link::{self, Frame, Receiver};
use serde_json::{Value, json};
use standby::{diverged, promote};
use std::collections::HashMap;
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

const MAX_OPERATIONS_PER_USER: usize = 8;

/// Executes the requests of users until the future is dropped.
pub fn serve(cluster: Cluster, sessions: mpsc::Receiver<VolumeSession>) -> BoxFuture<'static, ()> {
    // Boxed, because a crate that awaits it unboxed would compile all of it again.
    Box::pin(accept(cluster, sessions))
}

async fn accept(cluster: Cluster, mut sessions: mpsc::Receiver<VolumeSession>) {
    let (mut tasks, mut running) = (JoinSet::new(), HashMap::<String, Arc<()>>::new());
    while let Some(session) = sessions.recv().await {
        while tasks.try_join_next().is_some() {}
        running.retain(|_, count| Arc::strong_count(count) > 1);
        let count = running.entry(session.user.clone()).or_default();
        let slot = (Arc::strong_count(count) <= MAX_OPERATIONS_PER_USER).then(|| count.clone());
        let cluster = cluster.clone();
        tasks.spawn(async move {
            let Ok(connection) = session.connection.await else { return };
            let (to, mut from) = link::open(TokioIo::new(connection));
            let cluster = cluster.for_user(session.user, session.is_administrator, to.clone());
            let result = async {
                ensure!(
                    slot.is_some(),
                    "a user can run at most {MAX_OPERATIONS_PER_USER} operations at a time"
                );
                execute(&cluster, session.request, &mut from).await
            };
            let last = result
                .await
                .map_or_else(|error| Frame::Failed(cluster::describe(&error)), Frame::Message);
            // The user may have cancelled the operation.
            let _ = to.send(last).await;
        });
    }
}

async fn execute(
    cluster: &Cluster,
    Request { namespace, claim, action }: Request,
    from: &mut Receiver,
) -> Result<Value> {
    let all = &Inventory::read(cluster, &namespace).await?;
    Ok(match action {
        Action::List => json!(list::rows(cluster, all).await?),
        Action::Backups => {
            json!(backup::list(cluster, all, &claim, cluster.is_administrator()).await?)
        }
        Action::Backup => json!(backup::create(cluster, all, &claim).await?),
        Action::Export => json!(backup::export(cluster, all, &claim).await?),
        Action::Replace(source) => {
            json!(replace::replace(cluster, all, &claim, source, from).await?)
        }
        Action::Move(node) => json!(replace::relocate(cluster, all, &claim, node).await?),
        Action::PlanPromotion => json!(promote::plan(cluster, all, &claim).await?),
        Action::Promote(plan) => json!(promote::by_user(cluster, all, &claim, plan).await?),
        Action::ExportDiverged(time) => json!(diverged::export(cluster, all, &claim, time).await?),
        Action::DiscardDiverged => json!(diverged::discard(cluster, all, &claim).await?),
    })
}

/// Runs the leader's controllers until the future is dropped.
pub fn lead<'a>(
    cluster: Cluster,
    caches: &'a Caches,
    metrics: &'a Metrics,
    times: &'a ClaimMetrics,
) -> BoxFuture<'a, ()> {
    Box::pin(async move {
        tokio::join!(
            schedule::run(cluster.clone(), caches, metrics, times),
            standby::controller::run(cluster.clone(), caches, metrics),
            janitor::run(cluster, caches, metrics)
        );
    })
}
