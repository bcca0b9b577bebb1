//! The Endpoints controller: publishes the pods that a Service selects in the legacy Endpoints API.

mod plan;
mod shell;
mod subsets;

pub use plan::{Action, Rule, View};
pub(crate) use shell::start;
