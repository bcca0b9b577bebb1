//! The Node object: registration, the heartbeat Lease and status updates.

pub mod images;
pub mod lease;
pub mod machine;
pub(crate) mod memory;
pub mod register;
pub mod reservation;
pub mod status;
