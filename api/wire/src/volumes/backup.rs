//! What can be restored into a claim, as clients see it.
//!
//! The volumes of a pod are backed up at one moment. Their snapshots are in separate repositories, have the same time,
//! and form a set. An application may be unable to use volumes from different moments, so a set is restored together.

use super::tasks::Snapshot;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use rkube_api::claims::AWAITS_RESTORE;
use rkube_api::extensions::annotations::is_own_setting;
use rkube_api::extensions::docker::VOLUME_GROUP;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// A larger [`Metadata`] is not recorded, because all tags of a snapshot must fit into one argument of restic.
const MAX_METADATA_BYTES: usize = 32 << 10;

/// A claim's part of a set.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Backup {
    pub id: String,
    pub time: Timestamp,
    pub scheduled: bool,
    pub claim_uid: String,
    /// Whether it belongs to a deleted claim of the same name.
    pub claim_deleted: bool,
    /// Whether it, or the backup of another volume of its pods, lacks files that could not be read.
    pub incomplete: bool,
    /// The host name of its writer, if that is another cluster with the same claim, such as a rehearsal.
    pub other_cluster: Option<String>,
    /// Whether a clock was ahead, so that it may be older than backups with an earlier time.
    pub is_in_future: bool,
    /// The other parts of its set.
    pub with: Vec<Counterpart>,
    /// The claims of its set whose parts are missing.
    pub lacks: Vec<String>,
    /// Earlier versions do not record it.
    pub template: Option<Template>,
    /// For previous data: the node that keeps it.
    pub previous_on: Option<String>,
}

/// Another claim's part of a set.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Counterpart {
    pub claim: String,
    pub template: Option<Template>,
}

/// The name of a claim that has backups, and does not exist.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct Unclaimed {
    pub namespace: String,
    pub name: String,
}

impl Backup {
    /// Why it is restored only if the user names it, as the rest of a sentence.
    pub fn caveat(&self) -> Option<String> {
        if let Some(host) = &self.other_cluster {
            Some(format!("was written by another cluster ({host})"))
        } else if self.incomplete {
            Some("is incomplete, because files could not be read".into())
        } else if !self.lacks.is_empty() {
            Some(format!("lacks the data that {} had at that moment", self.lacks.join(" and ")))
        } else if self.is_in_future {
            Some("has a time in the future, so a clock was or is wrong".into())
        } else {
            None
        }
    }

    /// Selects the backup for a user who names none, from a list with the newest last. Also returns a warning if that
    /// is not the newest.
    pub fn newest<'a>(backups: &[&'a Backup]) -> (Option<&'a Backup>, Option<String>) {
        let warning = backups.last().and_then(|newest| {
            let caveat = newest.caveat()?;
            Some(format!(
                "skipped the newest backup, {} of {:.0}, which {caveat}; --from selects it",
                newest.id, newest.time
            ))
        });
        let selected = backups.iter().rfind(|backup| backup.caveat().is_none());
        (selected.copied(), warning)
    }

    /// The names of the other claims in its set.
    pub fn companions(&self) -> Vec<String> {
        self.with.iter().map(|counterpart| counterpart.claim.clone()).collect()
    }
}

/// What is needed to create a claim again. Snapshots record it in their tags.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Template {
    pub class: String,
    /// The requested quantity.
    pub size: String,
    pub access_modes: Vec<String>,
    /// The label that keeps the volumes of a Compose project on one node.
    pub group: Option<String>,
    #[serde(default)]
    pub metadata: Metadata,
}

/// A claim's labels, and the annotations that are rkube's own settings.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(default)]
pub struct Metadata {
    pub labels: BTreeMap<String, String>,
    pub annotations: BTreeMap<String, String>,
}

impl Metadata {
    fn of_claim(claim: &Value) -> Option<Self> {
        let mut metadata = Metadata::deserialize(&claim["metadata"]).ok()?;
        metadata.annotations.retain(|key, _| is_own_setting(key));
        Some(metadata)
    }

    fn of_snapshot(snapshot: &Snapshot) -> Option<Self> {
        let json = STANDARD.decode(snapshot.values("metadata").next()?).ok()?;
        serde_json::from_slice(&json).ok()
    }

    /// The value is encoded, because restic splits tags at commas.
    fn tag(&self) -> Option<String> {
        let json = json!(self).to_string();
        let is_recorded = *self != Metadata::default() && json.len() <= MAX_METADATA_BYTES;
        is_recorded.then(|| Snapshot::tag("metadata", &STANDARD.encode(json)))
    }
}

impl Template {
    pub fn of_claim(claim: &Value) -> Option<Self> {
        let spec = &claim["spec"];
        let old_class = claim["metadata"]["annotations"][rkube_api::claims::OLD_CLASS].as_str();
        Some(Template {
            class: old_class.or(spec["storageClassName"].as_str())?.into(),
            size: spec["resources"]["requests"]["storage"].as_str()?.into(),
            access_modes: Vec::deserialize(&spec["accessModes"]).ok()?,
            group: claim["metadata"]["labels"][VOLUME_GROUP].as_str().map(String::from),
            metadata: Metadata::of_claim(claim)?,
        })
    }

    pub fn of_snapshot(snapshot: &Snapshot) -> Option<Self> {
        Some(Template {
            class: snapshot.values("class").next()?.into(),
            size: snapshot.values("size").next()?.into(),
            access_modes: snapshot.values("access").map(String::from).collect(),
            group: snapshot.values("group").next().map(String::from),
            metadata: Metadata::of_snapshot(snapshot).unwrap_or_default(),
        })
    }

    pub fn tags(&self) -> Vec<String> {
        let mut tags = vec![Snapshot::tag("class", &self.class), Snapshot::tag("size", &self.size)];
        tags.extend(self.access_modes.iter().map(|mode| Snapshot::tag("access", mode)));
        tags.extend(self.group.iter().map(|group| Snapshot::tag("group", group)));
        tags.extend(self.metadata.tag());
        tags
    }

    /// A claim that no pod can use before it has been restored.
    pub fn claim(&self, name: &str) -> Value {
        let Metadata { mut labels, mut annotations } = self.metadata.clone();
        labels.extend(self.group.clone().map(|group| (VOLUME_GROUP.into(), group)));
        annotations.insert(AWAITS_RESTORE.into(), "true".into());
        json!({
            "apiVersion": "v1",
            "kind": "PersistentVolumeClaim",
            "metadata": {"name": name, "labels": labels, "annotations": annotations},
            "spec": {
                "storageClassName": self.class,
                "accessModes": self.access_modes,
                "resources": {"requests": {"storage": self.size}},
            },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rkube_api::claims::{BACKUP_COMMAND, SELECTED_NODE};

    fn claim(labels: Value, annotations: Value) -> Value {
        json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim",
            "metadata": {"name": "data", "labels": labels, "annotations": annotations},
            "spec": {"storageClassName": "local", "accessModes": ["ReadWriteOnce", "ReadOnlyMany"],
                "resources": {"requests": {"storage": "1Gi"}}}})
    }

    fn created_from(tags: &str) -> Value {
        let tags = tags.split(',').map(String::from).collect();
        let snapshot =
            Snapshot { id: "1".into(), time: Timestamp::UNIX_EPOCH, tags, hostname: None };
        Template::of_snapshot(&snapshot).unwrap().claim("data")
    }

    #[test]
    fn claim_is_created_again_from_the_tags_of_its_snapshot() {
        let labels = json!({VOLUME_GROUP: "shop", "app": "db"});
        let command = "pg_dump -t a,b > /data/dump ";
        let annotations = json!({BACKUP_COMMAND: command, SELECTED_NODE: "a", "note": "text"});
        let tags = Template::of_claim(&claim(labels.clone(), annotations)).unwrap().tags();
        let expected = claim(labels, json!({BACKUP_COMMAND: command, AWAITS_RESTORE: "true"}));
        assert_eq!(created_from(&tags.join(",")), expected);
    }

    #[test]
    fn oversized_metadata_leaves_the_tags_of_earlier_releases() {
        let labels = json!({VOLUME_GROUP: "shop"});
        let annotations = json!({BACKUP_COMMAND: "x".repeat(MAX_METADATA_BYTES)});
        let tags =
            Template::of_claim(&claim(labels.clone(), annotations)).unwrap().tags().join(",");
        assert_eq!(
            tags,
            "class=local,size=1Gi,access=ReadWriteOnce,access=ReadOnlyMany,group=shop"
        );
        assert_eq!(created_from(&tags), claim(labels, json!({AWAITS_RESTORE: "true"})));
    }

    #[test]
    fn newest_backup_has_no_caveat() {
        let good = Backup { id: "good".into(), ..Backup::default() };
        let newer = Backup { id: "newer".into(), ..Backup::default() };
        for (newer, reason) in [
            (Backup { other_cluster: Some("x".into()), ..newer.clone() }, "another cluster"),
            (Backup { incomplete: true, ..newer.clone() }, "could not be read"),
            (Backup { lacks: vec!["wal".into()], ..newer.clone() }, "that wal had"),
            (Backup { is_in_future: true, ..newer.clone() }, "in the future"),
        ] {
            let (selected, warning) = Backup::newest(&[&good, &newer]);
            assert_eq!(selected.unwrap().id, "good");
            assert!(warning.unwrap().contains(reason));
        }
        let (selected, warning) = Backup::newest(&[&good, &newer]);
        assert_eq!((selected.unwrap().id.as_str(), warning), ("newer", None));
    }
}
