//! The DaemonSet controller: runs one pod on each eligible node.
//!
//! A pod has node affinity for its node's name and is bound there by the scheduler. Placement is corrected first; only
//! then does a rolling update continue. The names of new pods are derived from the DaemonSet, the node and the number
//! of deleted pods, so a retry from the same view creates nothing twice.

mod controller;
mod failures;
mod manage;
mod placement;
mod plan;
mod revision;
mod rollout;
mod status;
#[cfg(test)]
mod tests;

pub(crate) use controller::start;
pub use plan::{Action, Reconciler, View};
