//! The arguments of `rkube snapshot`.

use super::{AdminArgs, DataDir};
use clap::{Args, Subcommand};
use std::path::PathBuf;

/// `rkube snapshot`
#[derive(Debug, Subcommand)]
pub enum SnapshotCommand {
    /// Save the state of a running cluster; the file is not encrypted and contains Secrets, but not
    /// the cluster's keys
    Save(SnapshotSaveArgs),
    /// Restore a snapshot as a new single-member cluster
    Restore(SnapshotRestoreArgs),
    /// Verify a snapshot and summarize its contents
    Status(SnapshotStatusArgs),
}

/// `rkube snapshot save`
#[derive(Clone, Debug, Args)]
pub struct SnapshotSaveArgs {
    #[command(flatten)]
    pub admin: AdminArgs,
    /// Snapshot file to write
    pub file: PathBuf,
}

/// `rkube snapshot restore`
#[derive(Clone, Debug, Args)]
pub struct SnapshotRestoreArgs {
    #[command(flatten)]
    pub data: DataDir,
    /// Key file that encrypts the store's log and snapshots; defaults to a key in the data
    /// directory
    #[arg(long, env = "RKUBE_ENCRYPTION_KEY_FILE", value_name = "FILE")]
    pub encryption_key_file: Option<PathBuf>,
    /// Snapshot file from `rkube snapshot save`
    pub file: PathBuf,
}

/// `rkube snapshot status`
#[derive(Clone, Debug, Args)]
pub struct SnapshotStatusArgs {
    /// Snapshot file from `rkube snapshot save`
    pub file: PathBuf,
}
