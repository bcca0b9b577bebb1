//! Publishes this node's CSI drivers to the API: the CSINode, and on the Node the topology labels and the annotation
//! with each driver's node ID.

use super::Csi;
use anyhow::{Result, bail};
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::storage::v1::{CSINode, CSINodeDriver, CSINodeSpec, VolumeNodeResources};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::ResourceExt;
use kube::api::{Api, DeleteParams, ObjectMeta, Patch, PatchParams, PostParams};
use rkube_api::csi::NODE_IDS;
use rkube_api::object::typed::annotation;
use rkube_proto::csi::NodeGetInfoResponse;
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use thiserror::Error;

const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The node info that a driver reports.
#[derive(Debug, Clone, PartialEq)]
pub struct Info {
    /// The driver's entry in the CSINode.
    entry: CSINodeDriver,
    /// The node's topology labels.
    topology: BTreeMap<String, String>,
}

/// Why the Node or CSINode could not be updated.
#[derive(Debug, Error)]
pub enum NodeError {
    /// The driver's node info is invalid.
    #[error("{0}")]
    Rejected(String),
    /// A retryable API error.
    #[error("{0}")]
    Api(String),
}

impl From<kube::Error> for NodeError {
    fn from(error: kube::Error) -> Self {
        match error {
            kube::Error::Api(status) if matches!(status.code, 400 | 403 | 422) => {
                Self::Rejected(status.message.clone())
            }
            error => Self::Api(error.to_string()),
        }
    }
}

impl Info {
    /// Converts a `NodeGetInfo` response. Fails if the driver reported no node ID.
    pub fn of(driver: &str, info: &NodeGetInfoResponse) -> Result<Self> {
        if info.node_id.is_empty() {
            bail!("NodeGetInfo: the response has no node_id");
        }
        let topology = info.accessible_topology.clone().unwrap_or_default().segments;
        let keys: Vec<String> = topology.keys().cloned().collect();
        let count = i32::try_from(info.max_volumes_per_node).unwrap_or(i32::MAX);
        let entry = CSINodeDriver {
            name: driver.to_owned(),
            node_id: info.node_id.clone(),
            topology_keys: (!keys.is_empty()).then_some(keys),
            allocatable: (count > 0).then_some(VolumeNodeResources { count: Some(count) }),
        };
        Ok(Self { entry, topology })
    }
}

/// The successive driver lists to write to reach the wanted state. An entry is immutable, so a change removes it and
/// adds it again.
fn steps(
    now: &[CSINodeDriver],
    driver: &str,
    wanted: Option<&CSINodeDriver>,
) -> Vec<Vec<CSINodeDriver>> {
    let others: Vec<_> = now.iter().filter(|entry| entry.name != driver).cloned().collect();
    let with = |entry: &CSINodeDriver| others.iter().chain([entry]).cloned().collect();
    match (now.iter().find(|entry| entry.name == driver), wanted) {
        (None, None) => vec![],
        (Some(old), Some(new)) if old == new => vec![],
        (None, Some(new)) => vec![with(new)],
        (Some(_), None) => vec![others],
        (Some(_), Some(new)) => vec![others.clone(), with(new)],
    }
}

/// Builds a patch with the labels and the annotation that the Node lacks; `None` if nothing is missing.
fn patch(node: &Node, driver: &str, info: Option<&Info>) -> Result<Option<serde_json::Value>> {
    let topology = info.map(|info| &info.topology).into_iter().flatten();
    let mut labels = BTreeMap::new();
    for (key, value) in topology {
        match node.labels().get(key) {
            None => drop(labels.insert(key, value)),
            Some(known) if known == value => {}
            Some(known) => {
                bail!(
                    "detected topology value collision: driver reported {key:?}:{value:?} but \
                     existing label is {key:?}:{known:?}"
                );
            }
        }
    }
    let known = annotation(&node.metadata, NODE_IDS);
    let before: BTreeMap<String, String> = serde_json::from_str(known).unwrap_or_default();
    let mut ids = before.clone();
    match info {
        Some(info) => drop(ids.insert(driver.to_owned(), info.entry.node_id.clone())),
        None => drop(ids.remove(driver)),
    }
    if labels.is_empty() && ids == before {
        return Ok(None);
    }
    let ids = (!ids.is_empty()).then(|| json!(ids).to_string());
    Ok(Some(json!({"metadata": {"labels": labels, "annotations": {NODE_IDS: ids}}})))
}

impl Csi {
    /// Adds a driver to the Node and CSINode.
    ///
    /// # Errors
    /// An API call fails, or the driver's topology conflicts with the node's labels.
    pub async fn announce(&self, info: Info) -> Result<(), NodeError> {
        let name = info.entry.name.clone();
        self.infos.lock().insert(name.clone(), info.clone());
        let updated = self.update_objects(&name, Some(&info)).await;
        if updated.is_err() {
            self.infos.lock().remove(&name);
        }
        updated
    }

    /// Removes a driver from the Node and CSINode, unless it has registered again.
    pub async fn withdraw(self: Arc<Self>, driver: String) {
        while !self.infos.lock().contains_key(&driver) {
            match self.update_objects(&driver, None).await {
                Ok(()) => return,
                Err(error) => {
                    tracing::warn!(%error, driver, "failed to remove an unregistered CSI driver from the Node and CSINode")
                }
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Ensures that the CSINode exists, and publishes all drivers again whenever the node re-registers.
    pub async fn maintain_csi_node(self: Arc<Self>) {
        let mut uids = self.node_uid.subscribe();
        loop {
            while !uids.borrow_and_update().is_empty() {
                let infos = self.infos.lock().clone();
                let mut updated = self.csi_node().await.map(drop);
                for (name, info) in &infos {
                    updated = updated.and(self.update_objects(name, Some(info)).await);
                }
                let Err(error) = updated else { break };
                tracing::warn!(%error, "failed to write CSINode, will retry");
                tokio::time::sleep(RETRY_DELAY).await;
            }
            if uids.changed().await.is_err() {
                return;
            }
        }
    }

    async fn update_objects(&self, driver: &str, info: Option<&Info>) -> Result<(), NodeError> {
        let _guard = self.update_lock.lock().await;
        let nodes: Api<Node> = Api::all(self.client.clone());
        let node = nodes.get(&self.node).await?;
        let params = PatchParams::default();
        if let Some(patch) =
            patch(&node, driver, info).map_err(|error| NodeError::Rejected(format!("{error:#}")))?
        {
            nodes.patch(&self.node, &params, &Patch::Merge(patch)).await?;
        }
        let csi_nodes: Api<CSINode> = Api::all(self.client.clone());
        let known = self.csi_node().await?.spec.drivers;
        for drivers in steps(&known, driver, info.map(|info| &info.entry)) {
            let patch = Patch::Merge(json!({"spec": {"drivers": drivers}}));
            csi_nodes.patch(&self.node, &params, &patch).await?;
        }
        Ok(())
    }

    /// The node's CSINode, created if missing. A CSINode owned by an earlier Node of this name is replaced.
    async fn csi_node(&self) -> Result<CSINode, NodeError> {
        let uid =
            self.node_uid.subscribe().wait_for(|uid| !uid.is_empty()).await.map(|uid| uid.clone());
        let uid = uid.map_err(|error| NodeError::Api(error.to_string()))?;
        let api: Api<CSINode> = Api::all(self.client.clone());
        let is_owner = |owner: &OwnerReference| owner.kind == "Node" && owner.uid == uid;
        match api.get_opt(&self.node).await? {
            Some(found) if found.owner_references().iter().any(is_owner) => return Ok(found),
            Some(_) => drop(api.delete(&self.node, &DeleteParams::default()).await?),
            None => {}
        }
        let owner = OwnerReference {
            api_version: "v1".to_owned(),
            kind: "Node".to_owned(),
            name: self.node.clone(),
            uid,
            ..OwnerReference::default()
        };
        let new = CSINode {
            metadata: ObjectMeta {
                name: Some(self.node.clone()),
                owner_references: Some(vec![owner]),
                ..ObjectMeta::default()
            },
            spec: CSINodeSpec { drivers: Vec::new() },
            ..CSINode::default()
        };
        Ok(api.create(&PostParams::default(), &new).await?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rkube_proto::csi::Topology;
    use rkube_testing::ErrorText;

    fn info(name: &str, id: &str, zone: &str, max_volumes: i64) -> Info {
        let segments = match zone {
            "" => BTreeMap::new(),
            zone => [("example.com/zone".to_owned(), zone.to_owned())].into(),
        };
        let response = NodeGetInfoResponse {
            node_id: id.into(),
            max_volumes_per_node: max_volumes,
            accessible_topology: Some(Topology { segments }),
        };
        Info::of(name, &response).unwrap()
    }

    #[test]
    fn csi_node_entry_matches_the_reported_node_info() {
        let entry = json!(info("d", "i-1", "a", 1 << 40).entry);
        let expected = json!({"name": "d", "nodeID": "i-1", "topologyKeys": ["example.com/zone"],
            "allocatable": {"count": i32::MAX}});
        assert_eq!(entry, expected);
        assert_eq!(json!(info("d", "i-1", "", 0).entry), json!({"name": "d", "nodeID": "i-1"}));
        assert!(Info::of("d", &NodeGetInfoResponse::default()).is_err());
    }

    #[test]
    fn changed_entry_is_removed_and_added_again() {
        let entry = |name: &str, id: &str| info(name, id, "", 0).entry;
        let a = entry("a", "1");
        let b = entry("b", "1");
        let both = [a.clone(), b.clone()];
        assert_eq!(steps(&both, "b", Some(&b)), Vec::<Vec<_>>::new());
        assert_eq!(steps(&both[..1], "b", Some(&b)), [both.to_vec()]);
        assert_eq!(steps(&both, "b", None), [vec![a.clone()]]);
        let new = entry("b", "2");
        assert_eq!(steps(&both, "b", Some(&new)), [vec![a.clone()], vec![a, new]]);
    }

    #[test]
    fn topology_labels_are_added_but_never_changed() {
        let mut node = Node::default();
        let first = patch(&node, "d", Some(&info("d", "i-1", "a", 0))).unwrap().unwrap();
        let expected = json!({"metadata": {"labels": {"example.com/zone": "a"},
            "annotations": {NODE_IDS: "{\"d\":\"i-1\"}"}}});
        assert_eq!(first, expected);
        node.metadata = serde_json::from_value(expected["metadata"].clone()).unwrap();
        assert_eq!(patch(&node, "d", Some(&info("d", "i-1", "a", 0))).unwrap(), None);
        let why = "detected topology value collision: driver reported \"example.com/zone\":\"b\" \
            but existing label is \"example.com/zone\":\"a\"";
        assert_eq!(patch(&node, "d", Some(&info("d", "i-1", "b", 0))).error_text(), why);
        let gone = json!({"metadata": {"labels": {}, "annotations": {NODE_IDS: null}}});
        assert_eq!(patch(&node, "d", None).unwrap(), Some(gone));
    }
}
