//! The operations on volumes, with a real API server and fake nodes.

mod activity;
mod coverage;
mod deletion;
mod disk;
mod faults;
mod missing_nodes;
mod nodes;
mod placement;
mod publication;
mod random;
mod replication;
#[path = "../../../../kubelet/src/storage/transfers/retention.rs"]
mod retention;
mod sets;
mod site;
mod verification;
