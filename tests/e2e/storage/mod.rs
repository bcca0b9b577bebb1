//! Tests of volumes, their backups and their standby copies. Their shell steps are in `tests/e2e/steps`.

pub mod claims;
pub mod csi;
pub mod image_volumes;
pub mod random_volumes;
pub mod recoveries;
pub mod standby_volumes;
pub mod volume_backups;
