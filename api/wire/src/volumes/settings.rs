//! Where the data of volumes is backed up: one restic repository for each claim UID.
//!
//! A member with `--backup-to` publishes its settings in the Secret [`super::SECRET`], so that backups continue
//! without it. The Secret has a key that is derived from the passphrase. A node gets only the passwords of the
//! repositories that it uses.

use super::tasks::Repository;
use aws_lc_rs::hmac;
use rkube_api::hex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The Secret's field with the [`Settings`].
pub const FIELD: &str = "settings.v1.json";

/// The source of all passwords. Existing repositories depend on its derivation.
#[derive(Clone, Deserialize, PartialEq, Serialize)]
pub struct Key(pub [u8; 32]);

impl Key {
    pub fn of(passphrase: &str) -> Self {
        Key(crate::backups::derive_key(passphrase, b"rkube volume backups 1"))
    }

    pub fn password(&self, uid: &str) -> String {
        let key = hmac::Key::new(hmac::HMAC_SHA256, &self.0);
        hex(hmac::sign(&key, uid.as_bytes()).as_ref())
    }

    /// The parent of all repositories in a backup location. It depends on the key, because a new passphrase cannot open
    /// the old repositories.
    pub fn root_in(&self, location: &str) -> String {
        format!("{location}/volumes/{}", self.digest("the key"))
    }

    fn digest(&self, text: &str) -> String {
        self.password(&format!("digest of {text}"))[..8].to_owned()
    }
}

#[derive(Clone, Deserialize, Serialize)]
pub struct Settings {
    /// The member that published them.
    pub member: String,
    /// The ID of the cluster in which that member published them. Earlier versions do not record it.
    #[serde(default)]
    pub cluster: Option<String>,
    /// The host names in the snapshots of that cluster, and then of its ancestors.
    #[serde(default = "first_lineage")]
    pub lineage: Vec<String>,
    /// The absolute path or the URL of [`Key::root_in`].
    pub root: String,
    pub key: Key,
    /// restic's variables for a bucket.
    pub credentials: BTreeMap<String, String>,
    /// For a directory: a file in `root` by which machines recognize that the directory is mounted.
    pub marker: Option<String>,
    /// `None` while the member has disabled or suspended the backups. Existing ones can then still be restored.
    pub schedule: Option<String>,
    /// Why there is no schedule, although the member has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub suspension: Option<Suspension>,
    pub keep: usize,
    /// The period in which all data of each repository is read once. `None` if that is disabled.
    #[serde(default)]
    pub verify_interval_seconds: Option<u64>,
    /// The `root` before the last change of the location or the passphrase.
    #[serde(default)]
    pub former_root: Option<String>,
}

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Suspension {
    /// Not all nodes have shown that they reach the location. The text has the result of the last check.
    Unconfirmed(String),
    /// The location has the backups of another cluster, so nothing may be written there.
    Rejected,
}

/// The lineage of a cluster that was never restored.
pub fn first_lineage() -> Vec<String> {
    vec![Repository::first_host()]
}

impl Settings {
    /// `None` if the text is invalid.
    pub fn parse(json: &[u8]) -> Option<Self> {
        let settings: Settings = serde_json::from_slice(json).ok()?;
        (!settings.lineage.is_empty()).then_some(settings)
    }

    /// Whether an ancestor of the cluster with this ID published them.
    pub fn is_inherited_by(&self, cluster: &str) -> bool {
        self.cluster.as_deref() != Some(cluster)
    }

    /// Whether their member wants scheduled backups, even if these are suspended.
    pub fn is_enabled(&self) -> bool {
        self.schedule.is_some() || self.suspension.is_some()
    }

    pub fn is_directory(&self) -> bool {
        self.root.starts_with('/')
    }

    /// Changes with the location and with the passphrase.
    pub fn destination(&self) -> String {
        self.key.digest(&self.root)
    }

    pub fn repository(&self, namespace: &str, claim: &str, uid: &str) -> Repository {
        let backend = if self.is_directory() { "local" } else { "s3" };
        let location = format!("{backend}:{}/{namespace}/{claim}/{uid}", self.root);
        let mut environment = self.credentials.clone();
        environment.insert("RESTIC_REPOSITORY".into(), location);
        environment.insert("RESTIC_PASSWORD".into(), self.key.password(uid));
        Repository { environment, marker: self.marker.clone(), host: self.lineage[0].clone() }
    }
}
