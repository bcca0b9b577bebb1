//! The namespace controller: deletes everything in a terminating namespace, pods first, and then removes the
//! namespace's finalizer.

mod plan;
mod shell;

pub use plan::{Action, Content, Rule, View};
pub(crate) use shell::start;
