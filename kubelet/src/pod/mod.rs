//! Pod management: each pod's known state ([`state`]), the next actions ([`plan`]), the status to report ([`status`]),
//! and the tasks that execute the actions ([`worker`]).

pub mod evicted;
pub mod execution;
pub mod plan;
pub mod prober;
pub mod probes;
pub mod rules;
pub mod spec;
pub mod state;
pub mod status;
pub mod volumes;
pub mod worker;

mod patch;
#[cfg(test)]
mod simulation;

pub(crate) use execution::cleanup::clean;
