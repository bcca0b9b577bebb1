//! The members of the control plane: joining, removal, key rotation, snapshots and the set-up of the store.

pub(crate) mod members;
pub(crate) mod node_claims;
pub mod requests;
pub mod restoration;
pub mod rotation;
pub(crate) mod snapshot;
pub mod snapshot_file;
pub mod store_setup;
