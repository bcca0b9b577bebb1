//! Admission of the catalog of shared images. It decides what runs under an image name in every namespace, so the
//! permission to write ConfigMaps is not enough to change it.

use super::PluginContext;
use super::attributes::{Attributes, Operation};
use super::chain::Plugin;
use crate::authz;
use rkube_api::ApiError;
use rkube_api::extensions::images::{CONFIG_MAP, Catalogs};
use serde::Deserialize;

/// Requires the permission that building and loading images require, and rejects a malformed catalog.
pub struct SharedImages;

impl Plugin for SharedImages {
    fn name(&self) -> &'static str {
        "SharedImages"
    }

    fn handles(&self, a: &Attributes<'_>) -> bool {
        a.is_main("", "configmaps") && (a.namespace.as_str(), a.name.as_str()) == CONFIG_MAP
    }

    fn validate_now(&self, context: &PluginContext, a: &Attributes<'_>) -> Result<(), ApiError> {
        let required = authz::Attributes {
            is_resource: true,
            verb: "create",
            resource: "nodes",
            subresource: "proxy",
            ..authz::Attributes::default()
        };
        if context.authorizer.decide(&a.cx.identity, &required).is_err() {
            let why = "changing the shared images requires the permission to create nodes/proxy";
            return Err(ApiError::forbidden("", "configmaps", &a.name, why));
        }
        if a.operation == Operation::Delete {
            return Ok(());
        }
        let data = Deserialize::deserialize(&a.object["data"]).unwrap_or_default();
        let map = k8s_openapi::api::core::v1::ConfigMap { data, ..Default::default() };
        Catalogs::read(&map).map(drop).map_err(ApiError::bad_request)
    }
}
