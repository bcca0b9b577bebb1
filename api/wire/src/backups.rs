//! Backups of the cluster's objects: their passphrase, the state of the members' schedules, and what `rkube backup`
//! reports to `rkubectl cluster restore`.

use aws_lc_rs::pbkdf2;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::num::NonZeroU32;

const KDF_ITERATIONS: NonZeroU32 = NonZeroU32::new(600_000).unwrap();
/// The warning for a file of which [`has_further_lines`] is true.
pub const ONLY_FIRST_LINE: &str = "only its first line is the passphrase, but it has further text; if that line is a label or \
    a comment, the label alone opens the backups";

/// The passphrase in the text of a file.
pub fn passphrase_in(text: &str) -> &str {
    text.lines().next().unwrap_or_default().trim()
}

pub fn has_further_lines(text: &str) -> bool {
    text.lines().skip(1).any(|line| !line.trim().is_empty())
}

/// Takes a fraction of a second.
pub fn derive_key(passphrase: &str, salt: &[u8]) -> [u8; 32] {
    let mut key = [0; 32];
    pbkdf2::derive(
        pbkdf2::PBKDF2_HMAC_SHA256,
        KDF_ITERATIONS,
        salt,
        passphrase.as_bytes(),
        &mut key,
    );
    key
}

/// The ConfigMap that has a [`Status`] in JSON for each member with `--backup-to`, by the member's name.
pub const CONFIG_MAP: (&str, &str) = ("kube-system", "rkube-backup-status.v1");

#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
pub struct Status {
    /// When the next backup is due. While attempts fail, it is the time at which the first of them was due.
    pub due: Timestamp,
    /// Why the last attempt failed.
    pub failure: Option<String>,
    /// The directory that has the member's last backup, unless that is in a bucket.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub directory: Option<String>,
}

/// The ConfigMap with the SSH destination of each machine, by its name.
pub const MACHINES: (&str, &str) = ("kube-system", "rkube-machines");
/// The namespace and the name of the ConfigMap with the progress of `cluster reboot`. It does not apply to new machines.
pub const REBOOT: (&str, &str) = ("kube-system", "rkube-reboot");
/// Keeps new pods off the nodes of a restored cluster, until all machines have joined and the images are there.
pub const RESTORING_TAINT: &str = "rkube.dev/restoring";
/// In the data directory of each machine that `rkubectl cluster restore` has set up.
pub const RESTORE_RECORD: &str = "restore-1.json";
/// In a data directory: the start of the name of a former member's state.
pub const FORMER_MEMBER_PREFIX: &str = "server.removed-";

/// An entry in the output of `rkube backup list`.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ListedBackup {
    /// Its path or URL.
    pub path: String,
    /// `None` if its name has no cluster, and it was not opened.
    pub cluster: Option<String>,
    pub is_in_future: bool,
}

/// The last entry of each cluster, by the cluster's name.
pub fn newest_of_each_cluster(backups: &[ListedBackup]) -> BTreeMap<&str, &ListedBackup> {
    let mut newest = BTreeMap::new();
    for backup in backups {
        if let Some(cluster) = &backup.cluster {
            newest.insert(cluster.as_str(), backup);
        }
    }
    newest
}

/// The output of `rkube backup describe`.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct Description {
    pub created: Timestamp,
    /// The name that a cluster shares with those that are restored from it. The record of an earlier version lacks it.
    #[serde(default)]
    pub cluster: String,
    #[serde(default)]
    pub nodes: Vec<String>,
    /// The version of rkube that created it.
    pub version: String,
    pub objects: u64,
    /// The cluster's CA in PEM format.
    pub authority: String,
    /// The content of the member's configuration file. Null if it had none, or in a backup of an earlier version.
    pub settings: serde_json::Value,
}

/// Describes a cluster for the user, who knows it by its nodes.
pub fn cluster_with_nodes(cluster: &str, nodes: &[String]) -> String {
    match nodes {
        [] => format!("cluster {cluster}, which had no nodes"),
        [node] => format!("cluster {cluster}, which had the node {node}"),
        _ => format!("cluster {cluster}, which had the nodes {}", nodes.join(", ")),
    }
}

/// How the objects of a restored cluster differ from its backup. It is the output of `rkube backup restore`.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
pub struct Changes {
    pub omissions: Vec<Omission>,
    /// What waits until the user releases it.
    #[serde(default)]
    pub held: Vec<Omission>,
}

/// What a restore has left out of a backup, or has not started.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct Omission {
    pub what: String,
    pub why: String,
}

impl Omission {
    pub fn new(what: impl Into<String>, why: impl Into<String>) -> Self {
        Omission { what: what.into(), why: why.into() }
    }
}

/// An entry in the output of `rkube backup restore-images`.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct RestoredImage {
    /// Its names, or else its digest.
    pub name: String,
    /// Why no node has it.
    pub failure: Option<String>,
}
