//! Container logs on the node's disk: their files and rotation, their last lines, the links in `/var/log`, and the logs
//! of deleted pods.

pub(crate) mod deleted_logs;
pub(crate) mod log_files;
pub(crate) mod rotation;
pub(crate) mod tails;
pub mod var_log;
