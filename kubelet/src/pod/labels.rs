//! The labels and annotations by which a pod's sandboxes and containers are known in the runtime.

/// Label of sandboxes: the cluster that the pod belongs to.
pub const CLUSTER: &str = "rkube.io/cluster-id";
/// Label of sandboxes and containers: the pod's name.
pub const POD_NAME: &str = "io.kubernetes.pod.name";
/// Label of sandboxes and containers: the pod's namespace.
pub const POD_NAMESPACE: &str = "io.kubernetes.pod.namespace";
/// Label of sandboxes and containers: the pod's uid.
pub const POD_UID: &str = "io.kubernetes.pod.uid";
/// Label of containers: the name in the spec.
pub const CONTAINER_NAME: &str = "io.kubernetes.container.name";
/// Annotation of containers: seconds of grace, for when the pod's spec is no longer known.
pub const GRACE: &str = "io.kubernetes.pod.terminationGracePeriod";
/// Annotation of a container: the hash of the spec that it was created from.
pub const HASH: &str = "io.kubernetes.container.hash";
/// Annotation of a container: the resources that it was created with, as JSON.
pub const RESOURCES: &str = "rkube.io/resources";
/// Annotation of a container: its volume mounts as reported in its status, as JSON.
pub const MOUNTS: &str = "rkube.io/volume-mounts";
/// Annotation of a container: see [`super::restarts::round`].
pub const ROUND: &str = "rkube.dev/restart-round";
