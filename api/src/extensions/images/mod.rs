//! Image names, and the images that nodes share without a registry.
//!
//! The [`Catalog`] maps the names of built and loaded images to digests. Administrators write it, the `shared-image`
//! controller maintains it, and every agent follows it. [Tenants](super::tenancy) have a catalog for each namespace, which also
//! holds the builds of its Compose projects. A build, `resolve` and `save` take a [`Search`] as their query. The
//! agents' routes are below `/api/v1/nodes/NAME/proxy`:
//!
//! | Route | Request body | Response body |
//! | --- | --- | --- |
//! | `POST /images?share=true` | an archive | [`Loaded`] |
//! | `POST /images/resolve` | [`ResolveRequest`] | [`Image`], or `null` |
//! | `POST /images/save` | a list of names | an archive for `docker load` |
//! | `POST /images/push` | [`PushRequest`] | the digest in the registry |
//! | `POST /images/login` | [`LoginRequest`] | empty, if the registry accepts the credentials |
//! | `DELETE /images/tags?name=NAME` | none | empty, once the node has deleted that one name |
//! | `GET /images/shared/DIGEST` | none | the [`Entry`] of the node's copy |
//! | `PUT /images/shared/DIGEST` | [`Entry`] | empty, once the node has a copy |
//! | `GET /images/shared/DIGEST/BLOB` | none | one blob of that image; nodes may use only this route |

mod catalog;
mod expiry;
mod name;
mod namespaces;

pub use catalog::{CONFIG_MAP, COPIES, Catalog, Entry, InvalidCatalog, Placement, config_map_path};
pub use expiry::{Budget, UsedImages};
pub use name::{
    COPY_REPOSITORY, PAUSE_IMAGE, check_tag, copy_name, digest_of, is_digest, is_registry,
    is_shared_reference, is_valid, names_registry, pod_reference, qualified, registry,
    registry_and_path, repository,
};
pub use namespaces::{Catalogs, Search, SharedImage};

use crate::uri::escape;
use base64::{Engine, engine::general_purpose::STANDARD_NO_PAD};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// When an image is pulled from its registry.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum PullPolicy {
    /// Only if it is neither shared nor on the node.
    Missing,
    /// Even if the name is shared.
    Always,
    Never,
}

/// Requests an image's identity and configuration.
#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ResolveRequest {
    pub name: String,
    pub policy: PullPolicy,
    /// Credentials in the format of `.dockerconfigjson`.
    pub docker_config: Option<String>,
}

/// An image that is present on a node.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct Image {
    /// The name for a pod. It has a digest, unless the image came from an archive and is not shared.
    pub reference: String,
    /// The digest of the manifest or index.
    pub digest: String,
    /// The digest of the configuration.
    pub id: String,
    /// The configuration document.
    pub config: serde_json::Value,
    /// Whether nodes get the image from each other instead of a registry.
    pub shared: bool,
}

/// Requests that a node push its copy of a shared image to a registry.
#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct PushRequest {
    pub digest: String,
    /// The name in the registry.
    pub tag: String,
    /// Credentials in the format of `.dockerconfigjson`.
    pub docker_config: Option<String>,
}

/// Requests that a node test credentials at a registry. The node does not store them.
#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct LoginRequest {
    /// As in the names of images.
    pub registry: String,
    pub username: String,
    pub password: String,
}

/// The images of an archive that a node has imported for sharing.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
pub struct Loaded {
    /// Each name with its digest.
    pub names: Vec<(String, String)>,
    /// By digest.
    pub images: BTreeMap<String, Entry>,
}

/// The API path of a node's copy of a shared image.
pub fn copy_path(node: &str, digest: &str) -> String {
    format!("/api/v1/nodes/{}/proxy/images/shared/{digest}", escape(node))
}

/// Whether a decoded API path names a blob of a shared image, at an agent's own port.
pub fn is_blob_path(path: &str) -> bool {
    match Vec::from_iter(path.split('/'))[..] {
        ["", "api", "v1", "nodes", node, "proxy", "images", "shared", image, blob] => {
            !node.contains(':') && is_digest(image) && is_digest(blob)
        }
        _ => false,
    }
}

/// The user and the password in the `auth` field of a Docker configuration, which is base64 with or without padding.
pub fn decode_auth(auth: &str) -> Option<(String, String)> {
    let bytes = STANDARD_NO_PAD.decode(auth.trim().trim_end_matches('=')).ok()?;
    let (user, password) = str::from_utf8(&bytes).ok()?.split_once(':')?;
    Some((user.to_owned(), password.to_owned()))
}
