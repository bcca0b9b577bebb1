//! The data of deleted claims, which nodes keep for a day.

use jiff::Timestamp;
use rkube_api::extensions::deletion::DeletedClaim;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A deleted volume, as its node reports it.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct DeletedData {
    /// The name that its PersistentVolume had.
    pub volume: String,
    /// When the node set it aside.
    pub time: Timestamp,
    /// The path that its PersistentVolume had.
    pub path: String,
    /// The disk space that it occupies.
    pub used_bytes: u64,
    pub claim: DeletedClaim,
}

/// A deleted volume, as clients see it.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Deleted {
    /// It looks like the ID of a backup.
    pub id: String,
    pub node: String,
    #[serde(flatten)]
    pub data: DeletedData,
    /// Whether its namespace was deleted since, so that one of that name may have other users.
    pub is_of_deleted_namespace: bool,
    /// The other claims that are restored with it, with the IDs of their entries.
    pub with: BTreeMap<String, String>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Listing {
    /// The newest last.
    pub volumes: Vec<Deleted>,
    /// The nodes that may have further ones, each with the reason why that is unknown.
    pub unknown: BTreeMap<String, String>,
}

impl Listing {
    /// A sentence for each node in [`Self::unknown`].
    pub fn gaps(&self) -> impl Iterator<Item = String> {
        let gap =
            |(node, cause)| format!("failed to list the deleted volumes on node {node}: {cause}");
        self.unknown.iter().map(gap)
    }
}
