//! Tests the driver through its sockets against the CSI specification.

use rkube_csi_driver::{
    Driver, Injection, Options, Pool, Registration, Serving, serve_controller, serve_node,
};
use rkube_proto::csi;
use rkube_proto::csi::controller_client::ControllerClient;
use rkube_proto::csi::node_client::NodeClient;
use rkube_proto::csi::volume_capability::{
    AccessMode, AccessType, BlockVolume, MountVolume, access_mode::Mode,
};
use rkube_proto::plugins::registration_client::RegistrationClient;
use rkube_proto::plugins::{InfoRequest, PluginInfo, RegistrationStatus};
use std::fs;
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tonic::Code;
use tonic::transport::{Channel, Endpoint};

fn dial(socket: &Path) -> Channel {
    Endpoint::try_from(format!("unix:{}", socket.display())).unwrap().connect_lazy()
}

fn capability(mode: Mode, is_block: bool) -> Option<csi::VolumeCapability> {
    let access = if is_block {
        AccessType::Block(BlockVolume {})
    } else {
        AccessType::Mount(MountVolume::default())
    };
    let access_mode = Some(AccessMode { mode: mode.into() });
    Some(csi::VolumeCapability { access_mode, access_type: Some(access) })
}

/// A pool with a controller plugin, and a directory for node plugins.
struct Fixture {
    dir: tempfile::TempDir,
    driver: Driver,
    controller: ControllerClient<Channel>,
    _serving: Serving,
}

impl Fixture {
    fn new(options: Options) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let pool = Pool::open(dir.path().join("pool")).unwrap();
        let driver = Driver { options, pool };
        let socket = dir.path().join("controller.sock");
        let serving = serve_controller(&driver, &socket).unwrap();
        Self { dir, driver, controller: ControllerClient::new(dial(&socket)), _serving: serving }
    }

    fn node(&self, name: &str) -> (NodeClient<Channel>, Serving) {
        let options = Options { node: name.to_owned(), ..self.driver.options.clone() };
        let driver = Driver { options, ..self.driver.clone() };
        let socket = self.path(&format!("{name}.sock"));
        let serving = serve_node(&driver, &socket, None).unwrap();
        (NodeClient::new(dial(&socket)), serving)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    async fn create(&mut self, name: &str, is_block: bool) -> csi::Volume {
        let request = csi::CreateVolumeRequest {
            name: name.to_owned(),
            capacity_range: Some(csi::CapacityRange { required_bytes: 1 << 20, limit_bytes: 0 }),
            volume_capabilities: capability(Mode::SingleNodeWriter, is_block).into_iter().collect(),
            ..Default::default()
        };
        let response = self.controller.create_volume(request).await.unwrap();
        response.into_inner().volume.unwrap()
    }

    fn stage(&self, volume: &str, is_block: bool) -> csi::NodeStageVolumeRequest {
        csi::NodeStageVolumeRequest {
            volume_id: volume.to_owned(),
            staging_target_path: self.path("staging").display().to_string(),
            volume_capability: capability(Mode::SingleNodeWriter, is_block),
            ..Default::default()
        }
    }

    fn publish(&self, volume: &str, is_block: bool) -> csi::NodePublishVolumeRequest {
        csi::NodePublishVolumeRequest {
            volume_id: volume.to_owned(),
            staging_target_path: self.path("staging").display().to_string(),
            target_path: self.path("target").display().to_string(),
            volume_capability: capability(Mode::SingleNodeWriter, is_block),
            ..Default::default()
        }
    }

    async fn take_down(&self, node: &mut NodeClient<Channel>, volume: &str) {
        let volume_id = volume.to_owned();
        let target_path = self.path("target").display().to_string();
        let unpublish = csi::NodeUnpublishVolumeRequest { volume_id, target_path };
        node.node_unpublish_volume(unpublish).await.unwrap();
        let volume_id = volume.to_owned();
        let staging_target_path = self.path("staging").display().to_string();
        let unstage = csi::NodeUnstageVolumeRequest { volume_id, staging_target_path };
        node.node_unstage_volume(unstage).await.unwrap();
    }
}

#[tokio::test]
async fn volume_lifecycle_with_snapshot_and_restore() {
    let mut world = Fixture::new(Options::default());
    let volume = world.create("pvc-1", false).await.volume_id;
    let (mut node, _serving) = world.node("n1");
    let early = node.node_publish_volume(world.publish(&volume, false)).await.unwrap_err();
    assert_eq!(early.code(), Code::FailedPrecondition);
    node.node_stage_volume(world.stage(&volume, false)).await.unwrap();
    node.node_publish_volume(world.publish(&volume, false)).await.unwrap();
    fs::write(world.path("target/greeting"), "hello").unwrap();

    let snapshot = csi::CreateSnapshotRequest {
        source_volume_id: volume.clone(),
        name: "s".to_owned(),
        ..Default::default()
    };
    let snapshot = world.controller.create_snapshot(snapshot).await.unwrap().into_inner();
    let snapshot_id = snapshot.snapshot.unwrap().snapshot_id;
    let source = csi::volume_content_source::SnapshotSource { snapshot_id };
    let copy = csi::CreateVolumeRequest {
        name: "pvc-2".to_owned(),
        volume_capabilities: capability(Mode::SingleNodeWriter, false).into_iter().collect(),
        volume_content_source: Some(csi::VolumeContentSource {
            r#type: Some(csi::volume_content_source::Type::Snapshot(source)),
        }),
        ..Default::default()
    };
    let copy = world.controller.create_volume(copy).await.unwrap().into_inner().volume.unwrap();
    let copied = world.driver.pool.files(&copy.volume_id).join("greeting");
    assert_eq!(fs::read_to_string(copied).unwrap(), "hello");
    assert_eq!(copy.capacity_bytes, 1 << 20);

    let delete = || csi::DeleteVolumeRequest { volume_id: volume.clone(), ..Default::default() };
    let in_use = world.controller.delete_volume(delete()).await.unwrap_err();
    assert_eq!(in_use.code(), Code::FailedPrecondition);
    world.take_down(&mut node, &volume).await;
    assert!(!world.path("target").exists());
    world.controller.delete_volume(delete()).await.unwrap();
    let done = world.driver.pool.journal().done(&volume).unwrap();
    let calls = [
        "CreateVolume",
        "NodeStageVolume",
        "NodePublishVolume",
        "NodeUnpublishVolume",
        "NodeUnstageVolume",
        "DeleteVolume",
    ];
    assert_eq!(done, calls);
}

#[tokio::test]
async fn single_node_volume_cannot_attach_to_a_second_node() {
    let mut world = Fixture::new(Options { attach: true, ..Options::default() });
    let volume = world.create("pvc-1", false).await.volume_id;
    let (mut node, _one) = world.node("n1");
    let (_, _two) = world.node("n2");
    let attach = |node: &str| csi::ControllerPublishVolumeRequest {
        volume_id: volume.clone(),
        node_id: node.to_owned(),
        volume_capability: capability(Mode::SingleNodeWriter, false),
        ..Default::default()
    };
    let unknown = world.controller.controller_publish_volume(attach("n1")).await.unwrap_err();
    assert_eq!(unknown.code(), Code::NotFound, "the driver has its own name for a node");
    let first = world.controller.controller_publish_volume(attach("id-of-n1")).await.unwrap();
    let second = world.controller.controller_publish_volume(attach("id-of-n2")).await.unwrap_err();
    assert_eq!(second.code(), Code::FailedPrecondition);

    let mut stage = world.stage(&volume, false);
    let rejected = node.node_stage_volume(stage.clone()).await.unwrap_err();
    assert_eq!(rejected.code(), Code::InvalidArgument, "without the context of its attachment");
    stage.publish_context = first.into_inner().publish_context;
    node.node_stage_volume(stage).await.unwrap();
    world.take_down(&mut node, &volume).await;
}

#[tokio::test]
async fn block_device_grows_after_node_expansion() {
    let mut world = Fixture::new(Options::default());
    let volume = world.create("pvc-1", true).await.volume_id;
    let (mut node, _serving) = world.node("n1");
    node.node_stage_volume(world.stage(&volume, true)).await.unwrap();
    node.node_publish_volume(world.publish(&volume, true)).await.unwrap();
    let target = world.path("target");
    assert!(fs::metadata(&target).unwrap().file_type().is_block_device());

    let wanted = Some(csi::CapacityRange { required_bytes: 2 << 20, limit_bytes: 0 });
    let grow = csi::ControllerExpandVolumeRequest {
        volume_id: volume.clone(),
        capacity_range: wanted,
        ..Default::default()
    };
    world.controller.controller_expand_volume(grow).await.unwrap();
    let size = || {
        use std::io::{Seek, SeekFrom};
        fs::File::open(&target).unwrap().seek(SeekFrom::End(0)).unwrap()
    };
    assert_eq!(size(), 1 << 20);
    let grow = csi::NodeExpandVolumeRequest {
        volume_id: volume.clone(),
        volume_path: target.display().to_string(),
        capacity_range: wanted,
        ..Default::default()
    };
    node.node_expand_volume(grow).await.unwrap();
    assert_eq!(size(), 2 << 20);
    world.take_down(&mut node, &volume).await;
}

#[tokio::test]
async fn call_aborted_by_a_killed_driver_can_be_retried() {
    let mut world = Fixture::new(Options::default());
    let volume = world.create("pvc-1", false).await.volume_id;
    let (mut node, serving) = world.node("n1");
    let orders = world.driver.pool.injector();
    orders.inject("NodeStageVolume", &Injection::HoldAfter).unwrap();
    let stage = world.stage(&volume, false);
    let call = tokio::spawn(async move { node.node_stage_volume(stage).await });
    while !orders.is_held("NodeStageVolume") {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    drop(serving);
    call.await.unwrap().unwrap_err();
    orders.release("NodeStageVolume").unwrap();
    let (mut node, _serving) = world.node("n1");
    node.node_stage_volume(world.stage(&volume, false)).await.unwrap();
    world.take_down(&mut node, &volume).await;

    orders.inject("NodeStageVolume", &Injection::Fail(Code::Unavailable as i32)).unwrap();
    let rejected = node.node_stage_volume(world.stage(&volume, false)).await.unwrap_err();
    assert_eq!(rejected.code(), Code::Unavailable);
    let entries = world.driver.pool.journal().entries().unwrap();
    let results: Vec<_> = entries.iter().map(|e| (e.call.as_str(), e.answer.as_str())).collect();
    let expected = [
        ("CreateVolume", "Ok"),
        ("NodeStageVolume", "Held"),
        ("NodeStageVolume", "Ok"),
        ("NodeUnpublishVolume", "Ok"),
        ("NodeUnstageVolume", "Ok"),
        ("NodeStageVolume", "Unavailable"),
    ];
    assert_eq!(results, expected);
}

#[tokio::test]
async fn driver_serves_plugin_registration() {
    let world = Fixture::new(Options { node: "n1".to_owned(), ..Options::default() });
    let endpoint = PathBuf::from("/var/lib/kubelet/plugins/dirs/csi.sock");
    let registration = Registration { socket: world.path("registry/dirs.sock"), endpoint };
    let socket = world.path("csi.sock");
    let mut serving = serve_node(&world.driver, &socket, Some(&registration)).unwrap();
    let mut agent = RegistrationClient::new(dial(&registration.socket));
    let expected = PluginInfo {
        r#type: "CSIPlugin".to_owned(),
        name: "dirs.test.rkube.io".to_owned(),
        endpoint: "/var/lib/kubelet/plugins/dirs/csi.sock".to_owned(),
        supported_versions: vec!["1.0.0".to_owned()],
    };
    assert_eq!(agent.get_info(InfoRequest {}).await.unwrap().into_inner(), expected);
    let rejection = RegistrationStatus { plugin_registered: false, error: "too old".to_owned() };
    agent.notify_registration_status(rejection).await.unwrap();
    assert_eq!(serving.registered().await, Err("too old".to_owned()));
}
