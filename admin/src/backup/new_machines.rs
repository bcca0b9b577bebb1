//! Changes the objects of a backup for new machines, before the restored cluster first runs.
//!
//! The original may still be running, and its nodes trust the copy, which has the same keys. So the copy must not know
//! their addresses: it would send them tasks for their volumes, and route to their pods.

use super::location::Location;
use super::volumes;
use anyhow::{Context, Result};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use jiff::{SignedDuration, Timestamp};
use rkube_api::extensions::standby;
use rkube_api::object::{controller, is_finished, list, name, namespace, text};
use rkube_apiserver::membership::restoration::Restoration;
use rkube_wire::backups::{MACHINES, Omission, REBOOT, RESTORING_TAINT};
use rkube_wire::notifications;
use rkube_wire::silences::{self, Silence};
use rkube_wire::volumes::settings::{FIELD, Key, Settings};
use rkube_wire::volumes::{SECRET, STATUS, Status};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;

/// Lasts until the machines have joined. `rkubectl cluster restore` then renews the silence.
const SILENCE_DURATION: SignedDuration = SignedDuration::from_mins(30);

pub struct NewMachines {
    /// The nodes that will join. They get the labels and taints of their namesakes, and [`RESTORING_TAINT`].
    pub names: Vec<String>,
    /// `None` if the backup's location has no volumes with its passphrase.
    pub repositories: Option<Repositories>,
}

/// Where this machine finds the backups of volumes. The location may have been copied, and the credentials replaced.
pub struct Repositories {
    key: Key,
    root: String,
    credentials: BTreeMap<String, String>,
}

impl Repositories {
    pub async fn find(location: &Location, key: Key) -> Result<Option<Self>> {
        let (parent, credentials) = volumes::access(location)?;
        let root = key.root_in(&parent);
        let exists = !volumes::list(&root, &credentials).await?.is_empty();
        Ok(exists.then_some(Repositories { key, root, credentials }))
    }

    fn write_to(&self, state: &mut Restoration) -> Result<()> {
        let Some(mut secret) = state.get("secrets", SECRET)? else { return Ok(()) };
        let json = STANDARD.decode(text(&secret["data"][FIELD]))?;
        // The commands for volumes report an invalid Secret.
        let Some(mut settings) = Settings::parse(&json) else { return Ok(()) };
        if settings.key != self.key {
            return Ok(());
        }
        if settings.root != self.root {
            settings.root.clone_from(&self.root);
            settings.marker = None;
        }
        settings.credentials.clone_from(&self.credentials);
        secret["data"][FIELD] = STANDARD.encode(serde_json::to_vec(&settings)?).into();
        Ok(state.put("secrets", secret)?)
    }
}

impl NewMachines {
    pub fn apply(&self, state: &mut Restoration) -> Result<Vec<Omission>> {
        let mut omissions = self.replace_nodes(state)?;
        omissions.extend(self.pods_without_successor(state)?);
        state.remove("configmaps", MACHINES)?;
        state.remove("configmaps", REBOOT)?;
        if let Some(repositories) = &self.repositories {
            repositories
                .write_to(state)
                .context("failed to update the settings of volume backups")?;
        }
        forget_restores(state)?;
        silence_notifications(state)?;
        Ok(omissions)
    }

    fn has_successor(&self, node: &str) -> bool {
        self.names.iter().any(|new| new == node)
    }

    /// The pods that the cluster will delete with their nodes, and that nothing creates again.
    fn pods_without_successor(&self, state: &Restoration) -> Result<Vec<Omission>> {
        let mut omissions = Vec::new();
        for pod in state.list("pods")? {
            let Some(node) = pod["spec"]["nodeName"].as_str() else { continue };
            if is_finished(&pod) || self.has_successor(node) || controller(&pod).is_some() {
                continue;
            }
            let what = format!("the pod {}/{}", namespace(&pod), name(&pod));
            let why = format!("it has no controller, and no machine has the name {node}");
            omissions.push(Omission::new(what, why));
        }
        Ok(omissions)
    }

    fn replace_nodes(&self, state: &mut Restoration) -> Result<Vec<Omission>> {
        let former = state.list("nodes")?;
        let mut omissions = Vec::new();
        state.release_node_names();
        for node in &former {
            state.remove("nodes", ("", name(node)))?;
            let labels = custom_labels(node).into_iter();
            let labels = labels.map(|(key, value)| format!("label {key}={}", text(&value)));
            let taints = custom_taints(node).into_iter();
            let taints = taints.map(|taint| format!("taint {}", text(&taint["key"])));
            let marks = Vec::from_iter(labels.chain(taints));
            if !self.has_successor(name(node)) && !marks.is_empty() {
                let what = format!("{} of node {}", marks.join(", "), name(node));
                omissions.push(Omission::new(what, "no machine has that name"));
            }
        }
        for new in &self.names {
            let namesake = former.iter().find(|node| name(node) == new).unwrap_or(&Value::Null);
            let mut taints = custom_taints(namesake);
            taints.push(json!({"key": RESTORING_TAINT, "effect": "NoSchedule"}));
            let metadata = json!({"name": new, "labels": custom_labels(namesake)});
            let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": metadata,
                "spec": {"taints": taints}, "status": {}});
            state.put("nodes", node)?;
        }
        Ok(omissions)
    }
}

/// A node's labels, without those that its agent sets.
fn custom_labels(node: &Value) -> Map<String, Value> {
    let mut labels = node["metadata"]["labels"].as_object().cloned().unwrap_or_default();
    labels.retain(|key, _| {
        let is_standard =
            ["kubernetes.io/", "beta.kubernetes.io/"].iter().any(|prefix| key.starts_with(prefix));
        !is_standard && key != standby::NODE_LABEL
    });
    labels
}

/// A node's taints, without those that report its conditions or an unfinished restore.
fn custom_taints(node: &Value) -> Vec<Value> {
    let is_custom = |taint: &&Value| {
        let key = text(&taint["key"]);
        !key.starts_with("node.kubernetes.io/") && key != RESTORING_TAINT
    };
    list(&node["spec"]["taints"]).iter().filter(is_custom).cloned().collect()
}

/// The new cluster starts without its volumes and its backups, which is no news to the user who restores it.
fn silence_notifications(state: &mut Restoration) -> Result<()> {
    let has_targets = state.get("secrets", notifications::OBJECTS)?.is_some();
    if !has_targets {
        return Ok(());
    }
    let (namespace, name) = silences::CONFIG_MAP;
    let metadata = json!({"namespace": namespace, "name": name});
    let empty = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata});
    let mut map = state.get("configmaps", silences::CONFIG_MAP)?.unwrap_or(empty);
    let silence = Silence { subject: None, until: Some(Timestamp::now() + SILENCE_DURATION) };
    map["data"][silence.key()] = json!(silence).to_string().into();
    Ok(state.put("configmaps", map)?)
}

/// Drops the records of the original's restores, so that each record in a claim's status stems from the new cluster.
fn forget_restores(state: &mut Restoration) -> Result<()> {
    for mut claim in state.list("persistentvolumeclaims")? {
        let mut status = Status::of(&claim);
        if status.restored.take().is_some() {
            claim["metadata"]["annotations"][STATUS] = json!(status).to_string().into();
            state.put("persistentvolumeclaims", claim)?;
        }
    }
    Ok(())
}
