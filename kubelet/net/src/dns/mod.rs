//! Cluster DNS, answered by every node for its own pods: no system pods, and no hop to another node.
//!
//! [`names`] decides what a name leads to, [`answer`] what a question gets, with the help of [`others`] for
//! names that are none of the cluster's. [`message`] reads and writes, [`server`] has the sockets.

pub mod answer;
mod cache;
pub(crate) mod message;
mod names;
pub mod others;
pub mod server;
#[cfg(test)]
mod tests;

pub use answer::Resolver;
pub use others::Forwarding;
