//! Tests of CSI volumes with a real driver; the test plays the controllers.

use crate::support::{Api, with_own_mounts};
use crate::{Node, condition, phase};
use rkube_api::csi::{attachment_name, unique_name};
use rkube_csi_driver::{Driver, Injection, Options, Pool, Registration, Serving, serve_node};
use rkube_proto::csi::controller_server::Controller;
use rkube_proto::csi::volume_capability::{AccessMode, AccessType, BlockVolume, MountVolume};
use rkube_proto::csi::{
    CapacityRange, ControllerExpandVolumeRequest, ControllerPublishVolumeRequest,
    CreateVolumeRequest, VolumeCapability, volume_capability::access_mode::Mode,
};
use serde_json::{Value, json};
use std::fs;
use std::os::unix::fs::FileTypeExt;
use std::path::PathBuf;
use std::time::Duration;
use tonic::{Code, Request};

const NAME: &str = "dirs.test.rkube.io";
const VOLUME: &str = "vol-pv-1";
const CLAIM: &str = "/api/v1/namespaces/default/persistentvolumeclaims/data";
const PV: &str = "/api/v1/persistentvolumes/pv-1";
const NODE: &str = "/api/v1/nodes/n1";
const CSI_NODE: &str = "/apis/storage.k8s.io/v1/csinodes/n1";

/// A node with a driver, and the cluster objects that belong to it.
struct Fixture {
    node: Node,
    driver: Driver,
    serving: Option<Serving>,
}

impl Fixture {
    async fn start(options: Options) -> Self {
        let node = Node::start().await;
        node.runtime.add_image("web:1");
        let pool = Pool::open(node.dir.join("pool")).unwrap();
        let driver = Driver { options: Options { node: "n1".into(), ..options }, pool };
        let mut fixture = Self { node, driver, serving: None };
        fixture.start_driver();
        fixture
    }

    /// A fixture with a provisioned claim, for a driver that needs no attachment.
    async fn without_attaching(mode: &str) -> Self {
        let fixture = Self::start(Options::default()).await;
        let rules = json!({"spec": {"attachRequired": false}});
        fixture.api().put(&format!("/apis/storage.k8s.io/v1/csidrivers/{NAME}"), rules);
        fixture.provision(mode).await;
        fixture
    }

    fn kubelet_root(&self) -> PathBuf {
        self.node.dir.join("kubelet")
    }

    fn start_driver(&mut self) {
        let endpoint = self.kubelet_root().join("plugins/dirs/csi.sock");
        let socket = self.kubelet_root().join("plugins_registry/dirs-reg.sock");
        let registration = Registration { socket, endpoint: endpoint.clone() };
        self.serving = Some(serve_node(&self.driver, &endpoint, Some(&registration)).unwrap());
    }

    fn api(&self) -> &Api {
        &self.node.api
    }

    /// Creates a volume and its bound claim, as a provisioner would.
    async fn provision(&self, mode: &str) {
        let access = match mode {
            "Block" => AccessType::Block(BlockVolume {}),
            _ => AccessType::Mount(MountVolume::default()),
        };
        let access_mode = Some(AccessMode { mode: Mode::SingleNodeWriter.into() });
        let capability = VolumeCapability { access_type: Some(access), access_mode };
        let request = CreateVolumeRequest {
            name: "pv-1".into(),
            volume_capabilities: vec![capability],
            capacity_range: Some(CapacityRange { required_bytes: 1 << 30, limit_bytes: 0 }),
            ..CreateVolumeRequest::default()
        };
        self.driver.create_volume(Request::new(request)).await.unwrap();
        let source = json!({"driver": NAME, "volumeHandle": VOLUME, "fsType": "ext4"});
        let modes = json!(["ReadWriteOnce"]);
        let spec = json!({"csi": source, "volumeMode": mode, "accessModes": modes, "capacity": {"storage": "1Gi"},
            "mountOptions": ["noatime"], "claimRef": {"namespace": "default", "name": "data"}});
        self.api().put(PV, json!({"spec": spec}));
        let spec = json!({"volumeName": "pv-1", "volumeMode": mode, "accessModes": modes});
        self.api().put(CLAIM, json!({"spec": spec, "status": {"phase": "Bound"}}));
    }

    /// Attaches the volume once the node reports it as in use.
    async fn attach(&self) {
        let unique = unique_name(NAME, VOLUME);
        let is_in_use = |node: Option<&Value>| {
            node.is_some_and(|node| node["status"]["volumesInUse"] == json!([unique]))
        };
        self.api().until(NODE, "reporting the volume as in use", is_in_use).await;
        let mode = AccessMode { mode: Mode::SingleNodeWriter.into() };
        let request = ControllerPublishVolumeRequest {
            volume_id: VOLUME.into(),
            node_id: self.driver.options.node_id(),
            volume_capability: Some(VolumeCapability {
                access_type: Some(AccessType::Mount(MountVolume::default())),
                access_mode: Some(mode),
            }),
            ..ControllerPublishVolumeRequest::default()
        };
        let response = self.driver.controller_publish_volume(Request::new(request)).await.unwrap();
        let context = response.into_inner().publish_context;
        let name = attachment_name(NAME, VOLUME, "n1");
        let spec = json!({"attacher": NAME, "nodeName": "n1",
            "source": {"persistentVolumeName": "pv-1"}});
        let status = json!({"attached": true, "attachmentMetadata": context});
        let path = format!("/apis/storage.k8s.io/v1/volumeattachments/{name}");
        self.api().put(&path, json!({"spec": spec, "status": status}));
        let mut node = self.api().get(NODE).unwrap();
        node["status"]["volumesAttached"] = json!([{"name": unique, "devicePath": ""}]);
        self.api().put(NODE, node);
    }

    fn pod(&self, volume: Value) -> String {
        self.named_pod("web", volume)
    }

    fn named_pod(&self, name: &str, mut volume: Value) -> String {
        volume["name"] = "v".into();
        let mounts = json!([{"name": "v", "mountPath": "/data"}]);
        let container = json!({"name": "app", "image": "web:1", "volumeMounts": mounts});
        self.node.pod(name, json!({"containers": [container], "volumes": [volume]}))
    }

    /// Triggers a refresh of the pod's volumes, which otherwise happens periodically.
    fn touch(&self, pod: &str) {
        let mut changed = self.api().get(pod).unwrap();
        let before = changed["metadata"]["annotations"]["touched"]
            .as_str()
            .and_then(|t| t.parse::<u32>().ok())
            .unwrap_or(0);
        changed["metadata"]["annotations"] = json!({"touched": (before + 1).to_string()});
        self.api().put(pod, changed);
    }

    /// The host path that the pod's container mounts for its volume.
    fn mounted_path(&self, pod: &Value) -> PathBuf {
        let id = pod["status"]["containerStatuses"][0]["containerID"].as_str().unwrap();
        let config = self.node.runtime.config_of(id.trim_start_matches("containerd://")).unwrap();
        let mount = config.mounts.iter().find(|mount| mount.container_path == "/data").unwrap();
        PathBuf::from(&mount.host_path)
    }

    async fn until(&self, what: &str, is_so: impl Fn() -> bool) {
        let wait = async {
            while !is_so() {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        let journal = || self.driver.pool.journal().entries().unwrap();
        let in_time = tokio::time::timeout(Duration::from_secs(20), wait).await;
        in_time.unwrap_or_else(|_| panic!("not {what}: {:#?}", journal()));
    }

    /// Waits for an event whose message contains this text.
    async fn until_event(&self, words: &str) {
        let has = |event: &Value| event["message"].as_str().is_some_and(|m| m.contains(words));
        self.until(&format!("reported {words:?}"), || self.api().writes("/events").iter().any(has))
            .await;
    }

    /// Waits until nothing is mounted, staged or checkpointed any more.
    async fn until_released(&self) {
        let records = self.node.dir.join("csi/volumes");
        let is_gone = || fs::read_dir(&records).is_ok_and(|mut files| files.next().is_none());
        self.until("released", is_gone).await;
        let mounts = fs::read_to_string("/proc/thread-self/mountinfo").unwrap();
        let root = self.kubelet_root().display().to_string();
        let below = |line: &&str| {
            line.split(' ').nth(4).is_some_and(|at| at.starts_with(&format!("{root}/")))
        };
        assert_eq!(mounts.lines().filter(below).collect::<Vec<_>>(), Vec::<&str>::new());
        assert!(fs::read_dir(self.kubelet_root().join("pods")).unwrap().next().is_none());
        assert!(!self.kubelet_root().join("plugins/kubernetes.io").exists());
        let is_free = |node: Option<&Value>| node.unwrap()["status"].get("volumesInUse").is_none();
        self.api().until(NODE, "reporting no volume in use", is_free).await;
    }

    fn done(&self) -> Vec<String> {
        self.driver.pool.journal().done(VOLUME).unwrap()
    }
}

fn claimed() -> Value {
    json!({"persistentVolumeClaim": {"claimName": "data"}})
}

const LIFECYCLE_CALLS: [&str; 6] = [
    "CreateVolume",
    "ControllerPublishVolume",
    "NodeStageVolume",
    "NodePublishVolume",
    "NodeUnpublishVolume",
    "NodeUnstageVolume",
];

#[tokio::test]
async fn node_shutdown_unstages_volumes_and_reports_them_unused() {
    let mut fixture = Fixture::start(Options { attach: true, ..Options::default() }).await;
    fixture.node.settings =
        |config| crate::KubeletConfig { shutdown_check: Some("true".into()), ..config };
    fixture.node.restart().await;
    fixture.provision("Filesystem").await;
    let pod = fixture.pod(claimed());
    fixture.attach().await;
    fixture.node.running(&pod).await;
    fixture.node.stop().await;
    assert!(fixture.done().contains(&"NodeUnstageVolume".to_owned()), "{:?}", fixture.done());
    assert_eq!(fixture.api().get(NODE).unwrap()["status"].get("volumesInUse"), None);
}

#[tokio::test]
async fn driver_is_published_while_its_socket_exists() {
    let options = Options { zone: Some("a".into()), max_volumes: 3, ..Options::default() };
    let mut fixture = Fixture::start(options).await;
    fixture.serving.as_mut().unwrap().registered().await.unwrap();
    let key = "topology.dirs.test.rkube.io/zone";
    let found = fixture.api().get(CSI_NODE).unwrap();
    let node = fixture.api().get(NODE).unwrap();
    assert_eq!(found["metadata"]["ownerReferences"][0]["uid"], node["metadata"]["uid"]);
    let entry = json!({"name": NAME, "nodeID": "id-of-n1", "topologyKeys": [key],
        "allocatable": {"count": 3}});
    assert_eq!(found["spec"]["drivers"], json!([entry]));
    assert_eq!(node["metadata"]["labels"][key], "a");
    let ids = "csi.volume.kubernetes.io/nodeid";
    assert_eq!(node["metadata"]["annotations"][ids], "{\"dirs.test.rkube.io\":\"id-of-n1\"}");

    // A changed volume limit replaces the CSINode entry.
    drop(fixture.serving.take());
    fixture.driver.options.max_volumes = 5;
    fixture.start_driver();
    fixture.serving.as_mut().unwrap().registered().await.unwrap();
    let found = fixture.api().get(CSI_NODE).unwrap();
    assert_eq!(found["spec"]["drivers"][0]["allocatable"]["count"], 5);

    drop(fixture.serving.take());
    fs::remove_file(fixture.kubelet_root().join("plugins_registry/dirs-reg.sock")).unwrap();
    let is_empty = |node: Option<&Value>| node.unwrap()["spec"]["drivers"] == json!([]);
    fixture.api().until(CSI_NODE, "without drivers", is_empty).await;
    let is_gone =
        |node: Option<&Value>| node.unwrap()["metadata"]["annotations"].get(ids).is_none();
    fixture.api().until(NODE, "without ids", is_gone).await;
}

#[tokio::test]
async fn claim_volume_is_published_and_fully_cleaned_up() {
    // Each refresh requests stats, and a refresh follows if the claim's watch starts while the volume is being set up.
    let fixture =
        Fixture::start(Options { attach: true, no_stats: true, ..Options::default() }).await;
    fixture.provision("Filesystem").await;
    let pod = fixture.pod(claimed());
    fixture.attach().await;
    let running = fixture.api().until(&pod, "running", |pod| phase(pod) == "Running").await;
    fs::write(fixture.driver.pool.files(VOLUME).join("kept"), "1").unwrap();
    assert!(fixture.mounted_path(&running).join("kept").exists());
    let mut staged = fixture.driver.pool.journal().entries().unwrap().into_iter();
    let staged = staged.rfind(|entry| entry.call == "NodeStageVolume").unwrap();
    assert_eq!(
        (&*staged.mode, staged.mount_flags),
        ("SINGLE_NODE_MULTI_WRITER", vec!["noatime".into()])
    );

    fixture.api().delete(&pod, 30);
    fixture.api().until(&pod, "gone", |pod| pod.is_none()).await;
    let before = fixture.done();
    assert!(before.contains(&"NodeUnpublishVolume".into()), "the pod went first: {before:?}");
    fixture.until_released().await;
    assert_eq!(fixture.done(), LIFECYCLE_CALLS);
    assert!(fixture.driver.pool.files(VOLUME).join("kept").exists());
}

#[tokio::test]
async fn interrupted_calls_are_repeated_after_an_agent_or_driver_restart() {
    let mut fixture = Fixture::without_attaching("Filesystem").await;
    let injector = fixture.driver.pool.injector();

    injector.inject("NodeStageVolume", &Injection::HoldBefore).unwrap();
    let pod = fixture.pod(claimed());
    fixture.until("staging", || injector.is_held("NodeStageVolume")).await;
    drop(fixture.serving.take());
    injector.release("NodeStageVolume").unwrap();
    injector.inject("NodePublishVolume", &Injection::HoldAfter).unwrap();
    fixture.start_driver();
    fixture.until("publishing", || injector.is_held("NodePublishVolume")).await;
    fixture.node.restart().await;
    injector.release("NodePublishVolume").unwrap();
    fixture.api().until(&pod, "running", |pod| phase(pod) == "Running").await;

    // The pod is deleted while no agent runs, and the driver fails the next agent's first call.
    fixture.node.stop().await;
    fixture.api().delete(&pod, 0);
    injector.inject("NodeUnpublishVolume", &Injection::Fail(13)).unwrap();
    injector.inject("NodeUnstageVolume", &Injection::HoldAfter).unwrap();
    fixture.node.run();
    fixture.until("unstaging", || injector.is_held("NodeUnstageVolume")).await;
    fixture.node.restart().await;
    injector.release("NodeUnstageVolume").unwrap();
    fixture.until_released().await;
}

#[tokio::test]
async fn pod_is_not_removed_until_its_volume_is_unpublished() {
    let mut fixture = Fixture::without_attaching("Filesystem").await;
    let pod = fixture.pod(claimed());
    let running = fixture.api().until(&pod, "running", |pod| phase(pod) == "Running").await;
    drop(fixture.serving.take());
    fixture.api().delete(&pod, 30);
    let has_event = || fixture.api().reasons().contains(&"FailedUnmount".to_owned());
    fixture.until("reported as FailedUnmount", has_event).await;
    let uid = running["metadata"]["uid"].as_str().unwrap();
    assert!(fixture.api().get(&pod).is_some() && fixture.node.dir.join("pods").join(uid).exists());
    fixture.start_driver();
    fixture.api().until(&pod, "gone", |pod| pod.is_none()).await;
    fixture.until_released().await;
}

#[tokio::test]
async fn a_failed_stage_is_undone_only_if_it_may_have_had_an_effect() {
    for (code, is_unstaged) in [(Code::InvalidArgument, false), (Code::DeadlineExceeded, true)] {
        let fixture = Fixture::without_attaching("Filesystem").await;
        let injector = fixture.driver.pool.injector();
        injector.inject("NodeStageVolume", &Injection::FailAlways(code.into())).unwrap();
        let pod = fixture.pod(claimed());
        fixture.until_event("NodeStageVolume: rpc error").await;
        fixture.api().delete(&pod, 30);
        fixture.api().until(&pod, "gone", |pod| pod.is_none()).await;
        fixture.until_released().await;
        let calls = fixture.driver.pool.journal().entries().unwrap();
        assert_eq!(calls.iter().any(|c| c.call == "NodeUnstageVolume"), is_unstaged, "{code}");
    }
}

#[tokio::test]
async fn a_read_write_once_pod_volume_has_one_pod_at_a_time() {
    let mut fixture = Fixture::without_attaching("Filesystem").await;
    let mut volume = fixture.api().get(PV).unwrap();
    volume["spec"]["accessModes"] = json!(["ReadWriteOncePod"]);
    fixture.api().put(PV, volume);
    let first = fixture.named_pod("first", claimed());
    fixture.node.running(&first).await;
    fixture.node.restart().await;
    let second = fixture.named_pod("second", claimed());
    fixture.until_event("ReadWriteOncePod access mode and is already in use by another pod").await;
    assert_eq!(phase(fixture.api().get(&second).as_ref()), "Pending");
    fixture.api().delete(&first, 30);
    fixture.node.running(&second).await;
}

#[tokio::test]
async fn pod_does_not_start_with_a_terminating_claim() {
    let fixture = Fixture::without_attaching("Filesystem").await;
    let mut claim = fixture.api().get(CLAIM).unwrap();
    claim["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
    fixture.api().put(CLAIM, claim);
    let pod = fixture.pod(claimed());
    fixture.until_event("PVC \"data\" is being deleted").await;
    assert_eq!(phase(fixture.api().get(&pod).as_ref()), "Pending");
    assert_eq!(fixture.done(), ["CreateVolume"]);
}

#[tokio::test]
async fn pod_does_not_start_if_the_drivers_mount_is_not_propagated() {
    let mut fixture = Fixture::without_attaching("Filesystem").await;
    // A driver whose mounts are not propagated, as without `mountPropagation: Bidirectional`.
    drop(fixture.serving.take());
    std::thread::scope(|threads| {
        let alone = || {
            with_own_mounts();
            fixture.start_driver();
        };
        threads.spawn(alone).join().unwrap();
    });
    let pod = fixture.pod(claimed());
    fixture.until_event("mountPropagation Bidirectional").await;
    assert_eq!(phase(fixture.api().get(&pod).as_ref()), "Pending");
}

#[tokio::test]
async fn csi_block_volume_is_passed_to_the_container() {
    let fixture = Fixture::without_attaching("Block").await;
    let devices = json!([{"name": "v", "devicePath": "/dev/data"}]);
    let container = json!({"name": "app", "image": "web:1", "volumeDevices": devices});
    let mut volume = claimed();
    volume["name"] = "v".into();
    let pod = fixture.node.pod("web", json!({"containers": [container], "volumes": [volume]}));
    let running = fixture.api().until(&pod, "running", |pod| phase(pod) == "Running").await;
    let id = running["status"]["containerStatuses"][0]["containerID"].as_str().unwrap();
    let config = fixture.node.runtime.config_of(id.trim_start_matches("containerd://")).unwrap();
    let device = fs::metadata(&config.devices[0].host_path).unwrap();
    assert!(device.file_type().is_block_device());
    fixture.api().delete(&pod, 30);
    fixture.api().until(&pod, "gone", |pod| pod.is_none()).await;
    fixture.until_released().await;
}

#[tokio::test]
async fn inline_volume_is_published_and_removed_with_its_pod() {
    let fixture = Fixture::start(Options::default()).await;
    let rules = json!({"attachRequired": false, "podInfoOnMount": true,
        "volumeLifecycleModes": ["Ephemeral"], "requiresRepublish": true});
    fixture
        .api()
        .put(&format!("/apis/storage.k8s.io/v1/csidrivers/{NAME}"), json!({"spec": rules}));
    let source = json!({"driver": NAME, "volumeAttributes": {"size": "1"}});
    let pod = fixture.pod(json!({"csi": source}));
    let running = fixture.api().until(&pod, "running", |pod| phase(pod) == "Running").await;
    fs::write(fixture.mounted_path(&running).join("file"), "1").unwrap();
    let published = || {
        let entries = fixture.driver.pool.journal().entries().unwrap().into_iter();
        entries.filter(|entry| entry.call == "NodePublishVolume").collect::<Vec<_>>()
    };
    let context = published()[0].context.clone();
    assert_eq!(context["csi.storage.k8s.io/pod.name"], "web");
    assert_eq!((&*context["csi.storage.k8s.io/ephemeral"], &*context["size"]), ("true", "1"));
    // The driver is called again when the pod's volumes are refreshed.
    fixture.touch(&pod);
    fixture.until("published again", || published().len() > 1).await;
    assert!(fixture.mounted_path(&running).join("file").exists());
    fixture.api().delete(&pod, 30);
    fixture.api().until(&pod, "gone", |pod| pod.is_none()).await;
    fixture.until_released().await;
}

#[tokio::test]
async fn volume_is_expanded_while_its_pod_runs() {
    let fixture = Fixture::without_attaching("Filesystem").await;
    let pod = fixture.pod(claimed());
    fixture.api().until(&pod, "ready", |pod| condition(pod, "Ready") == "True").await;

    let request = ControllerExpandVolumeRequest {
        volume_id: VOLUME.into(),
        capacity_range: Some(CapacityRange { required_bytes: 2 << 30, limit_bytes: 0 }),
        ..ControllerExpandVolumeRequest::default()
    };
    fixture.driver.controller_expand_volume(Request::new(request)).await.unwrap();
    let mut volume = fixture.api().get(PV).unwrap();
    volume["spec"]["capacity"]["storage"] = "2Gi".into();
    fixture.api().put(PV, volume);
    let mut claim = fixture.api().get(CLAIM).unwrap();
    claim["status"]["allocatedResourceStatuses"] = json!({"storage": "NodeResizePending"});
    claim["status"]["conditions"] = json!([{"type": "FileSystemResizePending", "status": "True"}]);
    fixture.api().put(CLAIM, claim);
    let has_grown = |claim: Option<&Value>| {
        claim.is_some_and(|claim| claim["status"]["capacity"]["storage"] == "2Gi")
    };
    let grown = fixture.api().until(CLAIM, "grown", has_grown).await;
    assert_eq!(grown["status"].get("conditions"), None);
    assert_eq!(fixture.driver.pool.volumes().unwrap()[0].usable, 2 << 30);

    let wear = |volume: &mut rkube_csi_driver::Volume| {
        volume.trouble = "worn out".into();
        Ok(())
    };
    fixture.driver.pool.change(VOLUME, wear).unwrap();
    fixture.touch(&pod);
    let has_event = || fixture.api().reasons().contains(&"VolumeConditionAbnormal".to_owned());
    fixture.until("reported as abnormal", has_event).await;
}
