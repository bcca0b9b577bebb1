//! Authorization of the parts of a ResourceClaim's status.
//!
//! Access to `resourceclaims/status` alone does not let a driver allocate devices or overwrite what
//! another driver reports. Each needs a permission on a subresource that exists only in RBAC rules.

use crate::authz::Authorizer;
use crate::authz::{self, Attributes};
use crate::context::Cx;
use rkube_api::object::{list, text};
use rkube_api::registry::{Kind, Target};
use rkube_api::{ApiError, FieldError};
use serde_json::{Value, json};
use std::collections::BTreeSet;

const GROUP: &str = "resource.k8s.io";
const RESOURCE: &str = "resourceclaims";
/// The key in a service account's user info `extra` that holds the name of the pod's node.
const NODE_NAME_KEY: &str = "authentication.kubernetes.io/node-name";

/// Checks that the user may make the changes of a status update.
///
/// # Errors
/// 422 with the permissions that are missing, as in upstream.
pub fn authorize(
    authorizer: &Authorizer,
    cx: &Cx,
    kind: &Kind,
    target: Target,
    (new, old): (&Value, &Value),
) -> Result<(), ApiError> {
    if (kind.group.as_str(), kind.plural.as_str(), target) != (GROUP, RESOURCE, Target::Status) {
        return Ok(());
    }
    let denial = |verb: &str, subresource: &str, namespace: &str, name: &str| {
        let attributes = Attributes {
            is_resource: true,
            verb,
            group: GROUP,
            resource: RESOURCE,
            subresource,
            namespace,
            name,
            ..Attributes::default()
        };
        let why = authorizer.decide(&cx.identity, &attributes).err()?;
        Some(authz::forbidden(&cx.identity, &attributes, &why).message)
    };
    let forbidden = |path: &str, subresource: &str, verbs: &str, denial: &str| {
        let permission = format!("resource=\"{RESOURCE}/{subresource}\", verb=\"{verbs}\"");
        let detail = format!("changing {path} requires {permission} permission: {denial}");
        FieldError::Forbidden { path: path.into(), detail }
    };
    let now = &new["status"];
    let before = &old["status"];
    let verb = cx.info.verb;
    let mut errors = Vec::new();
    for key in ["allocation", "reservedFor"] {
        if now[key] != before[key]
            && let Some(denial) = denial(verb, "binding", "", "")
        {
            errors.push(forbidden(&format!("status.{key}"), "binding", verb, &denial));
        }
    }
    let own_node = cx.identity.extra.get(NODE_NAME_KEY);
    let is_local = own_node.is_some_and(|node| is_allocated_on(&now["allocation"], node));
    let scopes = is_local.then_some("associated-node").into_iter().chain(["arbitrary-node"]);
    let verbs: Vec<String> = scopes.map(|scope| format!("{scope}:{verb}")).collect();
    // A client that deallocates a claim also removes the status of its devices.
    let is_deallocation = now["allocation"].is_null() && now["devices"].is_null();
    let drivers = if is_deallocation { Default::default() } else { changed_drivers(now, before) };
    for driver in drivers {
        // One permitted verb is enough.
        let denials: Option<Vec<String>> =
            verbs.iter().map(|verb| denial(verb, "driver", &cx.info.namespace, driver)).collect();
        if let Some(denial) = denials.and_then(|mut denials| denials.pop()) {
            let verbs = format!("[{}]", verbs.join(" "));
            errors.push(forbidden("status.devices", "driver", &verbs, &denial));
        }
    }
    if errors.is_empty() {
        Ok(())
    } else {
        Err(ApiError::invalid(GROUP, &kind.kind, &cx.info.name, &errors))
    }
}

/// Whether an allocation selects exactly this node by name.
fn is_allocated_on(allocation: &Value, node: &[String]) -> bool {
    let field = json!({"key": "metadata.name", "operator": "In", "values": node});
    allocation["nodeSelector"]["nodeSelectorTerms"] == json!([{"matchFields": [field]}])
}

/// The drivers whose entries in `devices` differ between two statuses.
fn changed_drivers<'a>(one: &'a Value, other: &'a Value) -> BTreeSet<&'a str> {
    let devices = |status: &'a Value| list(&status["devices"]);
    let only_in =
        |one, other| devices(one).iter().filter(move |device| !devices(other).contains(device));
    let changed = only_in(one, other).chain(only_in(other, one));
    changed.map(|device| text(&device["driver"])).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allocation_is_on_a_node_only_if_it_selects_that_node_by_name() {
        let on = |values: &[&str]| {
            let field = json!({"key": "metadata.name", "operator": "In", "values": values});
            let allocation =
                json!({"nodeSelector": {"nodeSelectorTerms": [{"matchFields": [field]}]}});
            is_allocated_on(&allocation, &["n1".into()])
        };
        assert_eq!([on(&["n1"]), on(&["n2"]), on(&["n1", "n2"])], [true, false, false]);
    }
}
