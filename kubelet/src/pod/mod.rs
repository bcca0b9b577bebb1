//! Pod management: each pod's known state ([`state`]), the next actions ([`plan`]), the status to report ([`status`]),
//! and the tasks that execute the actions ([`worker`]).

pub mod admission;
pub mod backoff;
pub(crate) mod build_sandbox;
pub mod containers;
pub mod demands;
pub mod env;
pub mod evicted;
pub mod labels;
pub(crate) mod layer;
pub mod lifecycle;
pub mod plan;
pub mod prober;
pub mod probes;
pub mod resize;
pub mod resources;
pub mod restarts;
pub mod sandbox;
pub mod security;
pub mod start;
pub mod state;
pub mod status;
mod stray_task;
pub mod volumes;
pub mod worker;

pub(crate) mod accounts;
mod actions;
mod cleanup;
mod env_file;
mod kept;
mod markers;
pub(crate) mod mounted;
mod network;
mod options;
mod patch;
mod predecessors;
pub(crate) mod runtime_queries;
#[cfg(test)]
mod simulation;
mod users;
mod views;

pub(crate) use cleanup::clean;
