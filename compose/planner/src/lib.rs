//! Turns a Compose project into Kubernetes objects, without I/O of its own.
//!
//! [`check`] compares a loaded project with the table of keys (`keys.tbl`) and returns its typed [`Model`]. The client
//! then gathers the [`Inputs`] that the model calls for, and [`plan`] returns the objects to apply. Commands that work
//! without the project's files read the labels and the [`WorkloadRecord`](labels::WorkloadRecord) of those objects.

mod check;
mod constraints;
mod container;
mod engine_socket;
mod files;
mod health;
mod hooks;
mod inputs;
mod keys;
pub mod labels;
pub mod model;
mod mounts;
pub mod names;
mod network;
pub mod network_options;
mod node_paths;
mod object;
mod one_off;
mod order;
mod placement;
mod plan;
mod planner;
mod pod;
mod ports;
mod report;
mod resources;
mod routes;
mod schedule;
mod security;
mod size;
mod storage;
mod tmpfs;
mod update;
mod validate;
mod workload;

#[cfg(test)]
mod tests;

pub use check::{Checked, check, check_services};
pub use container::signal_number;
pub use inputs::{Binds, FileAccess, Image, Inputs};
pub use labels::PublishedPort;
pub use model::Model;
pub use node_paths::{NodePaths, PathGroup, paths_overlap};
pub use one_off::{OneOff, OneOffPlan, plan_one_off, tolerate_full_disk};
pub use order::dependency_order;
pub use placement::NODE_LABEL;
pub use plan::{External, Plan, ServicePlan, Upload, Workload, WorkloadKind, plan};
pub use report::{Diagnostic, Rejections};
pub use routes::{PROXY_LABELS, has_exact_path};
pub use storage::external_claim;
