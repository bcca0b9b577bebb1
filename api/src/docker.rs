//! Annotations that give a pod the behavior of a Docker container where the pod spec has no field for it.
//!
//! `rkubectl compose` writes them, admission checks them like the fields that they stand for, and the agent implements
//! them. Each value is JSON.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// On a pod: [`PodNetworks`]. The pod also gets Docker's resolver address, [`RESOLVER`].
pub const NETWORKS: &str = "rkube.dev/networks";

/// On a headless Service: [`NetworkAliases`].
pub const NETWORK_ALIASES: &str = "rkube.dev/network-aliases";

/// On a pod: a list of host names that `/etc/hosts` maps to the machine on which the pod runs.
pub const HOST_GATEWAY: &str = "rkube.dev/host-gateway";

/// On a pod: [`ContainerOptions`] by container name.
pub const CONTAINER_OPTIONS: &str = "rkube.dev/container-options";

/// The address of Docker's embedded DNS server, which some images hard-code.
pub const RESOLVER: std::net::Ipv4Addr = std::net::Ipv4Addr::new(127, 0, 0, 11);

/// The built-in StorageClass whose volumes are plain directories without a size limit, like Docker's.
pub const DIRECTORY_CLASS: &str = "local-directory";

/// The networks whose aliases a pod resolves, by name.
pub type PodNetworks = BTreeMap<String, NetworkScope>;

/// The DNS names of a Service's endpoints, by network name.
pub type NetworkAliases = BTreeMap<String, Vec<String>>;

/// The Services whose aliases a pod accepts on a network.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub enum NetworkScope {
    /// Only those of the pod's namespace.
    Namespace,
    /// Those of any namespace. The pod's namespace takes precedence.
    Cluster,
}

/// The settings of one container.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct ContainerOptions {
    /// `USER[:GROUP]`, each a number or a name from the image. It replaces the image's user.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// Supplementary groups, each a number or a name from the image.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<String>,
    /// Devices of the node.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub devices: Vec<Device>,
    /// Mount paths whose volume, if empty, receives the image's files at that path, with their owner and mode.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub populate: Vec<String>,
}

/// A device of the node that a container may use.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct Device {
    pub host_path: String,
    pub container_path: String,
    /// Any of `r`, `w` and `m`.
    pub permissions: String,
}
