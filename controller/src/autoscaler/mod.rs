//! The HorizontalPodAutoscaler controller: computes a target's replica count from metrics.
//!
//! The reconciler decides when to sync. The controller then reads the target's scale and the metrics from the API
//! server, and [`decide`] computes the outcome. Nothing is scaled from memory alone: a new leader first lets the former
//! leader's last step take effect.

mod controller;
mod history;
mod limit;
mod metric;
mod plan;
mod pods;
mod read;
mod status;
mod target;
#[cfg(test)]
mod tests;
mod usage;

pub(crate) use controller::start;
pub use history::History;
pub use metric::{Reading, Sample};
pub use plan::{
    Action, Decision, Evaluate, Observation, Reconciler, Rescale, View, decide, without_scale,
};
pub use status::Draft;
pub use target::Target;
