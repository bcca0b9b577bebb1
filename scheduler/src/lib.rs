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
#[cfg(test)]
mod cache_tests;
pub mod configuration;
mod count_cache;
pub mod devices;
mod domains;
mod existing_terms;
mod filter_cache;
pub mod fit_error;
pub mod images;
pub mod metrics;
pub mod node;
pub mod plan;
pub mod plugin;
pub mod pod;
pub mod preemption;
pub mod profile;
pub mod queue;
pub mod reason;
mod replicas;
mod resize;
pub mod resources;
mod runner;
pub mod scoring;
pub mod snapshot;
pub mod topology;
mod vacancies;
pub mod verdict;
pub mod volumes;

pub use configuration::Configuration;
pub use fit_error::FitError;
pub use metrics::Metrics;
pub use plan::{Decision, Planner, Tuning};
pub use plugin::Reason;
pub use pod::PodInfo;
pub use profile::{DEFAULT_SCHEDULER, Profile};
pub use runner::{Scheduler, SchedulerConfig, run};
pub use snapshot::Snapshot;
