//! Operations on the data of built-in volumes: what clients request, and what claims record.
//!
//! A client upgrades `POST /rkube/v1/volumes?request=JSON` to [`PROTOCOL`], and receives progress and then the result.
//! The operation is cancelled when the connection closes. The member divides it into [`tasks`] for nodes.

pub mod activity;
mod backup;
pub mod deleted;
pub mod settings;
pub mod standby;
pub mod tasks;

use jiff::Timestamp;
use rkube_api::extensions::linked_paths;
use rkube_api::object::{list, text, uid};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::Path;

pub use backup::{Backup, Counterpart, Metadata, Template, Unclaimed};
pub use rkube_api::claims::{BACKUP_COMMAND as COMMAND, BACKUP_MODE as MODE};

pub const PATH: &str = "/rkube/v1/volumes";
pub const PROTOCOL: &str = "rkube-volumes.v1";

/// The namespace and the name of the Secret with the settings of backups.
pub const SECRET: (&str, &str) = ("kube-system", "rkube-volume-backup");
/// On a claim: its [`Status`].
pub const STATUS: &str = "rkube.dev/backup-status.v1";

/// How a volume is copied while pods use it.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Mode {
    /// The pods are frozen for the end of the copy.
    Paused,
    /// The files are read while they may change.
    Live,
    /// The volume has no scheduled backups.
    None,
}

impl Mode {
    pub const EXPECTED: &str = "the annotation rkube.dev/backup must be paused, live or none";

    /// Parses the annotation, which is empty if absent.
    pub fn parse(text: &str) -> Option<Self> {
        match text {
            "" | "paused" => Some(Mode::Paused),
            "live" => Some(Mode::Live),
            "none" => Some(Mode::None),
            _ => None,
        }
    }
}

/// The state of a claim's backups.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Status {
    /// The claim's UID, because a copy of a claim does not have its backups.
    pub uid: String,
    /// A digest of the location and the key to which `last` and `failure` refer.
    pub destination: String,
    pub last: Option<tasks::Saved>,
    /// The failed attempts since `last`.
    pub failure: Option<Failure>,
    /// The time of the next scheduled attempt.
    pub due: Option<Timestamp>,
    /// The other claims in `last`. While no pod ties them to this claim, they are still backed up with it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub companions: Vec<String>,
    #[serde(skip_serializing_if = "Verification::is_empty")]
    pub verification: Verification,
    /// The last restore of one of its backups.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restored: Option<Restored>,
    /// The last scheduled listing of its repository, or the last backup, which lists it too.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub listed: Option<Timestamp>,
    /// Why the repository could not be listed at the last attempt.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub listing_failure: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub census: Option<Census>,
    /// The last loss of backups. It stays until a user accepts it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub loss: Option<Loss>,
}

/// How many snapshots of one cluster a repository has at least, unless it has lost some.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct Census {
    /// The cluster's [`tasks::Repository::host`].
    pub host: String,
    /// How many snapshots of each kind that cluster keeps.
    pub keep: usize,
    pub scheduled: usize,
    pub manual: usize,
}

/// Backups that have disappeared, although the cluster did not delete them.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct Loss {
    /// When that was noticed.
    pub time: Timestamp,
    pub message: String,
}

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Restored {
    pub time: Timestamp,
    pub backup_id: String,
    pub backup_time: Timestamp,
}

/// The checks that read a claim's backups: test restores by users, and the scheduled reading of all data in parts.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Verification {
    /// When a test restore succeeded, or the last part was read.
    pub verified: Option<Timestamp>,
    /// Why the last restore or test restore failed.
    pub restore_failure: Option<String>,
    /// How many of the [`Self::PARTS`] have been read in this round.
    pub parts_read: u32,
    /// Why reading the next part failed.
    pub read_failure: Option<String>,
    /// When the next part is read.
    pub due: Option<Timestamp>,
}

impl Verification {
    pub const PARTS: u32 = 10;

    fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub fn failure(&self) -> Option<&str> {
        self.restore_failure.as_deref().or(self.read_failure.as_deref())
    }
}

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct Failure {
    pub time: Timestamp,
    pub count: u32,
    pub message: String,
}

impl Status {
    /// Parses the annotation of the claim with this UID. An invalid one counts as no backup.
    pub fn parse(annotation: &str, uid: &str) -> Self {
        match serde_json::from_str::<Self>(annotation) {
            Ok(status) if status.uid == uid => status,
            _ => Status { uid: uid.to_owned(), ..Status::default() },
        }
    }

    pub fn of(claim: &Value) -> Self {
        Status::parse(text(&claim["metadata"]["annotations"][STATUS]), uid(claim))
    }

    pub fn last_time(&self) -> Option<Timestamp> {
        self.last.as_ref().map(|last| last.time)
    }

    pub fn problem(&self) -> Option<&str> {
        self.last.as_ref()?.problem.as_deref()
    }

    /// The most urgent thing that is wrong with the stored backups.
    pub fn defect(&self) -> Option<&str> {
        let loss = self.loss.as_ref().map(|loss| loss.message.as_str());
        self.listing_failure.as_deref().or(self.verification.failure()).or(loss).or(self.problem())
    }
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Request {
    /// Empty to list all namespaces.
    pub namespace: String,
    /// Empty for `List`, `ListUnclaimed`, `ListDeleted`, `Purge` and `CheckLocation`.
    pub claim: String,
    pub action: Action,
}

/// The result is a list of lines for the user, unless stated otherwise.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub enum Action {
    /// Results in [`Row`]s.
    List,
    /// Results in [`Backup`]s, the newest last.
    Backups,
    /// Results in a [`Backup`] for each state that a restore, an import or a move has replaced, the newest last.
    ListPrevious,
    /// Results in the [`Unclaimed`] backups that the user may restore.
    ListUnclaimed,
    /// Results in the [`deleted::Listing`] of the deleted claims whose data the user may restore.
    ListDeleted,
    /// Erases the entries of [`Action::ListDeleted`] with these IDs.
    Purge(Vec<String>),
    Backup,
    /// Ends the report of a claim's [`Loss`].
    AcceptLoss,
    /// Restores the backup with this ID, or else the newest, into scratch space, and compares it with its list of files.
    Verify(Option<String>),
    /// Checks that every node can use the backup location.
    CheckLocation,
    /// The member sends a tar archive before the result.
    Export,
    /// Replaces the claim's data.
    Replace(Source),
    /// Moves the claim to this node, or to any other.
    Move(Option<String>),
    /// Converts the claim's volume to another built-in class, and optionally to another size.
    SetClass {
        class: String,
        size: Option<String>,
    },
    /// Results in the [`Promotion`] that is possible.
    PlanPromotion,
    /// Continues with a standby copy, because the primary has failed.
    Promote(Promotion),
    /// Exports the data that a former primary set aside at this time, or else the newest.
    ExportDiverged(Option<Timestamp>),
    /// Deletes all data that former primaries have set aside.
    DiscardDiverged,
}

/// The copy with which a claim would continue.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Promotion {
    pub from: String,
    pub to: String,
    /// Later writes are lost.
    pub copied_at: Timestamp,
    /// The claim, and the other volumes of its pods.
    pub claims: Vec<String>,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub enum Source {
    /// A backup of a claim in the same namespace.
    Backup { claim: String, id: String },
    /// One of the claim's backups, which also replaces the data of these other claims of its set.
    BackupSet { id: String, with: Vec<String> },
    /// The newest set of backups, provided that none of its claims has data.
    BackupIfLost,
    /// What the last replacement or move left behind, for all claims that it concerned.
    Previous,
    /// An entry of [`Action::ListPrevious`], which also replaces the data of these other claims of its set.
    PreviousSet { id: String, with: Vec<String> },
    /// An entry of [`Action::ListDeleted`] with the claim's name. `with` has further claims, with the IDs of their entries.
    Deleted { id: String, with: BTreeMap<String, String> },
    /// A tar archive that the client sends, followed by an empty message.
    Archive,
}

/// A claim, or a volume of a pod that has persistent data without a claim.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Row {
    pub namespace: String,
    pub name: String,
    pub node: Option<String>,
    pub size: Option<String>,
    pub used_bytes: Option<u64>,
    /// Whether the node was deleted or does not have the volume.
    pub lost: bool,
    /// Whether the node has the volume, and cannot open its data.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub unreadable: bool,
    /// Whether the node exists and is not ready.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub node_not_ready: bool,
    pub last_backup: Option<Timestamp>,
    pub failure: Option<String>,
    /// What is wrong with the backups, although the last one succeeded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_verified: Option<Timestamp>,
    /// Why there are no scheduled backups.
    pub not_covered: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub standby: Option<standby::Status>,
    /// The latest operations that users have requested, and a scheduled backup that runs.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub activities: BTreeMap<activity::Kind, activity::Activity>,
}

/// Paths of a node that hold its own state, and none of an application.
const SYSTEM_PATHS: [&str; 9] = [
    "/dev",
    "/etc/localtime",
    "/etc/timezone",
    "/lib/modules",
    "/proc",
    "/run",
    "/sys",
    "/usr/share/zoneinfo",
    "/var/run",
];

/// The host paths and the NFS exports (`SERVER:PATH`) in which the containers of a pod or a pod template can store data,
/// and for which no claim stands.
pub fn unclaimed_data(pod: &Value) -> impl Iterator<Item = String> {
    let spec = &pod["spec"];
    let linked = linked_paths::paths(pod);
    let mounts =
        list(&spec["containers"]).iter().flat_map(|container| list(&container["volumeMounts"]));
    mounts.filter(|mount| mount["readOnly"] != true).filter_map(move |mount| {
        let volume =
            list(&spec["volumes"]).iter().find(|volume| volume["name"] == mount["name"])?;
        if let Some(server) = volume["nfs"]["server"].as_str() {
            return Some(format!("{server}:{}", text(&volume["nfs"]["path"])));
        }
        let path = volume["hostPath"]["path"].as_str()?;
        let mut exempt = SYSTEM_PATHS.iter().chain(&linked);
        let is_exempt = exempt.any(|parent| Path::new(path).starts_with(parent));
        (!is_exempt).then(|| path.to_owned())
    })
}

/// A size such as `3.2Gi`, `512B` or `0`.
pub fn size_text(bytes: u64) -> String {
    let scaled = rkube_api::amounts::in_binary_unit(bytes.try_into().unwrap_or(i64::MAX));
    match scaled {
        Some((number, prefix)) => number + prefix,
        None if bytes == 0 => "0".into(),
        None => format!("{bytes}B"),
    }
}

/// What follows the result of a restore or a move, for each node that keeps the replaced data.
pub fn previous_data_remark(node: &str) -> String {
    format!("; the previous data stays on node {node} for a day")
}
