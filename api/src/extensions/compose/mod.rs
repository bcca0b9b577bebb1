//! The labels by which the objects of a Compose project are recognized.

pub mod releases;

use serde_json::Value;
use std::collections::BTreeMap;

/// On a pod: the prefix of a label for each of its networks that other projects can join.
pub const SHARED_NETWORK: &str = "shared-network.compose.rkube.dev/";

/// An annotation on an Ingress and on the Secret with its users: the URL that it serves.
pub const URL: &str = "compose.rkube.dev/url";

/// On every object: the project's name, as a label value.
pub const PROJECT: &str = "compose.rkube.dev/project";

/// The project of the containers of `rkubectl docker run`. It is not `docker`, because many Compose files are in a directory
/// of that name.
pub const DOCKER_PROJECT: &str = "docker-run";

/// On a service's objects and pods: the name of its first workload. One-off pods do not have it.
pub const SERVICE: &str = "compose.rkube.dev/service";

/// On the pods of a further workload of a service, which holds one replica: the name of that workload.
pub const REPLICA: &str = "compose.rkube.dev/replica";

/// An annotation on a workload and on a one-off pod: the services that it stands for.
pub const RECORD: &str = "compose.rkube.dev/record";

/// An annotation on a workload of `rkubectl docker run`, which has no file: the container's ID and its service.
pub const DEFINITION: &str = "compose.rkube.dev/definition";

/// An annotation on the namespace and on claims: the name of the project, volume or path that the object stands for.
pub const NAME: &str = "compose.rkube.dev/name";

/// On a claim: [`NAMED`], [`ANONYMOUS`], [`DANGLING`], [`UPLOAD`] or [`BIND`].
pub const VOLUME: &str = "compose.rkube.dev/volume";
/// The claim of a top-level volume. `down -v` deletes it.
pub const NAMED: &str = "named";
/// The claim of an anonymous volume or an image's `VOLUME`. `down -v` deletes it.
pub const ANONYMOUS: &str = "anonymous";
/// The claim of an anonymous volume whose container was removed. Nothing mounts it again, and `down -v` deletes it.
pub const DANGLING: &str = "dangling";
/// The claim that holds the source of a bind mount. `down -v` keeps it.
pub const UPLOAD: &str = "upload";
/// The claim that is [linked](super::linked_paths) to the source of a bind mount on its node. `down -v` keeps it.
pub const BIND: &str = "bind";

/// An annotation on a pod: a host name, which may be empty. A TCP startup probe of the pod then also sends `OPTIONS /`
/// for that host, and passes at any HTTP response. A prefork server opens its port before it can serve.
pub const HTTP_PROBE: &str = "compose.rkube.dev/http-probe";

/// A part of the message of that probe, or of a request's failure, if the port has responded in another protocol than HTTP/1.
pub const OTHER_PROTOCOL: &str = "the response is not HTTP/1";

/// An annotation on a workload and its pods. The pods must be replaced exactly when it changes.
pub const CONFIG_HASH: &str = "compose.rkube.dev/config-hash";

/// An annotation on a Service while a release changes the ports of its pods: [`TargetPorts`] in JSON.
pub const TARGET_PORTS: &str = "compose.rkube.dev/target-ports";
/// By the [`CONFIG_HASH`] of pods and the name of a Service's port: the port that these pods have instead of `targetPort`.
/// With `None`, they are no endpoints of that port. So a port's traffic follows the pods, whichever version runs.
pub type TargetPorts = BTreeMap<String, BTreeMap<String, Option<u16>>>;

/// An annotation on a pod: the grace period in seconds with which its controller deletes it. It implements `up --timeout`.
pub const GRACE_SECONDS: &str = "compose.rkube.dev/grace-seconds";

/// The name of a pod's workload, or of a Service's first one.
pub fn workload_of(object: &Value) -> Option<&str> {
    [REPLICA, SERVICE].into_iter().find_map(|key| object["metadata"]["labels"][key].as_str())
}
