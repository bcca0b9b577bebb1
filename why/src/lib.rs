//! Finds the cause of a fault in a cluster, and its remedy.
//!
//! A rule is a pure function from a [`Cluster`] and an object to a [`Diagnosis`]. When a rule reads something that has
//! not been fetched, the cluster records the request. The [`engine`] fetches all recorded requests concurrently from a
//! [`Source`] and evaluates the rule again, so a run fetches only what its rules read, and each path once.

mod cache;
mod changes;
pub mod cluster;
mod collection;
pub mod engine;
#[cfg(test)]
mod fake;
pub mod finding;
pub mod nearest;
pub mod object;
pub mod quotation;
pub mod remedy;
pub mod render;
pub mod report;
pub mod rescue;
mod rules;
pub mod source;
mod survey;

pub use cluster::{Cluster, Options, Read};
pub use engine::explain;
pub use finding::{Diagnosis, Finding, Severity};
pub use object::ObjectRef;
pub use remedy::Remedy;
pub use report::Report;
pub use source::Source;
pub use survey::survey;
