//! The command line of `rkube snapshot`.

use super::{AdminArgs, DataDir};
use clap::{Args, Subcommand};
use std::path::PathBuf;

/// `rkube snapshot`
#[derive(Debug, Subcommand)]
pub enum SnapshotCommand {
    /// Save the state of a running cluster; the file is not encrypted and holds Secrets, but no keys
    Save(SnapshotSaveArgs),
    /// Make a new cluster of one member from a file
    Restore(SnapshotRestoreArgs),
    /// Check a file and say what is in it
    Status(SnapshotStatusArgs),
}

/// `rkube snapshot save`
#[derive(Clone, Debug, Args)]
pub struct SnapshotSaveArgs {
    #[command(flatten)]
    pub admin: AdminArgs,
    /// The file to write
    pub file: PathBuf,
}

/// `rkube snapshot restore`
#[derive(Clone, Debug, Args)]
pub struct SnapshotRestoreArgs {
    #[command(flatten)]
    pub data: DataDir,
    /// The key with which the store's files are encrypted; one in the data directory by default
    #[arg(long, env = "RKUBE_ENCRYPTION_KEY_FILE", value_name = "FILE")]
    pub encryption_key_file: Option<PathBuf>,
    /// What `rkube snapshot save` wrote
    pub file: PathBuf,
}

/// `rkube snapshot status`
#[derive(Clone, Debug, Args)]
pub struct SnapshotStatusArgs {
    /// What `rkube snapshot save` wrote
    pub file: PathBuf,
}
