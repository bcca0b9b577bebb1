//! gRPC client for the node service of a CSI driver.

use crate::plugins::calls::{CallError, await_response};
use rkube_cri::channel;
use rkube_proto::csi::node_client::NodeClient;
use rkube_proto::csi::node_service_capability::{Type, rpc::Type as Offer};
use rkube_proto::csi::{
    NodeExpandVolumeRequest, NodeGetCapabilitiesRequest, NodeGetInfoRequest, NodeGetInfoResponse,
    NodeGetVolumeStatsRequest, NodeGetVolumeStatsResponse, NodePublishVolumeRequest,
    NodeServiceCapability, NodeStageVolumeRequest, NodeUnpublishVolumeRequest,
    NodeUnstageVolumeRequest,
};
use std::path::{Path, PathBuf};
use tonic::transport::Channel;

/// The optional node capabilities of a driver.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Capabilities {
    /// Volumes are staged once for all pods of the node.
    pub stage: bool,
    pub stats: bool,
    pub expand: bool,
    /// `SINGLE_NODE_MULTI_WRITER`: the driver distinguishes one pod from several pods on a node.
    pub multi_writer: bool,
    /// `VOLUME_MOUNT_GROUP`: the driver applies the pod's `fsGroup` itself.
    pub mount_group: bool,
}

impl Capabilities {
    fn of(offers: &[NodeServiceCapability]) -> Self {
        let has = |wanted: Offer| {
            offers.iter().any(|offer| match &offer.r#type {
                Some(Type::Rpc(rpc)) => rpc.r#type() == wanted,
                None => false,
            })
        };
        Self {
            stage: has(Offer::StageUnstageVolume),
            stats: has(Offer::GetVolumeStats),
            expand: has(Offer::ExpandVolume),
            multi_writer: has(Offer::SingleNodeMultiWriter),
            mount_group: has(Offer::VolumeMountGroup),
        }
    }
}

/// A registered driver.
#[derive(Debug, Clone)]
pub struct Driver {
    node: NodeClient<Channel>,
    pub capabilities: Capabilities,
}

/// Calls a method of the driver's node service.
macro_rules! call {
    ($self:ident, $name:literal, $method:ident, $request:expr) => {
        await_response($name, $self.node.clone().$method($request)).await
    };
}

impl Driver {
    /// Connects to the driver at `socket` and queries its node info and capabilities.
    pub async fn connect(socket: &Path) -> Result<(Self, NodeGetInfoResponse), CallError> {
        let node = NodeClient::new(channel(PathBuf::from(socket)));
        let mut driver = Self { node, capabilities: Capabilities::default() };
        let info = call!(driver, "NodeGetInfo", node_get_info, NodeGetInfoRequest {})?;
        let request = NodeGetCapabilitiesRequest {};
        let offers = call!(driver, "NodeGetCapabilities", node_get_capabilities, request)?;
        driver.capabilities = Capabilities::of(&offers.capabilities);
        Ok((driver, info))
    }

    /// Stages a volume for the pods of this node.
    pub async fn stage(&self, request: NodeStageVolumeRequest) -> Result<(), CallError> {
        call!(self, "NodeStageVolume", node_stage_volume, request).map(drop)
    }

    pub async fn unstage(&self, volume_id: &str, staged: &Path) -> Result<(), CallError> {
        let request = NodeUnstageVolumeRequest {
            volume_id: volume_id.to_owned(),
            staging_target_path: text(staged),
        };
        call!(self, "NodeUnstageVolume", node_unstage_volume, request).map(drop)
    }

    /// Publishes a volume to one pod.
    pub async fn publish(&self, request: NodePublishVolumeRequest) -> Result<(), CallError> {
        call!(self, "NodePublishVolume", node_publish_volume, request).map(drop)
    }

    pub async fn unpublish(&self, volume_id: &str, target: &Path) -> Result<(), CallError> {
        let request = NodeUnpublishVolumeRequest {
            volume_id: volume_id.to_owned(),
            target_path: text(target),
        };
        call!(self, "NodeUnpublishVolume", node_unpublish_volume, request).map(drop)
    }

    /// Expands a volume's filesystem to fill the volume.
    pub async fn expand(&self, request: NodeExpandVolumeRequest) -> Result<(), CallError> {
        call!(self, "NodeExpandVolume", node_expand_volume, request).map(drop)
    }

    /// The usage and health of a volume.
    pub async fn stats(
        &self,
        request: NodeGetVolumeStatsRequest,
    ) -> Result<NodeGetVolumeStatsResponse, CallError> {
        call!(self, "NodeGetVolumeStats", node_get_volume_stats, request)
    }
}

/// Converts a path to a protobuf string.
pub fn text(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}
