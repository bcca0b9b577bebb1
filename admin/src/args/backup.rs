//! The arguments of `rkube backup`, and the backup flags of `rkube server`.

use super::{AdminArgs, DataDir};
use clap::{Args, Subcommand};
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};

/// The flags for scheduled backups.
#[derive(Clone, Debug, Args)]
pub struct BackupSchedule {
    /// Location of this member's scheduled backups: a directory, or https://HOST/BUCKET/PREFIX for
    /// S3-compatible storage, which needs AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_REGION
    /// in the environment
    #[arg(
        long,
        env = "RKUBE_BACKUP_TO",
        value_name = "LOCATION",
        value_hint = clap::ValueHint::AnyPath,
        requires = "backup_passphrase_file"
    )]
    #[arg(help_heading = "Backups")]
    pub backup_to: Option<String>,
    /// File whose first line is the passphrase that encrypts backups; keep a copy on another
    /// machine
    #[arg(long, env = "RKUBE_BACKUP_PASSPHRASE_FILE", value_name = "FILE", requires = "backup_to")]
    #[arg(help_heading = "Backups")]
    pub backup_passphrase_file: Option<PathBuf>,
    /// Backup schedule in CronJob syntax, in UTC; a missed backup is created late instead of being
    /// skipped
    #[arg(
        long,
        env = "RKUBE_BACKUP_SCHEDULE",
        value_name = "CRON",
        default_value = "0 */12 * * *"
    )]
    #[arg(help_heading = "Backups")]
    pub backup_schedule: String,
    /// Number of scheduled backups to keep
    #[arg(long, env = "RKUBE_BACKUP_KEEP", value_name = "N", default_value = "14")]
    #[arg(help_heading = "Backups")]
    pub backup_keep: NonZeroUsize,
    /// Back up the data of built-in volumes, or with =false not; every node needs restic and access to the location. By
    /// default, a new configuration includes them once all nodes have shown that
    #[arg(long, env = "RKUBE_BACKUP_VOLUMES", requires = "backup_to", value_name = "BOOL")]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[arg(help_heading = "Backups")]
    pub backup_volumes: Option<bool>,
    /// Period in which all data of each volume's backups is downloaded and checked, in ten parts; 0
    /// disables that
    #[arg(
        long,
        env = "RKUBE_BACKUP_VERIFY_INTERVAL",
        value_name = "DURATION",
        default_value = "30d"
    )]
    #[arg(value_parser = parse_verify_interval, help_heading = "Backups")]
    pub backup_verify_interval: std::time::Duration,
}

fn parse_verify_interval(text: &str) -> anyhow::Result<std::time::Duration> {
    const RANGE_SECONDS: std::ops::RangeInclusive<u64> = 10..=3650 * 86_400;
    let is_valid = |interval: &std::time::Duration| {
        interval.is_zero() || RANGE_SECONDS.contains(&interval.as_secs())
    };
    let interval = rkube_api::duration::parse_with_days(text).filter(is_valid);
    interval
        .ok_or_else(|| anyhow::anyhow!("expected a duration from 10s to 3650d, such as 30d, or 0"))
}

impl BackupSchedule {
    /// `None` without scheduled backups. Each of the two flags requires the other.
    pub fn location_and_passphrase_file(&self) -> Option<(&str, &Path)> {
        let location = self.backup_to.as_deref()?;
        let file = self.backup_passphrase_file.as_deref()?;
        Some((location, file))
    }

    /// The flags that pass these settings to a server.
    pub fn flags(&self) -> Vec<String> {
        let Some((location, file)) = self.location_and_passphrase_file() else {
            return Vec::new();
        };
        let mut flags = vec![
            format!("--backup-to={location}"),
            format!("--backup-passphrase-file={}", file.display()),
            format!("--backup-schedule={}", self.backup_schedule),
            format!("--backup-keep={}", self.backup_keep),
            format!("--backup-verify-interval={}s", self.backup_verify_interval.as_secs()),
        ];
        flags.extend(self.backup_volumes.map(|value| format!("--backup-volumes={value}")));
        flags
    }
}

/// `rkube backup`
#[derive(Debug, Subcommand)]
pub enum BackupCommand {
    /// Create a backup now and print its location; run this on a member's machine
    Create {
        #[command(flatten)]
        admin: AdminArgs,
        /// File whose first line is the passphrase that encrypts the backup
        #[arg(long, env = "RKUBE_BACKUP_PASSPHRASE_FILE", value_name = "FILE")]
        passphrase_file: PathBuf,
        /// Backup location: a directory, or https://HOST/BUCKET/PREFIX for S3-compatible storage
        #[arg(value_name = "LOCATION")]
        place: String,
    },
    /// List the backups in a location with their clusters, newest last
    List(BackupListArgs),
    /// Verify a backup's objects, and print its time, cluster, nodes, CA and settings as JSON
    Describe(BackupFile),
    /// Restore a backup as a single-member cluster; node credentials and kubeconfigs remain valid
    Restore(BackupRestoreArgs),
    /// Load the built and loaded images that the nodes of a restored cluster lack
    RestoreImages {
        #[command(flatten)]
        admin: AdminArgs,
        /// File whose first line is the passphrase of the backups
        #[arg(long, env = "RKUBE_BACKUP_PASSPHRASE_FILE", value_name = "FILE")]
        passphrase_file: PathBuf,
        /// Backup location: a directory, or https://HOST/BUCKET/PREFIX for S3-compatible storage
        #[arg(value_name = "LOCATION")]
        place: String,
        /// Print the result for each image as JSON, and succeed even if some have failed
        #[arg(long, hide = true)]
        json: bool,
    },
    /// Print the password of a claim's restic repository
    VolumePassword {
        /// File whose first line is the passphrase of the backups
        #[arg(long, env = "RKUBE_BACKUP_PASSPHRASE_FILE", value_name = "FILE")]
        passphrase_file: PathBuf,
        /// Location of the repository, or its last part, which is the claim's UID
        repository: String,
    },
    /// Test whether this machine's restic can use a location
    #[command(hide = true)]
    CheckRestic {
        /// Backup location: a directory, or https://HOST/BUCKET/PREFIX for S3-compatible storage
        #[arg(value_name = "LOCATION")]
        place: String,
    },
}

/// `rkube backup list`
#[derive(Debug, Args)]
pub struct BackupListArgs {
    /// Backup location: a directory, or https://HOST/BUCKET/PREFIX for S3-compatible storage
    #[arg(value_name = "LOCATION")]
    pub place: String,
    /// Cluster whose backups are listed, as their names have it
    #[arg(long, value_name = "ID")]
    pub cluster: Option<String>,
    /// File with the passphrase, to find the cluster of backups whose names have none
    #[arg(long, env = "RKUBE_BACKUP_PASSPHRASE_FILE", value_name = "FILE")]
    pub passphrase_file: Option<PathBuf>,
    /// Print the list as JSON
    #[arg(long, hide = true)]
    pub json: bool,
}

/// A backup and its passphrase.
#[derive(Debug, Args)]
pub struct BackupFile {
    /// File whose first line is the passphrase of the backup
    #[arg(long, env = "RKUBE_BACKUP_PASSPHRASE_FILE", value_name = "FILE")]
    pub passphrase_file: PathBuf,
    /// Path or URL of the backup, as printed by `rkube backup list`
    pub backup: String,
}

/// `rkube backup restore`
#[derive(Debug, Args)]
pub struct BackupRestoreArgs {
    #[command(flatten)]
    pub data: DataDir,
    #[command(flatten)]
    pub file: BackupFile,
    /// Key file that encrypts the restored log and snapshots; defaults to a new key in the data
    /// directory
    #[arg(long, env = "RKUBE_ENCRYPTION_KEY_FILE", value_name = "FILE")]
    pub encryption_key_file: Option<PathBuf>,
    /// Cluster that the backup must belong to; required for the last backup in a location with several clusters
    #[arg(long, value_name = "ID")]
    pub cluster: Option<String>,
    /// Accept a backup that is dated in the future
    #[arg(long)]
    pub allow_future_date: bool,
    /// Restore a copy that can run beside the original: its pods reach nothing outside the cluster, its CronJobs are
    /// suspended, and it lacks the original's nodes, backups, notifications, ACME settings, virtual IPs and network storage
    #[arg(long)]
    pub rehearse: bool,
    /// Let the pods of a rehearsal connect to addresses outside the cluster
    #[arg(long, requires = "rehearse")]
    pub allow_egress: bool,
    /// Let the CronJobs of a rehearsal run at their next times
    #[arg(long, requires = "rehearse")]
    pub allow_schedules: bool,
    /// Nodes that replace all former ones, and get no new pods until their taint rkube.dev/restoring is removed
    #[arg(long, hide = true, value_delimiter = ',', value_name = "NAMES")]
    pub machines: Option<Vec<String>>,
    /// Print only what was left out or held, as JSON
    #[arg(long, hide = true)]
    pub json: bool,
}
