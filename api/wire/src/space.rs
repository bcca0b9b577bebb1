//! What occupies the disks of a node.
//!
//! | Request to the agent's [`ROUTE`] | Effect |
//! | --- | --- |
//! | `GET` | Responds with a list of [`Disk`] |
//! | `DELETE` | Removes the build cache and the logs of deleted pods; with [`IMAGES_PARAMETER`], also unused pulled images |

use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

pub const ROUTE: &str = "space";
pub const IMAGES_PARAMETER: &str = "images";

/// A file system on which the node stores something.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Disk {
    /// A directory of the node on it.
    pub path: String,
    pub bytes: Amount,
    /// Zero if the file system has no fixed number.
    pub inodes: Amount,
    /// Files outside of rkube's directories are not listed, and neither are bind mounts.
    pub consumers: Vec<Consumer>,
}

/// As in `df`, space that is reserved for root counts as neither used nor free.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Amount {
    pub total: u64,
    pub free: u64,
}

impl Amount {
    pub fn used(self) -> u64 {
        self.total.saturating_sub(self.free)
    }

    pub fn used_percent(self) -> u64 {
        self.used().saturating_mul(100).checked_div(self.total).unwrap_or(0)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Consumer {
    pub kind: Kind,
    pub name: String,
    pub bytes: u64,
    pub inodes: u64,
    /// Whether it can be removed without a change to any pod or claim.
    pub is_reclaimable: bool,
    /// The UIDs of the pods that can make it grow.
    pub writers: BTreeSet<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Kind {
    /// The name is that of the PersistentVolume.
    Volume,
    /// The deleted or replaced data of the PersistentVolume of that name, or a copy in progress.
    KeptData,
    Image,
    /// The writable layers and the `emptyDir` volumes of the pod `NAMESPACE/NAME`.
    Container,
    /// The logs of the pod `NAMESPACE/NAME`, or of all deleted pods.
    Log,
    BuildCache,
    /// The space that the node holds back for rkube.
    Reserve,
}

impl Consumer {
    /// A consumer that is not reclaimable and has no writers.
    pub fn new(kind: Kind, name: impl Into<String>, bytes: u64) -> Self {
        let writers = BTreeSet::new();
        Self { kind, name: name.into(), bytes, inodes: 0, is_reclaimable: false, writers }
    }

    /// The subject of a sentence.
    pub fn description(&self) -> String {
        let name = &self.name;
        match self.kind {
            Kind::Volume => format!("volume {name}"),
            Kind::KeptData => format!("kept data of volume {name}"),
            Kind::Image => format!("image {name}"),
            Kind::Container => format!("files of pod {name}"),
            Kind::Log => format!("logs of {name}"),
            Kind::BuildCache => "build cache".into(),
            Kind::Reserve => "rkube's reserve".into(),
        }
    }
}
