//! The command line of backups.

use super::{AdminArgs, DataDir};
use clap::{Args, Subcommand};
use std::num::NonZeroUsize;
use std::path::PathBuf;

/// The backups that a server makes by itself.
#[derive(Clone, Debug, Args)]
pub struct BackupSchedule {
    /// Where this member keeps backups: a folder, or https://HOST/BUCKET/FOLDER of an S3 store, with
    /// AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_REGION in the environment
    #[arg(
        long,
        env = "RKUBE_BACKUP_TO",
        value_name = "PLACE",
        value_hint = clap::ValueHint::AnyPath,
        requires = "backup_passphrase_file"
    )]
    pub backup_to: Option<String>,
    /// The file whose first line encrypts them; keep a copy elsewhere
    #[arg(long, env = "RKUBE_BACKUP_PASSPHRASE_FILE", value_name = "FILE", requires = "backup_to")]
    pub backup_passphrase_file: Option<PathBuf>,
    /// When, as for a CronJob and in UTC; one that was missed is made up for
    #[arg(
        long,
        env = "RKUBE_BACKUP_SCHEDULE",
        value_name = "CRON",
        default_value = "0 */12 * * *"
    )]
    pub backup_schedule: String,
    /// How many of them stay
    #[arg(long, env = "RKUBE_BACKUP_KEEP", value_name = "N", default_value = "14")]
    pub backup_keep: NonZeroUsize,
}

/// `rkube backup`
#[derive(Debug, Subcommand)]
pub enum BackupCommand {
    /// Make one now, on a member's machine, and print where it is
    Create {
        #[command(flatten)]
        admin: AdminArgs,
        /// The file whose first line encrypts it
        #[arg(long, env = "RKUBE_BACKUP_PASSPHRASE_FILE", value_name = "FILE")]
        passphrase_file: PathBuf,
        /// A folder, or https://HOST/BUCKET/FOLDER
        place: String,
    },
    /// Print those of a place, the newest last
    List {
        /// A folder, or https://HOST/BUCKET/FOLDER
        place: String,
    },
    /// Make a cluster of one member from one; its nodes and kubeconfigs stay good
    Restore {
        #[command(flatten)]
        data: DataDir,
        /// The file whose first line it was encrypted with
        #[arg(long, env = "RKUBE_BACKUP_PASSPHRASE_FILE", value_name = "FILE")]
        passphrase_file: PathBuf,
        /// The key with which the store's files are to be encrypted; a new one in the data directory by default
        #[arg(long, env = "RKUBE_ENCRYPTION_KEY_FILE", value_name = "FILE")]
        encryption_key_file: Option<PathBuf>,
        /// A line of `rkube backup list`
        backup: String,
    },
}
