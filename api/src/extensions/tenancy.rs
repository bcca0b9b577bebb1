//! Builds, images and file transfers for a tenant: a user who may run pods in a namespace, but lacks `nodes/proxy`.
//!
//! The routes are below `/rkube/v1/namespaces/NAMESPACE`. Unless noted, they require the permissions to `create` `pods` and
//! `pods/exec` in that namespace, which the role `edit` has.
//!
//! | Route | Effect |
//! | --- | --- |
//! | `GET /nodes` | Lists the nodes, with only the fields by which a client chooses one for a build or a port. |
//! | `GET`, `PUT /catalog` | Reads or replaces the namespace's [`Catalog`](super::images::Catalog), as a ConfigMap. |
//! | `GET /projects/PROJECT/networks/NAME` | Returns the [status of a shared network](super::ownership::NetworkStatus). It requires only the permission to `create` `networkpolicies`. |
//! | `POST /logins` | Encrypts registry logins for a pull Secret. It requires only the permission to `create` `secrets`. |
//! | `POST /directory-class` | Creates the [class of Compose's volumes](super::docker::directory_class). |
//! | `/nodes/NODE/build/…`, `/nodes/NODE/images/…` | The agent's routes, on the namespace's cache and images. |
//! | `POST /nodes/NODE/pods/POD/build`, `…/images/push` | Builds or pushes in a [build pod](BUILD_LABEL), and deletes it. |
//! | `/nodes/NODE/processes/…`, `/nodes/NODE/files/…`, `/nodes/NODE/restart/…` | The agent's routes, for the namespace's pods and bound volumes. |
//!
//! # Guarantees
//!
//! - A build or a push needs a running pod that has passed admission, so the namespace's Pod Security level, LimitRanges
//!   and quota apply. A pod serves one request.
//! - The commands of `RUN` are containers of that pod, with its cgroup, network and security context. They run as root
//!   only if the pod may.
//! - The connections of `ADD` and of a push start in that pod's network namespace, so its NetworkPolicies apply. They use
//!   neither the node's proxy nor the node's credentials for a registry.
//! - Each namespace has its own catalog and its own build cache. Its pods and builds find their images in that catalog and
//!   in the cluster's, and never in that of another namespace, whether by name, digest or ID.
//! - An image enters a namespace's catalog only if the namespace has built it, if the cluster's catalog has it, or if an
//!   administrator builds or runs it there.
//! - A route acts on a pod only if admission accepts an exec in it, and if it meets the enforced Pod Security level.
//!
//! # Assumptions
//!
//! - The node pulls base images and resolves host names, as it does for any pod's image. Admission policies on images see
//!   only the pod's own image, and not the base images.
//! - Digests are not guessable. containerd shares content by digest, so a user who knows that of a layer and runs a registry
//!   can make a node reuse the layer.
//! - The agent's own work for `COPY` and `ADD`, the cache and the images count against no quota. The limits of the cache
//!   and of the catalogs bound what stays on a node's disk.

use crate::uri::escape;

/// The beginning of all paths.
pub const PREFIX: &str = "/rkube/v1/namespaces/";

/// A label of the pods in which the agent may build or push, and which it deletes afterwards.
pub const BUILD_LABEL: &str = "rkube.dev/build";

/// The API path of a route.
pub fn path(namespace: &str, route: &str) -> String {
    format!("{PREFIX}{}/{route}", escape(namespace))
}
