//! The Job controller: runs pods until enough of them, or one per index, have succeeded.
//!
//! No finished pod may be missed or counted twice, although a pod can be deleted at any time and this process can crash
//! between any two writes. So each pod has a finalizer until it is accounted for, in three steps: its uid is added to
//! `uncountedTerminatedPods`, the finalizer is removed, and the uid is moved into a counter. Each sync takes the steps
//! that are due and resumes where the last one stopped. A succeeded index skips the list, since it cannot succeed
//! twice.
//!
//! Caches may lag behind a former leader's writes. So the status is written with a resource version precondition, and a
//! Job's pods are listed live once per term before anything is done to them. From then on the cache has this leader's
//! writes immediately. It may still show pods that were already deleted: a pod older than the list is confirmed with a
//! live read before it counts.
//!
//! The backoff after failures is derived from the Job's existing pods, so it survives a restart. A pod that another
//! client deleted is replaced immediately.

mod account;
mod backoff;
mod conditions;
mod controller;
mod indexes;
mod orphans;
mod outcome;
mod plan;
mod pods;
mod policy;
mod progress;
#[cfg(test)]
mod sim;
mod template;
#[cfg(test)]
mod tests;
pub mod ttl;

pub(crate) use conditions::finished;
pub(crate) use controller::start;
pub use plan::{Action, Reconciler, View};
