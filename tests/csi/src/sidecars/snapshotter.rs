//! snapshot-controller and csi-snapshotter: creates a VolumeSnapshotContent for each VolumeSnapshot, and a snapshot of
//! the volume for each content. Their CRDs may be missing or installed later.

use super::{
    Failure, Sidecar, changes, finalizers, follow, has_finalizer, provisioner::bytes, reference,
};
use futures::StreamExt;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use kube::api::{
    ApiResource, DeleteParams, DynamicObject, ListParams, Patch, PatchParams, PostParams,
};
use kube::core::GroupVersionKind;
use kube::{Api, Client, ResourceExt};
use kube_runtime::{WatchStreamExt, watcher};
use rkube_api::claims::volume_name;
use rkube_proto::csi::{CreateSnapshotRequest, DeleteSnapshotRequest};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Finalizers on a snapshot and on its content, while the other exists.
const BOUND: [&str; 2] = [
    "snapshot.storage.kubernetes.io/volumesnapshot-bound-protection",
    "snapshot.storage.kubernetes.io/volumesnapshotcontent-bound-protection",
];
/// Annotation on a content whose snapshot is being deleted.
const BEING_DELETED: &str = "snapshot.storage.kubernetes.io/volumesnapshot-being-deleted";

fn api(client: &Client, kind: &str, namespace: Option<&str>) -> Api<DynamicObject> {
    let kind = GroupVersionKind::gvk("snapshot.storage.k8s.io", "v1", kind);
    let resource = ApiResource::from_gvk(&kind);
    match namespace {
        Some(namespace) => Api::namespaced_with(client.clone(), namespace, &resource),
        None => Api::all_with(client.clone(), &resource),
    }
}

fn watch(api: Api<DynamicObject>) -> futures::stream::BoxStream<'static, ()> {
    watcher(api, watcher::Config::default()).default_backoff().map(drop).boxed()
}

pub(super) async fn run(sidecar: &Sidecar) {
    let client = &sidecar.client;
    let snapshots = api(client, "VolumeSnapshot", None);
    let contents = api(client, "VolumeSnapshotContent", None);
    let claims: Api<PersistentVolumeClaim> = Api::all(client.clone());
    let all = vec![watch(snapshots.clone()), watch(contents.clone()), changes(claims)];
    let any = ListParams::default();
    follow("snapshotter", all, async || {
        let all = match snapshots.list(&any).await {
            // The CRDs are not installed.
            Err(kube::Error::Api(status)) if status.code == 404 => return Ok(Vec::new()),
            listed => listed?,
        };
        let mut failures = Vec::new();
        for snapshot in all {
            failures.extend(sidecar.snapshot(&snapshot).await.err());
        }
        for content in contents.list(&any).await? {
            if content.data["spec"]["driver"] == sidecar.driver {
                failures.extend(sidecar.content_of(&content).await.err());
            }
        }
        Ok(failures)
    })
    .await;
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

impl Sidecar {
    /// The driver's handle of a snapshot that is ready.
    pub(super) async fn snapshot_handle(
        &self,
        namespace: &str,
        name: &str,
    ) -> Result<String, Failure> {
        let snapshot = api(&self.client, "VolumeSnapshot", Some(namespace)).get(name).await?;
        let status = &snapshot.data["status"];
        if status["readyToUse"] != true {
            return Err(format!("snapshot {name} is not Ready").into());
        }
        let content = text(&status["boundVolumeSnapshotContentName"]);
        let content = api(&self.client, "VolumeSnapshotContent", None).get(content).await?;
        Ok(text(&content.data["status"]["snapshotHandle"]).to_owned())
    }

    /// Reconciles a snapshot as snapshot-controller does.
    async fn snapshot(&self, snapshot: &DynamicObject) -> Result<(), Failure> {
        let namespace = snapshot.namespace().unwrap_or_default();
        let snapshots = api(&self.client, "VolumeSnapshot", Some(&namespace));
        let contents = api(&self.client, "VolumeSnapshotContent", None);
        let name = format!("snapcontent-{}", snapshot.uid().unwrap_or_default());
        let content = contents.get_opt(&name).await?;
        let params = PatchParams::default();
        if snapshot.metadata.deletion_timestamp.is_some() {
            if let Some(content) = content {
                if content.metadata.deletion_timestamp.is_none() {
                    let mark = json!({"metadata": {"annotations": {BEING_DELETED: "yes"}}});
                    contents.patch(&name, &params, &Patch::Merge(mark)).await?;
                    contents.delete(&name, &DeleteParams::default()).await?;
                }
            } else if has_finalizer(snapshot, BOUND[0]) {
                let patch = Patch::Merge(finalizers(snapshot, BOUND[0], false));
                snapshots.patch(&snapshot.name_any(), &params, &patch).await?;
            }
            return Ok(());
        }
        let Some(content) = content else {
            if !has_finalizer(snapshot, BOUND[0]) {
                let patch = Patch::Merge(finalizers(snapshot, BOUND[0], true));
                snapshots.patch(&snapshot.name_any(), &params, &patch).await?;
            }
            return self.bind(snapshot, &name).await;
        };
        let status = &content.data["status"];
        let wanted = json!({"boundVolumeSnapshotContentName": name,
            "readyToUse": status["readyToUse"] == true,
            "restoreSize": status["restoreSize"].as_i64().map(bytes),
            "creationTime": status["creationTime"].as_i64()
                .and_then(|at| Timestamp::from_nanosecond(at.into()).ok())
                .map(|at| Timestamp::from_second(at.as_second()).unwrap_or(at).to_string())});
        let has = &snapshot.data["status"];
        let is_current = |(key, value): (&String, &Value)| value.is_null() || has[key] == *value;
        if !wanted.as_object().is_some_and(|all| all.iter().all(is_current)) {
            let patch = Patch::Merge(json!({"status": wanted}));
            snapshots.patch_status(&snapshot.name_any(), &params, &patch).await?;
        }
        Ok(())
    }

    /// Creates the VolumeSnapshotContent of a snapshot.
    async fn bind(&self, snapshot: &DynamicObject, name: &str) -> Result<(), Failure> {
        let namespace = snapshot.namespace().unwrap_or_default();
        let spec = &snapshot.data["spec"];
        let class = text(&spec["volumeSnapshotClassName"]);
        let class = api(&self.client, "VolumeSnapshotClass", None).get(class).await?;
        if class.data["driver"] != self.driver {
            return Ok(());
        }
        let claims: Api<PersistentVolumeClaim> = Api::namespaced(self.client.clone(), &namespace);
        let claim = claims.get(text(&spec["source"]["persistentVolumeClaimName"])).await?;
        let volumes: Api<PersistentVolume> = Api::all(self.client.clone());
        let volume = volumes.get(volume_name(&claim)).await?;
        let source = self.source(&volume).ok_or("the claim's volume is another driver's")?;
        let content: DynamicObject = serde_json::from_value(json!({
            "apiVersion": "snapshot.storage.k8s.io/v1", "kind": "VolumeSnapshotContent",
            "metadata": {"name": name, "finalizers": [BOUND[1]]},
            "spec": {
                "deletionPolicy": class.data["deletionPolicy"], "driver": self.driver,
                "source": {"volumeHandle": source.volume_handle},
                "volumeSnapshotClassName": class.name_any(),
                "volumeSnapshotRef": {"apiVersion": "snapshot.storage.k8s.io/v1",
                    "kind": "VolumeSnapshot", "name": snapshot.name_any(),
                    "namespace": namespace, "uid": snapshot.uid()},
            },
        }))?;
        let contents = api(&self.client, "VolumeSnapshotContent", None);
        contents.create(&PostParams::default(), &content).await?;
        Ok(())
    }

    /// Reconciles a content as csi-snapshotter does.
    async fn content_of(&self, content: &DynamicObject) -> Result<(), Failure> {
        let contents = api(&self.client, "VolumeSnapshotContent", None);
        let name = content.name_any();
        let params = PatchParams::default();
        let spec = &content.data["spec"];
        let status = &content.data["status"];
        let class = api(&self.client, "VolumeSnapshotClass", None);
        let class = class.get_opt(text(&spec["volumeSnapshotClassName"])).await?;
        let parameters: BTreeMap<String, String> = class
            .and_then(|class| serde_json::from_value(class.data["parameters"].clone()).ok())
            .unwrap_or_default();
        let get =
            |what: &str| parameters.get(&format!("csi.storage.k8s.io/snapshotter-secret-{what}"));
        let secret = get("name").zip(get("namespace")).map(|(name, ns)| reference(name, ns));
        let secrets = self.secret(secret.as_ref()).await?;
        if content.metadata.deletion_timestamp.is_some() {
            if !has_finalizer(content, BOUND[1]) {
                return Ok(());
            }
            if spec["deletionPolicy"] == "Delete" {
                let snapshot_id = text(&status["snapshotHandle"]).to_owned();
                let request = DeleteSnapshotRequest { snapshot_id, secrets };
                self.controller.clone().delete_snapshot(request).await?;
            }
            let patch = Patch::Merge(finalizers(content, BOUND[1], false));
            contents.patch(&name, &params, &patch).await?;
            return Ok(());
        }
        if status["readyToUse"] == true {
            return Ok(());
        }
        let request = CreateSnapshotRequest {
            source_volume_id: text(&spec["source"]["volumeHandle"]).to_owned(),
            name: format!("snapshot-{}", text(&spec["volumeSnapshotRef"]["uid"])),
            secrets,
            parameters: parameters
                .into_iter()
                .filter(|(key, _)| !key.starts_with("csi.storage.k8s.io/"))
                .collect(),
        };
        let response = self.controller.clone().create_snapshot(request).await?.into_inner();
        let made = response.snapshot.ok_or("the driver gave no snapshot")?;
        let created = made.creation_time.map_or(0, |at| at.seconds * 1_000_000_000);
        let status = json!({"snapshotHandle": made.snapshot_id, "readyToUse": made.ready_to_use,
            "restoreSize": made.size_bytes, "creationTime": created});
        contents.patch_status(&name, &params, &Patch::Merge(json!({"status": status}))).await?;
        Ok(())
    }
}
