//! The control plane's part of backups, restores, imports, exports and moves of built-in volumes.
//!
//! The member that receives a request executes it ([`serve`]), by sending tasks to nodes. The leader starts scheduled
//! backups, manages standby copies, and cleans up after members that died in an operation ([`lead`]).

mod activity;
mod backup;
mod catalog;
mod cluster;
mod convert;
mod copier;
mod coverage;
mod deleted;
mod demand;
mod generation;
mod inventory;
mod janitor;
mod list;
mod member;
mod metrics;
mod node;
mod operation;
mod placement;
mod previous;
mod publication;
mod relocate;
mod replacement;
mod restore;
mod schedule;
mod selection;
mod sessions;
mod settings;
mod standby;
mod switch;
mod verify;

pub use cluster::Cluster;
pub use member::{ConnectError, Member, Session};
pub use metrics::ClaimMetrics;
pub use publication::{Intent, confirm, publish};
pub use sessions::serve;

use futures::future::BoxFuture;
use rkube_runtime::{Caches, Metrics};

/// Runs the leader's controllers until the future is dropped.
pub fn lead<'a>(
    cluster: Cluster,
    caches: &'a Caches,
    metrics: &'a Metrics,
    claim_metrics: &'a ClaimMetrics,
) -> BoxFuture<'a, ()> {
    Box::pin(async move {
        tokio::join!(
            schedule::run(cluster.clone(), caches, metrics, claim_metrics),
            standby::poll::run(&cluster, caches),
            janitor::run(cluster.clone(), caches, metrics)
        );
    })
}
