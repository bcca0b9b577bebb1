//! Admission of DRA admin access. Admin access reaches devices that are allocated to other claims, so it may be
//! requested and granted only in namespaces that are labelled for it. Upstream checks this in the kinds' strategies;
//! ours cannot read other objects.

use super::PluginContext;
use super::attributes::{Attributes, Operation};
use super::chain::{Plugin, PluginFuture};
use super::lifecycle::namespace_key;
use rkube_api::{ApiError, FieldError};
use serde_json::Value;

const ADMIN_ACCESS_LABEL: &str = "resource.kubernetes.io/admin-access";

/// The lists in ResourceClaims and their templates, each with the field of an item that sets admin access.
const FIELDS: [(&str, &str); 3] = [
    ("spec.devices.requests", "exactly.adminAccess"),
    ("spec.spec.devices.requests", "exactly.adminAccess"),
    ("status.allocation.devices.results", "adminAccess"),
];

pub struct DeviceAdminAccess;

impl Plugin for DeviceAdminAccess {
    fn name(&self) -> &'static str {
        "DeviceAdminAccess"
    }

    fn handles(&self, a: &Attributes<'_>) -> bool {
        a.kind.group == "resource.k8s.io"
            && a.kind.namespaced
            && matches!(a.operation, Operation::Create | Operation::Update)
    }

    fn validate<'a>(
        &'a self,
        context: &'a PluginContext,
        a: &'a Attributes<'_>,
    ) -> PluginFuture<'a> {
        Box::pin(async move {
            let Some(path) = newly_set(&a.object, a.old) else { return Ok(()) };
            let stored = context.storage.fresh_view().await?.get(&namespace_key(&a.namespace));
            let namespace = stored.and_then(|n| serde_json::from_slice::<Value>(&n.json()).ok());
            if namespace.is_some_and(|n| n["metadata"]["labels"][ADMIN_ACCESS_LABEL] == "true") {
                return Ok(());
            }
            let detail = format!(
                "admin access to devices requires the `{ADMIN_ACCESS_LABEL}: true` label on the containing namespace"
            );
            let error = FieldError::Forbidden { path, detail };
            Err(ApiError::invalid(&a.kind.group, &a.kind.kind, &a.name, &[error]))
        })
    }
}

/// The path of an `adminAccess` field that this write sets for the first time. The lists are immutable, and an admitted
/// object must stay writable after the label is removed.
fn newly_set(new: &Value, old: &Value) -> Option<String> {
    FIELDS.into_iter().find_map(|(list, field)| {
        let first = |of| at(of, list).as_array()?.iter().position(|item| *at(item, field) == true);
        if first(old).is_some() {
            return None;
        }
        let index = first(new)?;
        Some(format!("{list}[{index}].{field}"))
    })
}

fn at<'a>(value: &'a Value, path: &str) -> &'a Value {
    path.split('.').fold(value, |value, key| &value[key])
}
