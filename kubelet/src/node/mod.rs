//! The Node object: registration, the heartbeat Lease and status updates.

pub mod images;
pub mod lease;
pub mod machine;
mod prerequisites;
pub mod register;
pub mod status;
