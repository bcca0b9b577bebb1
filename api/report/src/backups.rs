//! The state of the members' scheduled backups of the cluster's objects.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// The ConfigMap that has a [`Status`] in JSON for each member with `--backup-to`, by the member's name.
pub const CONFIG_MAP: (&str, &str) = ("kube-system", "rkube-backup-status.v1");

#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
pub struct Status {
    /// The time of the next attempt.
    pub due: Timestamp,
    /// Why the last attempt failed.
    pub failure: Option<String>,
    /// The directory that has the member's last backup, unless that is in a bucket.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub directory: Option<String>,
}
