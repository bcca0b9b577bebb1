//! The Endpoints controller: publishes the pods that a Service selects in the legacy Endpoints API.

mod controller;
mod plan;
mod subsets;

pub(crate) use controller::start;
pub use plan::{Action, Reconciler, View};
