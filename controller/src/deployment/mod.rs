//! The Deployment controller: keeps one ReplicaSet per pod template and rolls out from one to the next.
//!
//! A ReplicaSet is named after its template's hash, so a retried creation finds it. This controller writes only
//! ReplicaSets; the ReplicaSet controller manages the pods.

mod controller;
mod plan;
mod revision;
mod rollout;
mod scale;
mod status;

pub(crate) use controller::start;
pub use plan::{Action, Reconciler, View};
