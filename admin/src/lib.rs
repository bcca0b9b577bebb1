//! The administrator's commands of `rkube`: tokens, members, recovery, snapshots, backups, key rotation,
//! images and kubeconfigs. Each module has the `run` function of its command.

pub mod args;
pub mod backup;
pub mod client;
pub mod config_file;
pub mod data_dir;
pub mod election;
pub mod image;
pub mod kubeconfig;
pub mod member;
pub mod peer_config;
mod recover;
mod revoke;
pub mod rotate;
pub mod snapshot;
pub mod token;
