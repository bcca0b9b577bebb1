//! Keeps the copies of volumes on a second node current. kubelet/README.md describes the design.

pub mod fence;
pub mod peer;
pub mod receive;
pub mod roles;
pub mod send;
pub mod state;
pub mod upkeep;
