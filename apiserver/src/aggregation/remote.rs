//! The aggregated API servers that APIServices define.

use crate::core::Core;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rkube_api::object::list;
use rkube_api::registry::usage;
use rkube_store::{Key, Object, Scope, View};
use serde_json::Value;
use std::sync::Arc;

/// The store resource of APIServices.
pub const STORE_RESOURCE: &str = "apiservices.apiregistration.k8s.io";
pub const RESOURCE: (&str, &str, &str) = ("apiregistration.k8s.io", "v1", "apiservices");

/// A group version that an aggregated server serves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Remote {
    pub name: String,
    pub group: String,
    pub version: String,
    pub namespace: String,
    pub service: String,
    pub port: u16,
    pub ca_bundle: Vec<u8>,
    pub insecure: bool,
    pub available: bool,
}

impl Remote {
    /// Parses a stored APIService. Returns `None` if it is `Local`.
    pub fn read(object: &Object) -> Option<Self> {
        let value: Value = serde_json::from_slice(&object.json()).ok()?;
        let spec = &value["spec"];
        let service = &value["spec"]["service"];
        let text = |value: &Value| value.as_str().unwrap_or("").to_owned();
        service.is_object().then(|| Remote {
            name: object.key.name.to_string(),
            group: text(&spec["group"]),
            version: text(&spec["version"]),
            namespace: text(&service["namespace"]),
            service: text(&service["name"]),
            port: service["port"].as_u64().and_then(|p| u16::try_from(p).ok()).unwrap_or(443),
            ca_bundle: STANDARD.decode(text(&spec["caBundle"])).unwrap_or_default(),
            insecure: spec["insecureSkipTLSVerify"] == true,
            available: is_available(&value),
        })
    }

    /// The DNS name that the server's certificate must be valid for.
    pub fn host(&self) -> String {
        format!("{}.{}.svc", self.service, self.namespace)
    }
}

/// Whether an APIService has the condition `Available=True`.
pub fn is_available(service: &Value) -> bool {
    let conditions = list(&service["status"]["conditions"]).iter();
    conditions.into_iter().any(|c| c["type"] == "Available" && c["status"] == "True")
}

/// All aggregated group versions.
pub fn remotes(view: &View) -> Vec<Remote> {
    let scope = Scope::all(STORE_RESOURCE);
    view.range(&scope, None).filter_map(|o| Remote::read(&o)).collect()
}

/// The aggregated group versions that are available.
pub fn available(view: &View) -> Vec<Remote> {
    remotes(view).into_iter().filter(|remote| remote.available).collect()
}

/// The aggregated server for a path under `/apis`. Versions that this server serves take precedence, except for the
/// metrics API.
pub fn remote_for_path(api: &Core, path: &str) -> Option<Remote> {
    let (group, rest) = path.strip_prefix("/apis/")?.split_once('/')?;
    let version = rest.split('/').next().filter(|v| !v.is_empty())?;
    let is_in_group_version =
        |kind: &&Arc<rkube_api::registry::Kind>| kind.group == group && kind.version == version;
    if group != usage::GROUP
        && api
            .served
            .refresh(&api.storage)
            .registry
            .kinds
            .iter()
            .any(|kind| is_in_group_version(&kind))
    {
        return None;
    }
    let object =
        api.storage.view().get(&Key::new(STORE_RESOURCE, "", &format!("{version}.{group}")))?;
    Remote::read(&object)
}
