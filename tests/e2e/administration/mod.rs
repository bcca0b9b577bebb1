//! Tests of an administrator's tasks: installation, rotation, changes to hosts, users, cleanup and the restore of a
//! cluster.

pub mod cleanup;
pub mod host_changes;
pub mod lost_quorum;
pub mod operations;
pub mod operators;
pub mod reboots;
pub mod site_restore;
