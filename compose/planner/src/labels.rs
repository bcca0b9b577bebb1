//! The labels and annotations of a project's objects, with which commands find their way without the project's files.

use crate::model::{Dependency, Protocol};
use crate::names;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

pub use rkube_api::extensions::compose::{
    ANONYMOUS, BIND, CONFIG_HASH, DANGLING, NAME, NAMED, PROJECT, RECORD, REPLICA, SERVICE,
    SHARED_NETWORK, UPLOAD, URL, VOLUME,
};

/// On the pod of `compose run` and its objects: the name of the service's workload.
pub const ONE_OFF: &str = "compose.rkube.dev/one-off";

/// On the pod of `compose run` and its objects: the name of the pod.
pub const RUN: &str = "compose.rkube.dev/run";

/// On a pod: the prefix of a label for each of its networks that only its project can join.
pub const NETWORK: &str = "network.compose.rkube.dev/";

/// The label with which Docker Compose names the project of a container, a volume or a network.
pub const DOCKER_PROJECT: &str = "com.docker.compose.project";
/// The label with which Docker Compose names the key of a network.
pub const DOCKER_NETWORK: &str = "com.docker.compose.network";

/// On a pod that the paths of its node do not tie to that node, because of `x-rkube.any_node`.
pub const ANY_NODE: &str = "compose.rkube.dev/any-node";

/// On a pod whose egress is restricted.
pub(crate) const ISOLATION: &str = "compose.rkube.dev/isolation";

/// On pods that must run on one node because of their volumes, if the volumes do not hold them there.
pub(crate) const COLOCATED_PODS: &str = "compose.rkube.dev/volume-group";
/// An annotation of a claim: which of `class` and `size` its volume's `x-rkube` determines.
pub const REQUESTED: &str = "compose.rkube.dev/requested";

/// What stands for the `*` of a wildcard, or for the rest of a path, in the requests that test a route.
pub const ANY_LABEL: &str = "any-host";

/// The version of the [`WorkloadRecord`] that this crate writes and reads.
const RECORD_VERSION: u32 = 1;

/// The label selector of all objects of a project.
pub fn project_selector(project: &str) -> String {
    format!("{PROJECT}={}", names::label_value(project))
}

/// The label of the pods on the network that has this key in their project.
pub fn private_network(key: &str) -> String {
    [NETWORK, &names::label_value(key)].concat()
}

/// The label of the pods on a network that other projects can join.
pub fn shared_network(name: &str) -> String {
    [SHARED_NETWORK, &names::label_value(name)].concat()
}

/// The label selector of a workload's pods.
pub fn pod_selector(workload: &str) -> String {
    format!("{SERVICE}={workload}")
}

/// The services and replicas that a workload stands for. It is stored in the annotation [`RECORD`].
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct WorkloadRecord {
    version: u32,
    /// The project's name, if its label has another value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
    /// The number of pods while the workload is not stopped.
    pub replicas: u32,
    /// The number of the service's replicas in other workloads that come before these.
    #[serde(default)]
    pub offset: u32,
    /// One for each container. The service that owns the pod comes first.
    pub services: Vec<ServiceRecord>,
    /// Set if `up` waits for the outcome of an update.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub on_failure: Option<OnFailure>,
}

/// What `up` does if a new version does not become ready.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum OnFailure {
    /// Restore the previous version. For a rolling update, these fields of the Deployment's spec apply meanwhile.
    Rollback(serde_json::Map<String, serde_json::Value>),
    Pause,
    /// Replace the old containers anyway.
    Continue,
}

/// A service as it was planned.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ServiceRecord {
    /// The service's name in the project.
    pub name: String,
    /// The name of its container in the pod.
    pub container: String,
    /// The file's `container_name`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub container_name: Option<String>,
    /// The image's name in the project.
    pub image: String,
    /// The container's command line, including the parts that come from the image.
    pub command: Vec<String>,
    /// What must hold before the service starts. The owner of a pod also has the dependencies of the pod's other
    /// services.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub depends_on: BTreeMap<String, Dependency>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<PublishedPort>,
    /// See [`ServiceRecord::unhealthy_after`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unhealthy_after_seconds: Option<u64>,
}

/// A port of a container that is reachable from outside the project.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct PublishedPort {
    pub target: u16,
    pub published: u16,
    pub protocol: Protocol,
    /// The address of a host port on the pod's node. Without one, the port belongs to a load balancer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host_ip: Option<IpAddr>,
}

impl PublishedPort {
    /// Whether both would listen on the same port of some address.
    pub fn overlaps(&self, other: &PublishedPort) -> bool {
        let shares_address = self.host_ip.zip(other.host_ip).is_none_or(|(a, b)| a == b);
        self.published == other.published && self.protocol == other.protocol && shares_address
    }
}

impl ServiceRecord {
    /// The time since its start after which a container that is not ready counts as unhealthy. `None` if the service
    /// has no health check.
    pub fn unhealthy_after(&self) -> Option<Duration> {
        self.unhealthy_after_seconds.map(Duration::from_secs)
    }
}

impl WorkloadRecord {
    pub(crate) fn new(project: &str, replicas: u32, services: Vec<ServiceRecord>) -> Self {
        let project = (names::label_value(project) != project).then(|| project.to_owned());
        WorkloadRecord {
            version: RECORD_VERSION,
            project,
            replicas,
            offset: 0,
            services,
            on_failure: None,
        }
    }

    /// Parses the value of the annotation [`RECORD`].
    ///
    /// # Errors
    /// The text is malformed, or a later release wrote it.
    pub fn parse(text: &str) -> Result<Self, String> {
        #[derive(Deserialize)]
        struct Header {
            version: u32,
        }
        let failed = |error| format!("failed to parse the annotation {RECORD}: {error}");
        match serde_json::from_str::<Header>(text).map_err(failed)?.version {
            RECORD_VERSION => serde_json::from_str(text).map_err(failed),
            other => Err(format!("the annotation {RECORD} has version {other}; upgrade rkubectl")),
        }
    }
}
