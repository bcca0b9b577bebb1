//! Executes the actions of a pod's plan on the runtime and the node: starts and their steps, hooks, writable layers,
//! queries and cleanup.

pub(super) mod actions;
pub(crate) mod build_sandbox;
mod cgroup;
pub(super) mod cleanup;
pub(crate) mod layer;
pub mod lifecycle;
pub(super) mod markers;
pub(super) mod network;
pub(super) mod options;
pub(super) mod predecessors;
mod runtime_queries;
mod sandbox;
mod start;
mod stop;
pub(super) mod stray_task;
pub(super) mod users;
pub(super) mod views;
mod visit;
