//! The `PodPeer` kind of `rkube.dev`: the view of all pods that every node may read.

use super::objects::Pod;
use crate::nft::Protocol;
use k8s_openapi::api::core::v1 as core;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::{Metadata, NamespaceResourceScope, Resource};
use rkube_api::object::is_final_phase;
use serde::Deserialize;
use std::net::IpAddr;

/// A pod, reduced to the fields that policies need.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct PodPeer {
    /// Name, namespace, uid and labels.
    pub metadata: ObjectMeta,
    pub spec: Spec,
    pub status: Status,
}

/// The relevant part of a pod's spec.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Spec {
    pub host_network: bool,
    /// The named container ports.
    pub ports: Vec<Port>,
}

/// A named port.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Port {
    pub name: String,
    pub port: u16,
    /// TCP if unset.
    pub protocol: Option<String>,
}

/// The relevant part of a pod's status.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Status {
    pub phase: Option<String>,
    #[serde(rename = "podIPs")]
    pub pod_ips: Vec<IpAddr>,
}

impl Resource for PodPeer {
    const API_VERSION: &'static str = "rkube.dev/v1";
    const GROUP: &'static str = "rkube.dev";
    const KIND: &'static str = "PodPeer";
    const VERSION: &'static str = "v1";
    const URL_PATH_SEGMENT: &'static str = "pods";
    type Scope = NamespaceResourceScope;
}

impl Metadata for PodPeer {
    type Ty = ObjectMeta;

    fn metadata(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn metadata_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}

impl PodPeer {
    /// Converts the pod for policy evaluation. `None` if it uses the host network, has no IP or has terminated.
    pub fn pod(self) -> Option<Pod> {
        let has_ended = self.status.phase.as_deref().is_some_and(is_final_phase);
        if has_ended || self.spec.host_network || self.status.pod_ips.is_empty() {
            return None;
        }
        let ports = self.spec.ports.into_iter();
        let ports =
            ports.filter_map(|p| Some((Protocol::of(p.protocol.as_deref())?, p.name, p.port)));
        Some(Pod {
            uid: self.metadata.uid.unwrap_or_default(),
            labels: self.metadata.labels.unwrap_or_default(),
            ips: self.status.pod_ips,
            ports: ports.collect(),
        })
    }
}

/// Converts a local pod, with the IPs that it was just assigned.
pub fn of_node(pod: &core::Pod, ips: Vec<IpAddr>) -> Pod {
    let spec = pod.spec.as_ref();
    let containers = spec
        .into_iter()
        .flat_map(|spec| spec.containers.iter().chain(spec.init_containers.iter().flatten()));
    let ports = containers.flat_map(|container| container.ports.iter().flatten());
    let ports = ports.filter_map(|port| {
        let protocol = Protocol::of(port.protocol.as_deref())?;
        Some((protocol, port.name.clone()?, port.container_port.try_into().ok()?))
    });
    Pod {
        uid: pod.metadata.uid.clone().unwrap_or_default(),
        labels: pod.metadata.labels.clone().unwrap_or_default(),
        ips,
        ports: ports.collect(),
    }
}
