//! The rules for claims, their backups and their standby copies.

pub mod backup;
pub mod claim;
pub mod standby;
pub mod unprotected;
