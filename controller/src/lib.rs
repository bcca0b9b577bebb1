//! The built-in controllers, one module each.
//!
//! A module's reconciler is a pure function of a view of the caches and the time; its controller builds the view and
//! executes the actions. Controllers patch the fields they own and never write back a whole object. They do not depend
//! on rkube's API server: any Kubernetes API server will do.

mod acme;
pub mod aggregation;
mod attach;
pub mod autoscaler;
pub mod balancer;
pub mod certificates;
mod claim;
mod common;
mod config;
mod context;
pub mod cronjob;
pub mod daemonset;
pub mod deployment;
pub mod disruption;
pub mod endpoints;
pub mod endpointslice;
pub mod garbage;
pub mod gateway;
mod history;
pub mod ingress;
pub mod job;
pub mod mirroring;
#[cfg(test)]
mod model;
pub mod namespace;
pub mod node;
pub mod podgc;
mod pods;
pub mod policy;
pub mod protection;
pub mod quota;
pub mod replicaset;
mod resourceclaim;
mod resources;
pub mod rootca;
mod run;
mod service_cidr;
pub mod serviceaccount;
pub mod shared_images;
pub mod statefulset;
mod temporary;
#[cfg(test)]
mod testing;
mod timers;
pub mod tokens;
pub mod volume;

pub use config::ControllersConfig;
pub use resources::Resource;
pub use run::{Parts, SERVICE_LB, run};
pub use timers::{Timer, Timers, Wait};
