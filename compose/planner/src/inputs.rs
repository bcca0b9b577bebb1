//! The facts that a plan depends on besides the project. The client gathers them.

use crate::model::Protocol;
use crate::{PathGroup, PublishedPort};
use rkube_api::extensions::docker::FileOwner;
use rkube_api::extensions::ownership::Restrictions;
use serde::Deserialize;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;

/// The facts that a plan depends on besides the project.
#[derive(Clone, Debug, Default)]
pub struct Inputs {
    /// The services to plan, from [`Model::select`](crate::Model::select); all of them if `None`. Images and contents
    /// are needed only for these.
    pub services: Option<BTreeSet<String>>,
    /// By default, one that is named after the project.
    pub namespace: Option<String>,
    /// By service. Without an entry, the pod names the image as the file does, and lacks the image's health check and
    /// volumes.
    pub images: BTreeMap<String, Image>,
    /// The contents of secrets that come from a file or a variable, by their key in the project.
    pub secrets: BTreeMap<String, Vec<u8>>,
    /// The same for configs.
    pub configs: BTreeMap<String, Vec<u8>>,
    /// By the path of a secret's or a config's file. A file without an entry is readable by all.
    pub file_access: BTreeMap<String, FileAccess>,
    /// `--scale`, by service.
    pub scale: BTreeMap<String, u32>,
    pub binds: Binds,
    /// Whether the sources of writable bind mounts on [`Binds::Nodes`] get claims, so that backups include them.
    pub links_binds: bool,
    /// The StorageClass of claims; by default [`DIRECTORY_CLASS`](rkube_api::extensions::docker::DIRECTORY_CLASS).
    pub storage_class: Option<String>,
    /// The classes that a volume may name. `None` if they are unknown.
    pub classes: Option<BTreeSet<String>>,
    /// The ports of each service's current [`WorkloadRecord`](crate::labels::WorkloadRecord).
    /// A port that was chosen is kept.
    pub allocated_ports: BTreeMap<String, Vec<PublishedPort>>,
    /// Ports that other applications use, which are never chosen.
    pub taken_ports: BTreeSet<(u16, Protocol)>,
    /// Whether workloads get the annotations of [kept containers](rkube_api::extensions::kept). They are not part of the hash.
    pub keeps_containers: bool,
    /// Whether the services may be alternatives, of which only one runs. Their names and ports may then be equal.
    pub allows_alternatives: bool,
    /// By the source of a mount with `type: image`: the reference with the image's digest.
    pub volume_images: BTreeMap<String, String>,
    /// The project's claims by name. That of an anonymous volume which is not dangling has its
    /// [`NAME`](crate::labels::NAME), and that of a bind mount on the client's node its
    /// [`bind_origin`](crate::names::bind_origin).
    pub claims: BTreeMap<String, Option<String>>,
    /// The hash and the `nodeAffinity` of each workload that need not move to the current [`Binds::Nodes`], by name.
    pub pinned: BTreeMap<String, (String, Value)>,
    /// By the address of a published port, the [`NODE_LABEL`](crate::NODE_LABEL) of the nodes that have it. Any other address
    /// counts as one of the client's machine.
    pub nodes_by_address: BTreeMap<IpAddr, BTreeSet<String>>,
    /// By the name of a shared network, what other projects have declared for it.
    pub network_restrictions: BTreeMap<String, Restrictions>,
    /// The node that has the paths of each group.
    pub path_nodes: BTreeMap<PathGroup, String>,
    /// By the name of a volume, the existing claim that holds it under another name than the plan would choose.
    pub claims_by_volume: BTreeMap<String, String>,
}

/// The permission bits and the owner of a file.
#[derive(Clone, Copy, Debug)]
pub struct FileAccess {
    pub mode: u32,
    pub owner: FileOwner,
}

/// A resolved image.
#[derive(Clone, Debug, Default)]
pub struct Image {
    /// The reference that the pod names.
    pub reference: String,
    /// A digest of the image. When it changes, the service is replaced.
    pub digest: String,
    /// The image's OCI configuration: the document with the keys `config` and `rootfs`.
    pub config: Value,
}

/// How bind mounts reach the pods.
#[derive(Clone, Debug, Default)]
pub enum Binds {
    /// Every node has the client's files, as under `rkube up`.
    #[default]
    AnyNode,
    /// Only these nodes have the client's files. They also get the pods that use the host's network, devices or
    /// addresses.
    Nodes(Vec<String>),
    /// No node has the client's files. Sources in the project's directory, and others that the file gives as relative
    /// paths, are uploaded into claims. The rest are paths on the node.
    Upload {
        /// A hash of the contents of a source, if a change should replace the pods that mount it.
        content_hashes: BTreeMap<PathBuf, String>,
    },
}

/// The parts of an image's configuration that the container runtime does not apply, or that an override depends on.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct ImageConfig {
    pub user: Option<String>,
    pub entrypoint: Option<Vec<String>>,
    pub cmd: Option<Vec<String>>,
    pub shell: Option<Vec<String>>,
    pub volumes: Option<BTreeMap<String, Value>>,
    pub exposed_ports: Option<BTreeMap<String, Value>>,
    pub healthcheck: Option<ImageHealthCheck>,
}

impl Inputs {
    pub(crate) fn selects(&self, service: &str) -> bool {
        self.services.as_ref().is_none_or(|services| services.contains(service))
    }

    /// Whether both services start together.
    pub(crate) fn starts_both(&self, first: &str, second: &str) -> bool {
        !self.allows_alternatives && self.selects(first) && self.selects(second)
    }
}

/// An image's `HEALTHCHECK`. Times are in nanoseconds, and zero selects the default.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct ImageHealthCheck {
    pub test: Option<Vec<String>>,
    pub interval: u64,
    pub timeout: u64,
    pub start_period: u64,
    pub start_interval: u64,
    pub retries: u32,
}
