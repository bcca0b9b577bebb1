//! Creates the local APIServices and reports the availability of aggregated ones.

mod availability;
mod custom;
mod local;

use crate::core::Core;
use std::sync::Arc;

pub use local::publish;

/// Reconciles APIServices for the leader's term.
pub async fn run(api: &Arc<Core>, term: u64) {
    tokio::join!(availability::run(api, term), custom::run(api, term));
}
