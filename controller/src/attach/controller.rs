//! The attach/detach controller: builds the reconciler's view from the caches and executes its actions.

use super::plan::{Action, Reconciler, View, is_in_use, is_reported, needs_volumes};
use crate::{
    claim::{
        if_same_version, ignore_already_exists, ignore_not_found, stale_cache_error, this_object,
    },
    common::name,
    context::Context,
    node::{condition, is_out_of_service},
    volume::claims_of,
};
use async_trait::async_trait;
use jiff::Timestamp;
use k8s_openapi::{
    api::{
        core::v1::{
            AttachedVolume, CSIPersistentVolumeSource, Node, PersistentVolume,
            PersistentVolumeClaim,
        },
        storage::v1::{CSIDriver, VolumeAttachment, VolumeAttachmentSource, VolumeAttachmentSpec},
    },
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use kube::api::{DeleteParams, ListParams};
use parking_lot::Mutex;
use rkube_api::{
    claims::volume_name,
    csi::{attachment_name, hash, unique_name},
};
use rkube_runtime::{
    ActError, Cached, Change, Client, ClientError, Clock, Controller, Index, ObjectKey, Pod,
    Recorder, Store, WorkQueue,
};
use serde_json::json;
use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

/// Label with a hash of the volume's name, for listing all attachments of a volume from the API server.
const VOLUME_LABEL: &str = "rkube.io/volume";

#[derive(Clone)]
pub(super) struct Attacher {
    pub client: Client,
    pub events: Recorder,
    pub clock: Arc<dyn Clock>,
    pub pods: Store<Pod>,
    pub claims: Store<PersistentVolumeClaim>,
    pub volumes: Store<PersistentVolume>,
    pub attachments: Store<VolumeAttachment>,
    pub nodes: Store<Node>,
    pub drivers: Store<CSIDriver>,
    /// Since when a volume has been attached to a node without a pod that uses it, by volume and node name.
    pub unused: Arc<Mutex<HashMap<(String, String), Timestamp>>>,
    /// Serializes writes to a node's `volumesAttached`, because the list is replaced as a whole.
    pub reports: Arc<tokio::sync::Mutex<()>>,
}

/// Runs the controller until the future is dropped.
pub(crate) async fn start(ctx: Context) {
    let attacher = Attacher {
        client: ctx.client.clone(),
        events: ctx.recorder("attachdetach-controller"),
        clock: ctx.clock.clone(),
        pods: ctx.caches.store(),
        claims: ctx.caches.store(),
        volumes: ctx.caches.store(),
        attachments: ctx.caches.store(),
        nodes: ctx.caches.store(),
        drivers: ctx.caches.store(),
        unused: Arc::default(),
        reports: Arc::default(),
    };
    attacher.pods.wait_synced().await;
    attacher.claims.wait_synced().await;
    attacher.volumes.wait_synced().await;
    attacher.attachments.wait_synced().await;
    attacher.nodes.wait_synced().await;
    attacher.drivers.wait_synced().await;
    let queue = WorkQueue::new("attachdetach", &ctx.metrics);
    attacher.feed(&queue);
    ctx.run(attacher, queue, 8).await;
}

fn csi(volume: &PersistentVolume) -> Option<&CSIPersistentVolumeSource> {
    volume.spec.as_ref()?.csi.as_ref()
}

/// The unique name by which nodes report the volume.
fn name_of(volume: &PersistentVolume) -> Option<String> {
    csi(volume).map(|csi| unique_name(&csi.driver, &csi.volume_handle))
}

/// The fields of a node that this controller depends on. Its status changes constantly for other reasons.
fn relevant_fields(node: &Node) -> impl PartialEq + '_ {
    let status = node.status.as_ref();
    let lists = status.map(|status| (&status.volumes_in_use, &status.volumes_attached));
    (lists, condition(node, "Ready") == "True", is_out_of_service(node))
}

impl Attacher {
    fn feed(&self, queue: &WorkQueue<String>) {
        queue.feed(&self.volumes, |change: &Change<PersistentVolume>| {
            change.both().filter_map(|volume| name_of(volume)).collect()
        });
        let all = self.clone();
        queue.feed(&self.claims, move |change: &Change<PersistentVolumeClaim>| {
            change.both().filter_map(|claim| all.named(volume_name(claim))).collect()
        });
        let all = self.clone();
        queue.feed(&self.pods, move |change: &Change<Pod>| {
            change.latest().map_or(Vec::new(), |pod| all.of_pod(pod))
        });
        let all = self.clone();
        queue.feed(&self.attachments, move |change: &Change<VolumeAttachment>| {
            change.latest().and_then(|a| all.of_attachment(a)).into_iter().collect()
        });
        let all = self.clone();
        queue.feed(&self.nodes, move |change: &Change<Node>| {
            if let (Some(old), Some(new)) = (&change.old, &change.new)
                && relevant_fields(old) == relevant_fields(new)
            {
                return Vec::new();
            }
            all.of_node(&change.key.name)
        });
        let volumes = self.volumes.clone();
        queue.feed(&self.drivers, move |change: &Change<CSIDriver>| {
            let is_its = |volume: &&Arc<PersistentVolume>| {
                csi(volume).is_some_and(|csi| csi.driver == change.key.name)
            };
            volumes.list().iter().filter(is_its).filter_map(|volume| name_of(volume)).collect()
        });
    }

    fn named(&self, volume: &str) -> Option<String> {
        name_of(self.volumes.named("", volume)?.as_ref())
    }

    fn of_pod(&self, pod: &Pod) -> Vec<String> {
        if pod.node().is_none() {
            return Vec::new();
        }
        let namespace = pod.metadata.namespace.as_deref().unwrap_or("");
        let claims = claims_of(pod).filter_map(|claim| self.claims.named(namespace, &claim));
        claims.filter_map(|claim| self.named(volume_name(&claim))).collect()
    }

    fn of_attachment(&self, attachment: &VolumeAttachment) -> Option<String> {
        self.named(attachment.spec.source.persistent_volume_name.as_deref()?)
    }

    /// The volumes that are attached to a node or should be.
    fn of_node(&self, node: &str) -> Vec<String> {
        let attachments = self.attachments.by_index(Index::Node, node);
        let attached = attachments.iter().filter_map(|a| self.of_attachment(a));
        let pods = self.pods.by_index(Index::Node, node);
        attached.chain(pods.iter().flat_map(|pod| self.of_pod(pod))).collect()
    }

    /// Whether the driver's volumes need attaching. Without a CSIDriver object they do.
    fn attaches(&self, driver: &str) -> bool {
        let driver = self.drivers.named("", driver);
        driver.and_then(|driver| driver.spec.attach_required).unwrap_or(true)
    }

    /// The scheduled pods that use the volume.
    fn users(&self, volume: &PersistentVolume) -> Vec<Arc<Pod>> {
        let reference = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref());
        let Some(reference) = reference else { return Vec::new() };
        let part = |text: &Option<String>| text.clone().unwrap_or_default();
        let key = ObjectKey::new(part(&reference.namespace), part(&reference.name));
        let claim = self.claims.get(&key);
        let is_bound = claim.is_some_and(|claim| {
            volume_name(&claim) == name(&volume.metadata) && claim.metadata.uid == reference.uid
        });
        let mut pods = self.pods.by_index(Index::Claim, &key.to_string());
        pods.retain(|pod| is_bound && pod.node().is_some() && needs_volumes(pod));
        pods
    }

    /// Since when the volume has been unused on each node.
    fn unused(&self, key: &str, nodes: Vec<&String>) -> BTreeMap<String, Timestamp> {
        let mut all = self.unused.lock();
        let now = self.clock.now();
        all.retain(|(volume, node), _| volume != key || nodes.contains(&node));
        let mut since = |node: &String| *all.entry((key.to_owned(), node.clone())).or_insert(now);
        nodes.into_iter().map(|node| (node.clone(), since(node))).collect()
    }

    /// Verifies with a live read that the volume is attached to the node; the cached attachment may be stale.
    async fn check_attached(&self, view: &View, node: &str) -> Result<(), ClientError> {
        for attachment in view.attachments.iter().filter(|a| a.spec.node_name == node) {
            let key = ObjectKey::of(&attachment.metadata);
            let live = self.client.get_live::<VolumeAttachment>(&key).await?;
            let holds = |live: &VolumeAttachment| {
                live.metadata.deletion_timestamp.is_none()
                    && live.status.as_ref().is_some_and(|status| status.attached)
            };
            if !live.as_ref().is_some_and(holds) {
                return Err(stale_cache_error::<VolumeAttachment>(&key));
            }
        }
        Ok(())
    }

    /// Adds a volume to, or removes it from, the node's `volumesAttached`. Returns the node as of that write.
    async fn report(
        &self,
        node: &str,
        volume: &str,
        is_attached: bool,
    ) -> Result<Option<Node>, ActError> {
        let _alone = self.reports.lock().await;
        let key = ObjectKey::cluster(node);
        let Some(live) = self.client.get_live::<Node>(&key).await? else { return Ok(None) };
        if is_reported(&live, volume) == is_attached {
            return Ok(Some(live));
        }
        let status = live.status.as_ref();
        let mut all = status.and_then(|s| s.volumes_attached.clone()).unwrap_or_default();
        if is_attached {
            all.push(AttachedVolume { name: volume.into(), device_path: String::new() });
        } else {
            all.retain(|attached| attached.name != volume);
        }
        all.sort_by(|one, other| one.name.cmp(&other.name));
        let patch = if_same_version(&live.metadata, json!({"status": {"volumesAttached": all}}));
        Ok(Some(self.client.patch_status::<Node>(&key, patch).await?))
    }

    async fn attach(&self, view: &View, node: &str, is_exclusive: bool) -> Result<(), ActError> {
        let Some(csi) = csi(&view.volume) else { return Ok(()) };
        // Label values are limited to 63 characters.
        let mark = hash(&[&view.name])[..32].to_owned();
        if is_exclusive {
            // The cache may not yet have an attachment whose create response was lost.
            let api = VolumeAttachment::api(self.client.kube().clone(), "");
            let same = ListParams::default().labels(&format!("{VOLUME_LABEL}={mark}"));
            let key = ObjectKey::cluster(view.name.clone());
            let all =
                api.list(&same).await.map_err(ClientError::of::<VolumeAttachment>("list", &key))?;
            if all.items.iter().any(|other| other.spec.node_name != node) {
                return Err(stale_cache_error::<VolumeAttachment>(&key).into());
            }
        }
        let attachment = VolumeAttachment {
            metadata: ObjectMeta {
                name: Some(attachment_name(&csi.driver, &csi.volume_handle, node)),
                labels: Some(BTreeMap::from([(VOLUME_LABEL.to_owned(), mark)])),
                ..ObjectMeta::default()
            },
            spec: VolumeAttachmentSpec {
                attacher: csi.driver.clone(),
                node_name: node.to_owned(),
                source: VolumeAttachmentSource {
                    persistent_volume_name: view.volume.metadata.name.clone(),
                    ..VolumeAttachmentSource::default()
                },
            },
            status: None,
        };
        Ok(ignore_already_exists(self.client.create(&attachment).await)?)
    }

    /// Deletes an attachment. The volume is first removed from the node's `volumesAttached`; if the node has started to
    /// use it by then, nothing is deleted.
    async fn detach(
        &self,
        view: &View,
        attachment: &VolumeAttachment,
        is_forced: bool,
    ) -> Result<(), ActError> {
        let key = ObjectKey::of(&attachment.metadata);
        let node = self.report(&attachment.spec.node_name, &view.name, false).await?;
        // A node that was considered lost may have come back.
        let counts = |node: &Node| !is_forced || condition(node, "Ready") == "True";
        if node.is_some_and(|node| is_in_use(&node, &view.name) && counts(&node)) {
            return Err(stale_cache_error::<VolumeAttachment>(&key).into());
        }
        let params = DeleteParams::default().preconditions(this_object(&attachment.metadata));
        Ok(ignore_not_found(self.client.delete::<VolumeAttachment>(&key, &params).await)?)
    }
}

#[async_trait]
impl Controller for Attacher {
    type Key = String;
    type Reconciler = Reconciler;

    fn name(&self) -> &'static str {
        "attachdetach"
    }

    fn reconciler(&self) -> &Reconciler {
        &Reconciler
    }

    fn view(&self, key: &String) -> Option<View> {
        // Two PersistentVolumes may refer to the same CSI volume.
        let mut volumes = self.volumes.by_index(Index::Volume, key);
        volumes.sort_by(|one, other| one.metadata.name.cmp(&other.metadata.name));
        let volume = volumes.first()?.clone();
        let attachments: Vec<_> = volumes
            .iter()
            .flat_map(|volume| self.attachments.by_index(Index::Volume, name(&volume.metadata)))
            .collect();
        let mut users = BTreeMap::<String, Vec<Arc<Pod>>>::new();
        if self.attaches(&csi(&volume)?.driver) {
            for pod in volumes.iter().flat_map(|volume| self.users(volume)) {
                users.entry(pod.node().unwrap_or_default().to_owned()).or_default().push(pod);
            }
        }
        users.values_mut().for_each(|pods| pods.sort_by_key(|pod| pod.metadata.uid.clone()));
        let attached = || attachments.iter().map(|attachment| &attachment.spec.node_name);
        let nodes = users.keys().chain(attached());
        let nodes = nodes.filter_map(|node| Some((node.clone(), self.nodes.named("", node)?)));
        let nodes = nodes.collect();
        let unused = attached().filter(|node| !users.contains_key(*node)).collect();
        let unused = self.unused(key, unused);
        Some(View { name: key.clone(), volume, users, attachments, nodes, unused })
    }

    async fn act(&self, _key: &String, view: &View, action: Action) -> Result<(), ActError> {
        match action {
            Action::Attach(node, is_alone) => self.attach(view, &node, is_alone).await,
            Action::Detach(attachment) => self.detach(view, &attachment, false).await,
            Action::ForceDetach(attachment) => self.detach(view, &attachment, true).await,
            Action::Report(node, may) => {
                if may {
                    self.check_attached(view, &node).await?;
                }
                self.report(&node, &view.name, may).await.map(drop)
            }
            Action::RecordEvent(pod, kind, reason, message) => {
                self.events.event(pod.as_ref(), kind, reason, &message);
                Ok(())
            }
        }
    }
}
