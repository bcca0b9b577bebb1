//! What nodes, the scheduler and the API server report about a pod, for `rkubectl why`.
//!
//! | Facts | Source | Permission in the pod's namespace |
//! | --- | --- | --- |
//! | [`PodDiagnostics`] | `GET` [`PodDiagnostics::path`], served by the pod's node | `get` on `pods/log` |
//! | [`Verdict`] | an annotation of the pending pod: [`Verdict::of`] | `get` on `pods` |
//! | [`Denial`] | an annotation of an event about the pod: [`Denial::of`] | `list` on `events` |
//!
//! Users who may edit a pod or an event can also write these annotations, so a
//! client escapes their text like that of any other object.

mod verdict;

pub use verdict::{NodeGroup, Obstacle, Preemption, ReasonCount, Shortage, Verdict};

use rkube_api::uri::escape;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;

/// The reason of the event about an object whose status updates keep being rejected.
pub const STATUS_FAILURE_REASON: &str = "StatusUpdateFailed";
/// The reason of the event about a claim that is almost full.
pub const ALMOST_FULL_REASON: &str = "VolumeAlmostFull";
/// The reason of the event about a claim whose file system rejects writes, although it is not full.
pub const VOLUME_FAILED_REASON: &str = "VolumeFailed";
/// The reason of the event about a pod that has almost used up its processes, or the file descriptors of one.
pub const AT_LIMIT_REASON: &str = "AtProcessLimit";
/// How often a node repeats an event about a fault that lasts, which is as often as the rate limit of events allows.
pub const WARNING_INTERVAL: std::time::Duration = std::time::Duration::from_secs(300);

/// The reason of the event about a pod whose kept containers the node has stopped for a shortage, and of their waiting
/// state until it ends.
pub const STOPPED_BY_NODE_REASON: &str = "StoppedByNode";

/// The query parameter of `pods/log` that requests the logs of the most recently deleted pod of that name.
pub const DELETED_POD_PARAMETER: &str = "deleted";

/// A value of the query parameter `stream` of `pods/log`. Each line of the response is then one record of the log, which
/// starts with its [`LogRecord::label`].
pub const RECORDS_STREAM: &str = "Records";

/// Where a piece of a container's output belongs.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct LogRecord {
    pub is_stderr: bool,
    /// Whether the container has written no line break after it.
    pub is_partial: bool,
}

impl LogRecord {
    pub fn label(self) -> &'static str {
        match self {
            LogRecord { is_stderr: false, is_partial: false } => "stdout F ",
            LogRecord { is_stderr: false, is_partial: true } => "stdout P ",
            LogRecord { is_stderr: true, is_partial: false } => "stderr F ",
            LogRecord { is_stderr: true, is_partial: true } => "stderr P ",
        }
    }

    /// The record whose label starts a line.
    pub fn of_line(line: &[u8]) -> Option<Self> {
        let is_stderr = line.starts_with(b"stderr");
        let records = [false, true].map(|is_partial| LogRecord { is_stderr, is_partial });
        records.into_iter().find(|record| line.starts_with(record.label().as_bytes()))
    }
}

/// The path segment after `pods/NAME/log` that lists a pod's containers, also those of a deleted pod.
/// The response is a pod with only its name, its default container and the names of its containers.
pub const CONTAINERS_SEGMENT: &str = "containers";

/// What only a pod's node knows. The node collects it for each request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PodDiagnostics {
    /// The pod's UID.
    pub uid: String,
    /// The sockets on which the pod's own processes listen, sorted. `None` if the node cannot determine them: no
    /// container runs, a sandboxed runtime hides them, or there are more than [`Self::MAX_SOCKETS`].
    pub sockets: Option<Vec<Socket>>,
    /// By container name, for each container whose last run a probe ended with refused connections: the pod's sockets
    /// at that time.
    #[serde(default)]
    pub sockets_at_kill: BTreeMap<String, Vec<Socket>>,
    /// By container name: the message of each probe's last failure, as in an `Unhealthy` event. The newest event can be
    /// minutes older, because events are rate-limited.
    #[serde(default)]
    pub probe_failures: BTreeMap<String, Vec<String>>,
    /// By container name, for each container whose current or last state is `OOMKilled`.
    #[serde(default)]
    pub oom_kills: BTreeMap<String, OomKill>,
    /// By container name, for each container whose registry does not have its image: similar images that the registry
    /// lists for the pod's pull credentials, nearest first. The node's own images and shared images are left out,
    /// because they may belong to other tenants.
    #[serde(default)]
    pub similar_images: BTreeMap<String, Vec<String>>,
}

impl PodDiagnostics {
    pub const MAX_SOCKETS: usize = 1024;
    /// The path segment after `pods/NAME/log`.
    pub const SEGMENT: &str = "diagnostics";

    /// The path on the API server. Any error means that the facts are unavailable: the pod has no node, the node is
    /// unreachable.
    pub fn path(namespace: &str, pod: &str) -> String {
        let namespace = escape(namespace);
        let pod = escape(pod);
        let segment = Self::SEGMENT;
        // No container has this name, so a server that ignores the segment rejects the request and sends no log.
        format!("/api/v1/namespaces/{namespace}/pods/{pod}/log/{segment}?container=-")
    }
}

/// A listening TCP socket, or a bound UDP socket without a peer.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Socket {
    pub protocol: Protocol,
    pub port: u16,
    /// `0.0.0.0` or `::` for all addresses. A socket on `::` usually accepts IPv4 too. IPv4-mapped addresses are
    /// reported as IPv4.
    pub address: IpAddr,
    /// The container whose process holds the socket.
    pub container: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum Protocol {
    Tcp,
    Udp,
}

impl Protocol {
    /// The name in a pod's or a Service's ports.
    pub fn as_str(self) -> &'static str {
        match self {
            Protocol::Tcp => "TCP",
            Protocol::Udp => "UDP",
        }
    }
}

/// The memory of a container that the kernel's OOM killer has terminated.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct OomKill {
    pub cause: OomCause,
    /// The container's limit, or the pod's if the cause is [`OomCause::PodLimit`].
    pub limit_bytes: Option<u64>,
    /// The highest usage, including page cache. The kernel keeps it within the limit, so the container needed more.
    /// `None` on cgroup v2 before Linux 5.19.
    pub peak_bytes: Option<u64>,
    /// The peak is that of all the pod's containers since the pod started, because the container's cgroup was gone.
    #[serde(default)]
    pub peak_is_of_pod: bool,
}

/// Which memory was exhausted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum OomCause {
    ContainerLimit,
    PodLimit,
    /// The container was below its limits, and the node ran out of memory.
    Node,
    #[default]
    #[serde(other)]
    Unknown,
}

/// A request that the API server denied to a token that is bound to a pod.
///
/// Each distinct denial is one Warning event about the pod, with the reason [`Denial::EVENT_REASON`]. Its
/// `lastTimestamp` is at most a minute older than the last denial, and the permission may have been granted since.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Denial {
    /// The pod's service account, in the pod's namespace.
    pub service_account: String,
    pub verb: String,
    /// Empty for the core group.
    pub group: String,
    /// The plural. Empty for a non-resource request.
    pub resource: String,
    pub subresource: String,
    /// Empty for a collection.
    pub name: String,
    /// Empty for a request at the cluster scope, which only a ClusterRoleBinding can allow.
    pub namespace: String,
    /// The path of a non-resource request; otherwise empty.
    pub path: String,
}

impl Denial {
    pub const EVENT_REASON: &str = "AccessDenied";
    pub const ANNOTATION: &str = "rkube.dev/denial.v1";

    /// Reads the annotations of an event.
    pub fn of(annotations: &BTreeMap<String, String>) -> Option<Self> {
        serde_json::from_str(annotations.get(Self::ANNOTATION)?).ok()
    }
}

impl fmt::Display for Denial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Service account {:?} cannot {} ", self.service_account, self.verb)?;
        if self.resource.is_empty() {
            return write!(f, "path {:?}", self.path);
        }
        f.write_str(&self.resource)?;
        for (separator, part) in [('.', &self.group), ('/', &self.subresource)] {
            if !part.is_empty() {
                write!(f, "{separator}{part}")?;
            }
        }
        if !self.name.is_empty() {
            write!(f, " {:?}", self.name)?;
        }
        match self.namespace.as_str() {
            "" => f.write_str(" at the cluster scope"),
            namespace => write!(f, " in the namespace {namespace:?}"),
        }
    }
}

/// Ends the message of a `FailedMount` event while the node still creates or opens a standby volume.
pub const VOLUME_OPENING: &str = "it is being opened";

/// Whether a message in a pod's status says that the container runtime did not respond, and so nothing about the pod.
pub fn is_runtime_unanswered(message: &str) -> bool {
    ["Unavailable", "DeadlineExceeded"]
        .iter()
        .any(|code| message.contains(&format!("code = {code} ")))
}

/// The `max` distinct candidates that are nearest to `typed`, nearest first, each with its edit distance.
pub fn nearest<'a>(
    typed: &str,
    candidates: impl IntoIterator<Item = &'a str>,
    max: usize,
) -> Vec<(usize, &'a str)> {
    let distinct = BTreeSet::from_iter(candidates);
    let ranked = distinct.into_iter().map(|name| (strsim::osa_distance(typed, name), name));
    let mut ranked = Vec::from_iter(ranked);
    ranked.sort_unstable();
    ranked.truncate(max);
    ranked
}

/// A process of a container, as its node sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ContainerProcess {
    pub uid: u32,
    pub pid: u64,
    pub parent: u64,
    pub cpu_seconds: u64,
    pub command: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nearest_names_are_distinct_and_ranked() {
        assert_eq!(nearest("sdd", ["nvme", "ssd", "hdd", "ssd"], 2), [(1, "hdd"), (1, "ssd")]);
        assert_eq!(nearest("wbe", ["database", "web"], 1), [(1, "web")]);
    }

    #[test]
    fn variants_of_later_releases_are_decoded() {
        let obstacle = serde_json::from_str::<Obstacle>(r#"{"type": "Later", "field": 1}"#);
        assert_eq!(obstacle.unwrap(), Obstacle::Unknown);
        assert_eq!(serde_json::from_str::<OomCause>(r#""Later""#).unwrap(), OomCause::Unknown);
    }
}
