//! The arguments of the administration commands, and arguments that several commands share.

mod backup;
mod history;
mod image;
mod member;
mod network;
mod rotate;
mod snapshot;
mod token;

pub use backup::{BackupCommand, BackupFile, BackupListArgs, BackupRestoreArgs, BackupSchedule};
pub use history::HistoryLimits;
pub use image::ImageCommand;
pub use member::{MemberCommand, MemberRecoverArgs, Removal};
pub use network::ClusterNetwork;
pub use rotate::{KeysArgs, RotateCommand};
pub use snapshot::{SnapshotCommand, SnapshotRestoreArgs, SnapshotSaveArgs};
pub use token::{TokenCommand, TokenCreateArgs, TokenDeleteArgs, TokenRole};

use clap::Args;
use nix::unistd::{AccessFlags, access, geteuid};
use std::path::{Path, PathBuf};

/// The default data directory.
pub const DATA_DIR: &str = rkube_process::data_dir::SYSTEM;

/// The directory that replaces [`DATA_DIR`] for a user other than root, unless that user has been given access to it.
pub fn user_data_dir() -> Option<PathBuf> {
    let system = Path::new(DATA_DIR);
    let has_access = geteuid().is_root()
        || access(system, AccessFlags::W_OK).is_ok()
        || access(&system.join("admin.kubeconfig"), AccessFlags::R_OK).is_ok();
    if has_access {
        return None;
    }
    rkube_process::data_dir::of_user()
}

/// The `--data-dir` flag.
#[derive(Clone, Debug, Args)]
pub struct DataDir {
    /// Directory in which rkube stores all its data
    #[arg(long, env = "RKUBE_DATA_DIR", default_value = DATA_DIR, value_name = "DIR")]
    pub data_dir: PathBuf,
}

/// The `--scheduler-config` flag.
#[derive(Clone, Debug, Args)]
pub struct SchedulerFile {
    /// KubeSchedulerConfiguration file with scheduler profiles, plugins and weights, in
    /// kube-scheduler's format; must be the same on all members
    #[arg(long, env = "RKUBE_SCHEDULER_CONFIG", value_name = "FILE")]
    pub scheduler_config: Option<PathBuf>,
}

/// The flags with which an administration command connects to the API server.
#[derive(Clone, Debug, Args)]
pub struct AdminArgs {
    #[command(flatten)]
    pub data: DataDir,
    /// Kubeconfig file with the credentials to use; defaults to admin.kubeconfig in the data
    /// directory
    #[arg(long, value_name = "FILE")]
    pub kubeconfig: Option<PathBuf>,
    /// URL of the member to connect to, such as https://HOST:6443; defaults to the server in the
    /// kubeconfig
    #[arg(long, value_name = "URL")]
    pub server: Option<String>,
}

/// `rkube kubeconfig`
#[derive(Clone, Debug, Args)]
pub struct KubeconfigArgs {
    #[command(flatten)]
    pub data: DataDir,
    /// URL at which the other machine reaches the API server, such as https://HOST:6443; defaults
    /// to this machine's address
    #[arg(long, value_name = "URL")]
    pub server: Option<String>,
    /// Output file, created readable only by its owner; defaults to standard output
    pub file: Option<PathBuf>,
}
