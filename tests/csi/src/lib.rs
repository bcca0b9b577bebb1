//! A minimal but conformant CSI driver for tests.
//!
//! A volume is a directory, or an image file for a block volume, below one directory that all nodes of a test share
//! ([`Pool`]); staging and publishing are bind mounts. The driver rejects what the CSI specification rejects and keeps
//! a [`Journal`] of all calls. A test can make the next call of a method fail or block, so that it can kill the driver
//! or the caller during the call ([`Injector`]).
//!
//! In a cluster, the controller plugin uses the API as other drivers' sidecars do ([`sidecars`]).

mod controller;
mod journal;
mod mounts;
mod node;
mod pool;
mod program;
mod serve;
pub mod sidecars;

pub use journal::{Entry, Injection, Injector, Journal};
pub use pool::{Pool, Volume};
pub use program::run;
pub use serve::{Registration, Serving, serve_controller, serve_node};

use rkube_proto::csi;
use rkube_proto::csi::identity_server::Identity;
use std::collections::BTreeMap;
use tonic::{Request, Response, Status};

/// The driver's name and capabilities.
#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    /// The driver's name, as in its CSIDriver object.
    #[arg(long, default_value = "dirs.test.rkube.io")]
    pub name: String,
    /// The node that this plugin runs on; empty for the controller plugin.
    #[arg(long, env = "NODE_NAME", default_value = "")]
    pub node: String,
    /// Volumes are attached to nodes before they are staged.
    #[arg(long)]
    pub attach: bool,
    /// The zone of this node; volumes are accessible only in the zone where they were created.
    #[arg(long)]
    pub zone: Option<String>,
    /// The maximum number of volumes per node; 0 means unlimited.
    #[arg(long, default_value_t = 0)]
    pub max_volumes: i64,
    /// Advertise VOLUME_MOUNT_GROUP: the driver applies the pod's fsGroup.
    #[arg(long)]
    pub mount_group: bool,
    /// Do not report volume usage and health.
    #[arg(long)]
    pub no_stats: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            name: "dirs.test.rkube.io".to_owned(),
            node: String::new(),
            attach: false,
            zone: None,
            max_volumes: 0,
            mount_group: false,
            no_stats: false,
        }
    }
}

impl Options {
    /// The driver's ID for its node, which differs from the node's name. Empty without a node.
    pub fn node_id(&self) -> String {
        if self.node.is_empty() { String::new() } else { format!("id-of-{}", self.node) }
    }

    /// The node's CSI topology segments.
    fn topology(&self) -> BTreeMap<String, String> {
        let zone = self.zone.clone().map(|zone| (self.zone_key(), zone));
        zone.into_iter().collect()
    }

    /// The key of the node label that holds its zone.
    pub fn zone_key(&self) -> String {
        format!("topology.{}/zone", self.name)
    }
}

/// The state behind the node or controller plugin's gRPC services.
#[derive(Clone, Debug)]
pub struct Driver {
    pub options: Options,
    pub pool: Pool,
}

#[tonic::async_trait]
impl Identity for Driver {
    async fn get_plugin_info(
        &self,
        _: Request<csi::GetPluginInfoRequest>,
    ) -> Result<Response<csi::GetPluginInfoResponse>, Status> {
        Ok(Response::new(csi::GetPluginInfoResponse {
            name: self.options.name.clone(),
            vendor_version: env!("CARGO_PKG_VERSION").to_owned(),
            manifest: BTreeMap::new(),
        }))
    }

    async fn get_plugin_capabilities(
        &self,
        _: Request<csi::GetPluginCapabilitiesRequest>,
    ) -> Result<Response<csi::GetPluginCapabilitiesResponse>, Status> {
        use csi::plugin_capability::{
            Service, Type, VolumeExpansion, service::Type as Offer, volume_expansion,
        };
        let service = |offer: Offer| Type::Service(Service { r#type: offer.into() });
        let mut types = vec![service(Offer::ControllerService)];
        if self.options.zone.is_some() {
            types.push(service(Offer::VolumeAccessibilityConstraints));
        }
        let online = volume_expansion::Type::Online.into();
        types.push(Type::VolumeExpansion(VolumeExpansion { r#type: online }));
        let one = |offer: Type| csi::PluginCapability { r#type: Some(offer) };
        let capabilities = types.into_iter().map(one).collect();
        Ok(Response::new(csi::GetPluginCapabilitiesResponse { capabilities }))
    }

    async fn probe(
        &self,
        _: Request<csi::ProbeRequest>,
    ) -> Result<Response<csi::ProbeResponse>, Status> {
        Ok(Response::new(csi::ProbeResponse { ready: Some(true) }))
    }
}

/// Rejects an empty value for a required request field.
fn required<'a>(name: &str, value: &'a str) -> Result<&'a str, Status> {
    if value.is_empty() {
        return Err(Status::invalid_argument(format!("{name} is missing")));
    }
    Ok(value)
}

/// Maps a file or mount error to `Internal`.
fn internal(error: std::io::Error) -> Status {
    Status::internal(error.to_string())
}
