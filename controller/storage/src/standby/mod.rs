//! The control plane's part of volumes with a standby copy. [`rkube_standby`] has the rules, and kubelet/README.md
//! describes the design.

mod choice;
pub mod diverged;
pub mod group;
pub mod opening;
pub mod poll;
pub mod promote;
pub mod status;
