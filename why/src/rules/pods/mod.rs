//! The rules for a pod and its containers, and the evidence that they share: the pod under examination, its logs and
//! its sockets.

pub mod access;
pub mod case;
pub mod container;
pub mod crash;
pub mod hosts;
pub mod image;
mod limits;
pub mod logs;
pub mod pod;
pub mod probe;
pub mod references;
pub(super) mod resize;
pub mod sockets;
