//! The arguments of the administrator's commands, and those that several commands of `rkube` share.

mod backup;
mod image;
mod member;
mod network;
mod rotate;
mod snapshot;
mod token;

pub use backup::{BackupCommand, BackupSchedule};
pub use image::ImageCommand;
pub use member::{MemberCommand, MemberRecoverArgs, Removal};
pub use network::ClusterNetwork;
pub use rotate::{KeysArgs, RotateCommand};
pub use snapshot::{SnapshotCommand, SnapshotRestoreArgs, SnapshotSaveArgs};
pub use token::{TokenCommand, TokenCreateArgs, TokenDeleteArgs, TokenRole};

use clap::Args;
use std::path::PathBuf;

/// Where all data is kept if nothing else is said.
pub const DATA_DIR: &str = "/var/lib/rkube";

/// Where the data is.
#[derive(Clone, Debug, Args)]
pub struct DataDir {
    /// Where all data is kept
    #[arg(long, env = "RKUBE_DATA_DIR", default_value = DATA_DIR, value_name = "DIR")]
    pub data_dir: PathBuf,
}

/// Where the scheduler's settings are.
#[derive(Clone, Debug, Args)]
pub struct SchedulerFile {
    /// The scheduler's profiles, plugins and weights: a KubeSchedulerConfiguration as kube-scheduler
    /// reads it; the same for all members
    #[arg(long, env = "RKUBE_SCHEDULER_CONFIG", value_name = "FILE")]
    pub scheduler_config: Option<PathBuf>,
}

/// Where an administrator finds the API.
#[derive(Clone, Debug, Args)]
pub struct AdminArgs {
    #[command(flatten)]
    pub data: DataDir,
    /// Whom to speak as; DATA_DIR/admin.kubeconfig by default
    #[arg(long, value_name = "FILE")]
    pub kubeconfig: Option<PathBuf>,
    /// The member to ask, as in https://HOST:6443, instead of the kubeconfig's
    #[arg(long, value_name = "URL")]
    pub server: Option<String>,
}

/// `rkube kubeconfig`
#[derive(Clone, Debug, Args)]
pub struct KubeconfigArgs {
    #[command(flatten)]
    pub data: DataDir,
    /// Where the API is found from there, as in https://HOST:6443; this machine's address by default
    #[arg(long, value_name = "URL")]
    pub server: Option<String>,
    /// The file to write, for its owner alone; without one it is printed
    pub file: Option<PathBuf>,
}
