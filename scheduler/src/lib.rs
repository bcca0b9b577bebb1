//! The scheduler: runs filter and score plugins over a snapshot of the cluster.
//!
//! [`Planner::cycle`] decides without I/O: it takes a batch of pods from the [`queue`], checks the nodes of a
//! [`snapshot`], and returns for each pod a node or why it is unschedulable. A pod that gets a node is assumed there
//! immediately, so the next pod sees the node fuller. [`run`] feeds the snapshot from watches and executes the
//! decisions, with many bindings in flight. A rejected binding undoes only its own assumption, and one whose response
//! was lost is resent until its outcome is known.
//!
//! A [`profile`] sets the plugins and weights for the pods of one `schedulerName`; profiles come from a
//! `KubeSchedulerConfiguration` ([`configuration`]).
//!
//! A [`plugin`] is one type that filters a node, with a reason, and scores it. Pods of higher priority go first; one
//! that fits nowhere may evict others ([`preemption`]).

mod binding;
pub mod budget;
mod carried;
mod census;
pub mod configuration;
pub mod devices;
mod domains;
pub mod images;
#[cfg(test)]
mod kept_tests;
pub mod metrics;
mod misfits;
pub mod node;
pub mod plan;
pub mod plugin;
pub mod pod;
pub mod preemption;
pub mod profile;
pub mod queue;
pub mod reason;
pub mod refusal;
mod replicas;
mod resize;
pub mod resources;
pub mod scoring;
mod shell;
pub mod snapshot;
pub mod topology;
pub mod volumes;

pub use configuration::Configuration;
pub use metrics::Metrics;
pub use plan::{Decision, Planner, Tuning};
pub use plugin::Reason;
pub use pod::PodInfo;
pub use profile::{DEFAULT_SCHEDULER, Profile};
pub use refusal::Refusal;
pub use shell::{Scheduler, SchedulerConfig, run};
pub use snapshot::Snapshot;
