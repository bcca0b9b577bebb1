//! The scheduler: a cycle over a snapshot, which asks plugins.
//!
//! [`Planner::cycle`] decides and does no I/O: it takes a batch of pods off the [`queue`], looks at the
//! nodes of a [`snapshot`], and says for each pod where it goes or why it goes nowhere. A pod that
//! was given a node is assumed to be there at once, so the next pod sees its node fuller. The shell
//! ([`run`]) feeds the snapshot from watches and carries the decisions out, many bindings at once;
//! a binding that is refused takes back that one assumption and nothing else, and one whose answer was
//! lost is sent again until it is known what came of it.
//!
//! A [`profile`] says for the pods of one `schedulerName` which plugins count and how much; profiles come
//! from a `KubeSchedulerConfiguration` ([`configuration`]).
//!
//! A [`plugin`] is one type: it says whether a pod fits a node and why not, and how good the node is.
//! Pods of higher priority go first; one that fits nowhere may take the place of others ([`preemption`]).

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
