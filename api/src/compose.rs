//! The labels by which the objects of a Compose project are recognized.

use serde_json::Value;

/// On every object: the project's name, as a label value.
pub const PROJECT: &str = "compose.rkube.dev/project";

/// On a service's objects and pods: the name of its first workload. One-off pods do not have it.
pub const SERVICE: &str = "compose.rkube.dev/service";

/// On the pods of a further workload of a service, which holds one replica: the name of that workload.
pub const REPLICA: &str = "compose.rkube.dev/replica";

/// An annotation on a workload and on a one-off pod: the services that it stands for.
pub const RECORD: &str = "compose.rkube.dev/record";

/// An annotation on the namespace and on claims: the name of the project, volume or path that the object stands for.
pub const NAME: &str = "compose.rkube.dev/name";

/// The name of a pod's workload, or of a Service's first one.
pub fn workload_of(object: &Value) -> Option<&str> {
    [REPLICA, SERVICE].into_iter().find_map(|key| object["metadata"]["labels"][key].as_str())
}
