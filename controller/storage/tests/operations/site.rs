//! A cluster with the nodes a and b, and applications that have two claims each.

use crate::activity::Activity;
use crate::nodes::{Nodes, State, connection};
use anyhow::Result;
use futures::StreamExt;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{
    Namespace, Node, PersistentVolume, PersistentVolumeClaim, Pod, ServiceAccount,
};
use k8s_openapi::api::storage::v1::StorageClass;
use kube::api::{Patch, PatchParams};
use kube::{Api, Resource, ResourceExt};
use parking_lot::Mutex;
use rkube_api::claims::{LOCAL_FREE, LOCAL_NODE, LOCAL_PROVISIONER, PROVISIONED_BY, affinity_to};
use rkube_api::extensions::standby::{NODE_LABEL, Policy, ROLES, Roles};
use rkube_apiserver::{ApiServer, ApiServerConfig, HexId};
use rkube_runtime::{Caches, Metrics};
use rkube_storage::{ClaimMetrics, Cluster, Intent, Session};
use rkube_streaming::link::{Frame, Receiver, Sender};
use rkube_wire::volumes::settings::{Key, Settings, first_lineage};
use rkube_wire::volumes::standby::{Assignment, Checkpoint};
use rkube_wire::volumes::{Action, Backup, Request, Source};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::task::JoinHandle;

pub use rkube_testing::volumes::CLAIMS;

pub const LOCATION: &str = "https://bucket/site";

pub struct Site {
    pub client: kube::Client,
    pub cluster: Cluster,
    pub nodes: Nodes,
    pub activity: Arc<Activity>,
    pub server: Arc<ApiServer>,
    applications: AtomicUsize,
    _dir: tempfile::TempDir,
}

pub async fn create<K>(api: Api<K>, object: Value) -> K
where
    K: Resource + Clone + DeserializeOwned + serde::Serialize + Debug,
{
    api.create(&Default::default(), &serde_json::from_value(object).unwrap()).await.unwrap()
}

/// No backup or verification is due during a test, unless it takes ten minutes.
pub fn settings(location: &str) -> Settings {
    let key = Key([0; 32]);
    Settings {
        member: "a".into(),
        cluster: None,
        lineage: first_lineage(),
        root: key.root_in(location),
        key,
        credentials: BTreeMap::new(),
        marker: None,
        schedule: Some("0 0 29 2 *".into()),
        suspension: None,
        keep: 2,
        verify_interval_seconds: None,
        former_root: None,
    }
}

impl Site {
    pub async fn start() -> Self {
        let site = Site::open(tempfile::tempdir().unwrap(), Arc::default()).await;
        for name in ["a", "b"] {
            site.add_node(name, "True").await;
        }
        site.add_node("down", "Unknown").await;
        site.publish(LOCATION).await;
        site
    }

    /// Starts the cluster in a data directory, which may be empty.
    pub async fn open(dir: tempfile::TempDir, state: Arc<Mutex<State>>) -> Self {
        let server = ApiServer::start(ApiServerConfig::new(dir.path())).await.unwrap();
        let activity = Arc::<Activity>::default();
        let client = activity.client(&server);
        let id = HexId(server.store().identity().cluster_id).to_string();
        let nodes = Nodes::new(state, client.clone(), id);
        let cluster = Cluster::new(client.clone(), Arc::new(nodes.clone()));
        let applications = AtomicUsize::new(0);
        Site { client, cluster, nodes, activity, server, applications, _dir: dir }
    }

    pub fn node_objects(&self) -> Api<Node> {
        Api::all(self.client.clone())
    }

    pub async fn add_node(&self, name: &str, ready: &str) {
        let free_bytes = (1_u64 << 40).to_string();
        let metadata = json!({"name": name, "labels": {NODE_LABEL: "true"}, "annotations": {LOCAL_FREE: free_bytes}});
        let version = rkube_process::version::of_kubernetes(rkube_api::version::API);
        let status = json!({"conditions": [{"type": "Ready", "status": ready}], "nodeInfo": {"kubeletVersion": version}});
        create(self.node_objects(), json!({"metadata": metadata, "status": status})).await;
        let untainted = Patch::Merge(json!({"spec": {"taints": null}}));
        self.node_objects().patch(name, &PatchParams::default(), &untainted).await.unwrap();
    }

    pub async fn publish(&self, location: &str) {
        self.publish_settings(Settings { verify_interval_seconds: Some(10), ..settings(location) })
            .await;
    }

    pub async fn publish_settings(&self, settings: Settings) {
        rkube_storage::publish(&self.cluster, "a", &Intent::Enabled(settings)).await;
    }

    pub fn volumes(&self) -> Api<PersistentVolume> {
        Api::all(self.client.clone())
    }

    /// Runs the leader's controllers until `steps` have ended, which must take less than `limit`.
    pub async fn lead_during(&self, limit: Duration, steps: impl Future<Output = ()>) {
        let caches = Caches::new(self.client.clone());
        let _end = caches.end_on_drop();
        let metrics = Metrics::default();
        let claim_metrics = ClaimMetrics::default();
        tokio::select! {
            () = rkube_storage::lead(self.cluster.clone(), &caches, &metrics, &claim_metrics) => unreachable!(),
            result = tokio::time::timeout(limit, steps) => result.expect("the leader did its work in time"),
        }
    }

    pub fn leases(&self) -> Api<Lease> {
        Api::namespaced(self.client.clone(), "kube-system")
    }

    /// An application in a new namespace, whose pod runs on `node`.
    pub async fn application(&self, node: &str) -> Application<'_> {
        let application = self.namespace().await;
        for claim in CLAIMS {
            application.create_claim(claim, node, "1Gi").await;
        }
        application.start_pod().await;
        application
    }

    /// An application without claims and pods.
    pub async fn namespace(&self) -> Application<'_> {
        let namespace = format!("n{}", self.applications.fetch_add(1, Ordering::Relaxed));
        self.create_namespace(namespace).await
    }

    pub async fn create_namespace(&self, namespace: String) -> Application<'_> {
        create(
            Api::<Namespace>::all(self.client.clone()),
            json!({"metadata": {"name": namespace}}),
        )
        .await;
        let accounts = Api::<ServiceAccount>::namespaced(self.client.clone(), &namespace);
        create(
            accounts,
            json!({"metadata": {"name": "default"}, "automountServiceAccountToken": false}),
        )
        .await;
        Application { site: self, namespace }
    }
}

pub struct Application<'a> {
    pub site: &'a Site,
    pub namespace: String,
}

#[derive(Clone, Copy, PartialEq)]
pub enum User {
    Administrator,
    /// Has all permissions in the namespace.
    Tenant,
}

/// A request that a member is executing.
pub struct Call {
    pub member: JoinHandle<()>,
    pub to: Sender,
    pub from: Receiver,
    pub warnings: Vec<String>,
}

impl Call {
    pub async fn result(&mut self) -> Result<Value> {
        loop {
            match self.from.next().await? {
                Frame::Message(result) => return Ok(result),
                Frame::Warning(text) => self.warnings.push(text),
                _ => {}
            }
        }
    }
}

impl Application<'_> {
    pub fn claims(&self) -> Api<PersistentVolumeClaim> {
        Api::namespaced(self.site.client.clone(), &self.namespace)
    }

    pub fn pods(&self) -> Api<Pod> {
        Api::namespaced(self.site.client.clone(), &self.namespace)
    }

    pub fn volume_name(&self, claim: &str) -> String {
        format!("{}-{claim}", self.namespace)
    }

    pub async fn create_claim(&self, name: &str, node: &str, size: &str) {
        self.create_claim_of_class("local", name, node, size).await;
    }

    pub async fn create_claim_of_class(&self, class: &str, name: &str, node: &str, size: &str) {
        let volume = self.volume_name(name);
        let spec = json!({"storageClassName": class, "accessModes": ["ReadWriteOnce"], "volumeName": volume,
            "resources": {"requests": {"storage": size}}});
        let claim = create(self.claims(), json!({"metadata": {"name": name}, "spec": spec})).await;
        let metadata = serde_json::from_value(json!({"name": node})).unwrap();
        let mut object = json!({
            "metadata": {"name": volume, "annotations": {PROVISIONED_BY: LOCAL_PROVISIONER, LOCAL_NODE: node}},
            "spec": {"storageClassName": class, "accessModes": ["ReadWriteOnce"], "capacity": {"storage": size},
                "claimRef": claim.object_ref(&()), "local": {"path": format!("/{node}/{volume}")},
                "nodeAffinity": affinity_to(&metadata)},
        });
        let class = Api::<StorageClass>::all(self.site.client.clone()).get(class).await.unwrap();
        if let Some(policy) = Policy::of(&class) {
            object["metadata"]["annotations"][ROLES] = Roles::new(node, policy).text().into();
        }
        create(self.site.volumes(), object).await;
        let bound = Patch::Merge(json!({"status": {"phase": "Bound"}}));
        self.claims().patch_status(name, &PatchParams::default(), &bound).await.unwrap();
        self.write_claim(name, "").await;
    }

    /// No controller runs, so this removes the finalizers.
    pub async fn delete_claim(&self, name: &str) {
        let volume = self.volume_name(name);
        let unprotected = Patch::Merge(json!({"metadata": {"finalizers": null}}));
        self.claims().patch(name, &PatchParams::default(), &unprotected).await.unwrap();
        self.claims().delete(name, &Default::default()).await.unwrap();
        self.site.volumes().patch(&volume, &PatchParams::default(), &unprotected).await.unwrap();
        self.site.volumes().delete(&volume, &Default::default()).await.unwrap();
    }

    /// Gives both volumes a standby copy with this data on b.
    pub async fn replicate(&self, data: &str) {
        let policy = Policy { interval_seconds: 60, automatic: false, max_data_loss_seconds: 300 };
        for claim in CLAIMS {
            let primary = self.node(claim).await;
            let roles = Roles::new(&primary, policy).with_roles(&primary, Some("b"));
            let patch = Patch::Merge(json!({"metadata": {"annotations": {ROLES: roles.text()}}}));
            self.site
                .volumes()
                .patch(&self.volume_name(claim), &PatchParams::default(), &patch)
                .await
                .unwrap();
            let volume = self.volume_name(claim);
            let copy = Checkpoint {
                snapshot: "1".into(),
                time: jiff::Timestamp::UNIX_EPOCH,
                epoch: roles.epoch,
                standby: "b".into(),
            };
            let assignment = Assignment {
                volume: volume.clone(),
                roles,
                bytes: 0,
                address: None,
                group: String::new(),
                release: false,
            };
            let mut state = self.site.nodes.state.lock();
            let now = state.now;
            let disk = state.disks.entry("b".into()).or_default();
            disk.assign("b", assignment, now);
            disk.replicas.get_mut(&volume).unwrap().copy = Some(copy);
            disk.copies.insert(volume, data.into());
        }
    }

    /// Replaces the pod, as its controller would.
    pub async fn start_pod(&self) {
        self.stop_pod().await;
        self.create_pod(Some(&self.node("data").await)).await;
    }

    /// The pod has no grace period, so that it needs no kubelet.
    pub async fn create_pod(&self, node: Option<&str>) -> Pod {
        let owner = json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "db", "uid": "1", "controller": true});
        let volumes = CLAIMS
            .map(|claim| json!({"name": claim, "persistentVolumeClaim": {"claimName": claim}}));
        let spec = json!({"nodeName": node, "terminationGracePeriodSeconds": 0, "volumes": volumes,
            "containers": [{"name": "c", "image": "db"}]});
        create(
            self.pods(),
            json!({"metadata": {"name": "db-0", "ownerReferences": [owner]}, "spec": spec}),
        )
        .await
    }

    pub async fn stop_pod(&self) {
        self.pods().delete_collection(&Default::default(), &Default::default()).await.unwrap();
    }

    pub async fn node(&self, claim: &str) -> String {
        self.site.volumes().get(&self.volume_name(claim)).await.unwrap().annotations()[LOCAL_NODE]
            .clone()
    }

    pub async fn write_claim(&self, claim: &str, data: &str) {
        let node = self.node(claim).await;
        let mut state = self.site.nodes.state.lock();
        state.disks.entry(node).or_default().volumes.insert(self.volume_name(claim), data.into());
    }

    pub async fn write(&self, data: &str) {
        for claim in CLAIMS {
            self.write_claim(claim, data).await;
        }
    }

    /// Removes a volume from its node.
    pub async fn lose(&self, claim: &str) {
        let node = self.node(claim).await;
        self.site
            .nodes
            .state
            .lock()
            .disks
            .get_mut(&node)
            .unwrap()
            .volumes
            .remove(&self.volume_name(claim));
    }

    /// What a new pod would find in each claim, such as `a:old a:old`.
    pub async fn read(&self) -> String {
        let mut found = Vec::new();
        for claim in CLAIMS {
            let node = self.node(claim).await;
            let volume = self.volume_name(claim);
            let state = self.site.nodes.state.lock();
            let data = state
                .disks
                .get(&node)
                .and_then(|disk| disk.volumes.get(&volume).or(disk.copies.get(&volume)));
            found.push(format!("{node}:{}", data.map_or("lost", String::as_str)));
        }
        found.join(" ")
    }

    /// Whether any node has this data of a claim, as the volume or as previous data.
    pub fn has_kept(&self, claim: &str, data: &str) -> bool {
        let volume = self.volume_name(claim);
        self.site.nodes.state.lock().disks.values().any(|disk| {
            let previous =
                disk.previous.iter().filter(|((name, _), _)| *name == volume).map(|(_, data)| data);
            previous.chain(disk.volumes.get(&volume)).any(|kept| kept == data)
        })
    }

    /// Sends a request to a member of its own. An archive has the data `imported`.
    pub async fn start(&self, claim: &str, action: Action) -> Call {
        self.start_as(User::Administrator, claim, action).await
    }

    pub async fn start_as(&self, user: User, claim: &str, action: Action) -> Call {
        let [(to, from), link] = connection();
        if let Action::Replace(Source::Archive) = action {
            to.send(Frame::Data("imported".into())).await.unwrap();
            to.send(Frame::message(&())).await.unwrap();
        }
        let request = Request { namespace: self.namespace.clone(), claim: claim.into(), action };
        let is_administrator = user == User::Administrator;
        let session = Session { request, user: "admin".into(), is_administrator, link };
        let sessions = futures::stream::iter([session]).chain(futures::stream::pending());
        let member =
            tokio::spawn(rkube_storage::serve(self.site.cluster.clone(), sessions.boxed()));
        Call { member, to, from, warnings: Vec::new() }
    }

    pub async fn call<T: DeserializeOwned>(&self, claim: &str, action: Action) -> T {
        serde_json::from_value(self.start(claim, action).await.result().await.unwrap()).unwrap()
    }

    /// Returns the result's lines, or the error, and then the warnings.
    pub async fn output(&self, claim: &str, action: Action) -> String {
        let mut call = self.start(claim, action).await;
        let lines = match call.result().await {
            Ok(lines) => serde_json::from_value(lines).unwrap(),
            Err(error) => vec![format!("error: {error}")],
        };
        [lines, call.warnings].concat().join("\n")
    }

    pub async fn run(&self, claim: &str, action: Action) {
        self.call::<Vec<String>>(claim, action).await;
    }

    /// Backs up this data, and returns the backup of the claim `data`.
    pub async fn back_up(&self, data: &str) -> Backup {
        self.write(data).await;
        self.run("data", Action::Backup).await;
        self.call::<Vec<Backup>>("data", Action::Backups).await.pop().unwrap()
    }
}

/// The request for a backup, or for previous data, with all of its set.
pub fn restore(backup: &Backup) -> Action {
    let id = backup.id.clone();
    let with = backup.companions();
    Action::Replace(match backup.previous_on {
        Some(_) => Source::PreviousSet { id, with },
        None => Source::BackupSet { id, with },
    })
}
