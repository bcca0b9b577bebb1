//! The disruption controller: computes how many pods of a PodDisruptionBudget may be evicted, and resets stale
//! `DisruptionTarget` conditions.
//!
//! The eviction handler decrements a budget and records the pod in `status.disruptedPods`. The controller recounts and
//! drops the entry once the pod is terminating, or after a timeout. Both write the status with a resource version
//! precondition, so neither undoes the other.

mod controller;
mod plan;
mod scale;
mod stale;

pub(crate) use controller::start;
pub use plan::{Action, Reconciler, View, failed};
pub use scale::Scales;
pub(crate) use stale::start as start_stale;
