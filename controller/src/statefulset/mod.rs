//! The StatefulSet controller: pods with a stable name, ordinal and storage.
//!
//! An identity never exists twice: a pod's name is free only once the API server has removed the previous pod, and this
//! controller never force-deletes. So a StatefulSet whose node is unreachable waits until the node is back or an
//! operator declares it lost.
//!
//! A plan creates missing pods from the lowest ordinal, then deletes surplus pods from the highest, then replaces pods
//! with an old template. With `OrderedReady`, it stops at the first pod that is not available.

mod claims;
mod controller;
mod identity;
mod plan;
mod rollout;
mod status;
#[cfg(test)]
mod tests;

pub(crate) use controller::start;
pub use plan::{Action, NewPod, Reconciler, View};
