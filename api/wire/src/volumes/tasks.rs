//! The tasks that a member sends to a node, one at a time, over an upgraded `GET /transfers`.
//!
//! A failed task closes the connection. The node then discards every replacement that was not activated.
//!
//! An agent rejects tasks and fields of tasks that it does not know, so members send new ones only where they are needed.

use super::standby::Assignment;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

pub const PATH: &str = "/transfers";
/// A volume that is created with less than this size gets small blocks, and keeps them when it is expanded. Its files may
/// then not fit into a new volume of its size.
pub const SMALL_BLOCKS_BELOW_BYTES: u64 = 512 << 20;

/// `volume` is the name of a PersistentVolume. The result is empty unless stated otherwise.
#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub enum Task {
    /// Results in whether the node has the volume.
    Find {
        volume: String,
    },
    /// Results in the bytes that the files occupy, if the volume is readable.
    Measure {
        volume: String,
    },
    /// Results in an [`Inspection`], or in none if the data is missing or cannot be opened.
    Inspect {
        volume: String,
    },
    /// Results in the times at which data of each volume was replaced or retired, the newest last.
    ListPrevious {
        volumes: Vec<String>,
    },
    /// Results in the [`super::deleted::DeletedData`] of all namespaces.
    ListDeleted {},
    /// Erases all deleted and previous data that has the names of these volumes.
    Purge {
        volumes: Vec<String>,
    },
    /// Results in [`Snapshot`]s, the newest last.
    Snapshots(Repository),
    /// Copies volumes of one namespace at one moment. Results in a [`BackupReport`] for each.
    Backup {
        targets: Vec<Target>,
        scheduled: bool,
        keep: usize,
    },
    /// Restores a snapshot into scratch space, and compares it with its list of files. Results in a [`Verdict`].
    Verify {
        repository: Repository,
        id: String,
    },
    /// Reads one part of a repository's data, counting from 1. Results in a [`Verdict`].
    ReadData {
        repository: Repository,
        part: u32,
        parts: u32,
    },
    /// Sends a tar archive.
    Export(Subject),
    /// Sends what has changed since the connection's previous `Send`. If `last`, no pod may use the volume.
    Send {
        volume: String,
        last: bool,
    },
    /// Creates an empty replacement, which is unlimited without `bytes`.
    Prepare {
        volume: String,
        bytes: Option<u64>,
        /// Whether it gets small blocks although it has at least [`SMALL_BLOCKS_BELOW_BYTES`].
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        small_blocks: bool,
    },
    /// Creates an empty replacement for a volume that has a standby copy.
    PrepareReplicated {
        volume: String,
        bytes: u64,
    },
    /// Takes the data that was replaced or retired at this time, or else the newest, as the replacement.
    Recall {
        volume: String,
        bytes: Option<u64>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        time: Option<Timestamp>,
    },
    /// Takes the data that the volume `deleted` had at its deletion at this time as the replacement.
    RecallDeleted {
        volume: String,
        bytes: Option<u64>,
        deleted: String,
        time: Timestamp,
    },
    /// Applies the data of a `Send` to the replacement.
    Receive {
        volume: String,
    },
    /// Extracts a tar archive into the replacement.
    Import {
        volume: String,
    },
    /// Restores a snapshot into the replacement.
    Restore {
        volume: String,
        repository: Repository,
        id: String,
    },
    /// Gives the replacement the volume's name. Results in [`Activated`].
    Activate {
        volume: String,
    },
    /// Activates all or none, even if the node fails. Results in an [`Activated`] for each.
    ActivateAll {
        volumes: Vec<String>,
    },
    /// Deletes the node's copy of a volume after a day.
    Retire {
        volume: String,
    },
    /// Sets the node's roles. Results in a [`super::standby::Report`] for each.
    Assign(Vec<Assignment>),
    /// Seals a standby copy if its primary has been silent for that long. Results in its report.
    Seal {
        volume: String,
        epoch: u64,
        min_silence: Duration,
    },
    /// Updates the standby copies now. If `last`, no pod may use the volumes.
    Replicate {
        volumes: Vec<String>,
        last: bool,
    },
    /// Sends a tar archive of the data that was set aside at this time.
    ExportDiverged {
        volume: String,
        time: Timestamp,
    },
    DiscardDiverged {
        volume: String,
    },
}

/// A volume that is copied while pods may use it.
#[derive(Deserialize, Serialize)]
pub struct Subject {
    pub volume: String,
    pub namespace: String,
    pub claim: String,
    /// Whether it is read without staging and without a pause.
    pub live: bool,
}

#[derive(Deserialize, Serialize)]
pub struct Target {
    pub subject: Subject,
    pub command: Option<String>,
    pub repository: Repository,
    pub last: Option<Saved>,
    /// Further tags for the snapshot.
    #[serde(default)]
    pub tags: Vec<String>,
    /// The member's time. Snapshots follow that clock, so that a node's clock cannot change their order.
    #[serde(default)]
    pub requested_at: Option<Timestamp>,
}

/// Access to the restic repository of one claim.
#[derive(Clone, Deserialize, Serialize)]
pub struct Repository {
    /// restic's variables for the location, the password and the bucket's credentials.
    pub environment: BTreeMap<String, String>,
    /// For a directory: a file that exists only if the node has the same directory as the member.
    pub marker: Option<String>,
    /// The host name in this cluster's snapshots and locks. A restored cluster shares the repository under another name.
    #[serde(default = "Repository::first_host")]
    pub host: String,
}

impl Repository {
    /// The host name of a cluster that was never restored. Earlier versions use it in every cluster.
    pub fn first_host() -> String {
        "rkube-agent".into()
    }
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Snapshot {
    pub id: String,
    pub time: Timestamp,
    #[serde(default)]
    pub tags: Vec<String>,
    /// The writer's [`Repository::host`]. Earlier agents do not report it.
    #[serde(default)]
    pub hostname: Option<String>,
}

impl Snapshot {
    pub const SCHEDULED: &str = "scheduled";
    /// The tag of a snapshot that lacks unreadable files, and of the others that were taken with it.
    pub const INCOMPLETE: &str = "incomplete";
    /// The key of the tags that name the other claims of its set.
    pub const WITH: &str = "with";
    /// The tag of a volume with small blocks.
    pub const SMALL_BLOCKS: &str = "small-blocks";

    pub fn tag(key: &str, value: &str) -> String {
        format!("{key}={value}")
    }

    /// The start of the ID, as users see it.
    pub fn short_id(&self) -> String {
        self.id.chars().take(8).collect()
    }

    pub fn values<'a>(&'a self, key: &'a str) -> impl Iterator<Item = &'a str> {
        self.tags.iter().filter_map(move |tag| tag.strip_prefix(key)?.strip_prefix('='))
    }

    pub fn has_tag(&self, tag: &str) -> bool {
        self.tags.iter().any(|other| other == tag)
    }

    pub fn is_scheduled(&self) -> bool {
        self.has_tag(Self::SCHEDULED)
    }

    pub fn is_complete(&self) -> bool {
        !self.has_tag(Self::INCOMPLETE)
    }

    pub fn is_by(&self, host: &str) -> bool {
        self.hostname.as_deref() == Some(host)
    }
}

/// A completed backup.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct Saved {
    /// The start of the snapshot's ID.
    pub id: String,
    /// When the volume had this content. The snapshot is older if the volume was unchanged.
    pub time: Timestamp,
    /// Identifies the state of the files, if they were at rest.
    pub fingerprint: Option<String>,
    /// What is wrong with the claim's backups, although this one is complete.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
}

/// A node's result for one volume of a backup.
#[derive(Debug, Deserialize, Serialize)]
pub struct BackupReport {
    #[serde(flatten)]
    pub saved: Saved,
    /// The snapshots that the repository had before. Earlier agents do not report them.
    #[serde(default)]
    pub earlier: Option<Vec<Snapshot>>,
}

/// The outcome of a check that could run. Each has a description.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Verdict {
    Passed(String),
    Failed(String),
}

#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Inspection {
    pub has_small_blocks: bool,
}

#[derive(Debug, Deserialize, Serialize)]
pub struct Activated {
    pub path: String,
    /// Whether the node had data of the volume before.
    pub replaced: bool,
}
