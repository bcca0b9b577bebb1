//! What `cluster restore` notes on each machine, before it installs the service there.
//!
//! A restored cluster has the CA of its original. Only this record tells their machines apart.

use rkube_wire::backups::{Description, Omission};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct RestoreRecord {
    /// Random, and the same on all machines of one restore.
    pub id: String,
    /// The path or URL of the backup of the objects.
    pub backup: String,
    pub is_rehearsal: bool,
    pub description: Description,
    pub omissions: Vec<Omission>,
}
