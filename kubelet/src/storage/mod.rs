//! The node's persistent data: local and CSI volumes, their backups, moves and standby copies, and the files that
//! Compose uploads. [`crate::pod::volumes`] mounts the volumes of a pod.

pub(crate) mod archive;
pub(crate) mod csi;
pub(crate) mod file_sync;
pub(crate) mod health;
pub mod local;
pub(crate) mod pause;
pub(crate) mod standby;
pub(crate) mod transfers;
pub(crate) mod tree;
