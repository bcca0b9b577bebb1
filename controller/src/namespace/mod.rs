//! The namespace controller: deletes everything in a terminating namespace, pods first, and then removes the
//! namespace's finalizer.

mod controller;
mod plan;

pub(crate) use controller::start;
pub use plan::{Action, Content, Reconciler, View};
