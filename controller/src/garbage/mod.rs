//! The garbage collector: deletes objects whose owners are gone.
//!
//! An object is checked when it appears, when its owners or finalizers change, and when one of its owners is deleted.
//! Owners are looked up in the caches by uid; a missing owner is confirmed with a live read before any dependent is
//! deleted.

mod controller;
mod graph;
mod plan;

pub(crate) use controller::start;
pub use plan::{Action, Dependent, Owner, OwnerState, Policy, Reconciler, View, collect};
