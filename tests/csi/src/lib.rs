//! A storage driver for tests, as small as an honest one can be.
//!
//! A volume is a folder, or an image file where a device is wanted, below one folder that all nodes of a
//! test share ([`Pool`]); to stage and to publish it is to mount it. The driver refuses what the interface's
//! specification refuses, keeps a [`Journal`] of all calls, and can be told to fail or to hold the next call
//! of a kind, so that a test kills it, or who called, in the midst of one ([`Orders`]).
//!
//! In a cluster the controller's half works through the API as others' drivers do ([`sidecars`]).

mod controller;
mod journal;
mod mounts;
mod node;
mod pool;
mod program;
mod serve;
pub mod sidecars;

pub use journal::{Entry, Journal, Order, Orders};
pub use pool::{Pool, Volume};
pub use program::run;
pub use serve::{Registration, Serving, serve_controller, serve_node};

use rkube_proto::csi;
use rkube_proto::csi::identity_server::Identity;
use std::collections::BTreeMap;
use tonic::{Request, Response, Status};

/// What a driver is and offers.
#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    /// The driver's name, which its CSIDriver bears.
    #[arg(long, default_value = "folders.test.rkube.io")]
    pub name: String,
    /// The node that this half runs on; empty for the controller's half.
    #[arg(long, env = "NODE_NAME", default_value = "")]
    pub node: String,
    /// Volumes are attached to nodes before they are staged.
    #[arg(long)]
    pub attach: bool,
    /// The zone of this node; volumes are reached only in the zone where they were made.
    #[arg(long)]
    pub zone: Option<String>,
    /// How many volumes a node takes at most; 0 leaves it open.
    #[arg(long, default_value_t = 0)]
    pub max_volumes: i64,
    /// The driver gives files to the pod's group by itself.
    #[arg(long)]
    pub mount_group: bool,
    /// The driver does not offer to tell the use and health of volumes.
    #[arg(long)]
    pub no_stats: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            name: "folders.test.rkube.io".to_owned(),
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
    /// What the driver calls its node, which is not what the cluster calls it. Empty without a node.
    pub fn node_id(&self) -> String {
        if self.node.is_empty() { String::new() } else { format!("id-of-{}", self.node) }
    }

    /// Where a node is, in the driver's own words.
    fn topology(&self) -> BTreeMap<String, String> {
        let zone = self.zone.clone().map(|zone| (self.zone_key(), zone));
        zone.into_iter().collect()
    }

    /// The key of a node's label that says its zone.
    pub fn zone_key(&self) -> String {
        format!("topology.{}/zone", self.name)
    }
}

/// Either half of the driver, as its services see it.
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

/// A field that every request of its kind must have.
fn required<'a>(name: &str, value: &'a str) -> Result<&'a str, Status> {
    if value.is_empty() {
        return Err(Status::invalid_argument(format!("{name} is missing")));
    }
    Ok(value)
}

/// What went wrong with files or mounts.
fn internal(error: std::io::Error) -> Status {
    Status::internal(error.to_string())
}
