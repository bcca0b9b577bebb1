//! The labels and annotations that identify a pod's sandboxes and containers in the runtime.

/// Sandbox label: the ID of the pod's cluster.
pub const CLUSTER: &str = "rkube.io/cluster-id";
/// Sandbox and container label: the pod name.
pub const POD_NAME: &str = "io.kubernetes.pod.name";
/// Sandbox and container label: the pod namespace.
pub const POD_NAMESPACE: &str = "io.kubernetes.pod.namespace";
/// Sandbox and container label: the pod UID.
pub const POD_UID: &str = "io.kubernetes.pod.uid";
/// Container label: the name in the pod spec.
pub const CONTAINER_NAME: &str = "io.kubernetes.container.name";
/// Container annotation: the termination grace period in seconds, used when the pod spec is no longer available.
pub const GRACE: &str = "io.kubernetes.pod.terminationGracePeriod";
/// Container annotation: the name of its `stopSignal`, for a stop without the agent.
pub const STOP_SIGNAL: &str = "rkube.io/stop-signal";
/// Annotation of a container: the hash of the spec that it was created from.
pub const HASH: &str = "io.kubernetes.container.hash";
/// Annotation of a container: the resources that it was created with, as JSON.
pub const RESOURCES: &str = "rkube.io/resources";
/// Annotation of a container: its volume mounts as reported in its status, as JSON.
pub const MOUNTS: &str = "rkube.io/volume-mounts";
/// Container annotation: see [`crate::pod::rules::restarts::round`].
pub const ROUND: &str = "rkube.dev/restart-round";
