//! What concerns all pods of the node: the manager of their workers, the objects that they refer to, their allocations
//! and addresses, and the limit of concurrent starts. [`crate::pod`] handles a single pod.

pub mod addresses;
pub mod allocations;
pub mod known;
pub mod manager;
pub mod objects;
pub mod owners;
pub mod starts;
