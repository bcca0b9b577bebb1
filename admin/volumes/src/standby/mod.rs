//! The control plane's part of volumes with a standby copy. kubelet/README.md describes the design.

pub mod controller;
mod decide;
pub mod diverged;
pub mod observe;
pub mod promote;
#[cfg(test)]
mod sim;
mod status;
