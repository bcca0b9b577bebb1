//! Tests in which containers, agents, nodes or the control plane fail.

pub mod failover;
pub mod failures;
pub mod lost_nodes;
pub mod tenant;
