//! References to Secrets and Services, and the ReferenceGrants that let them cross namespaces.

use super::objects::{GROUP, Kind, Name, Object, Objects};
use super::read::ConditionError;
use crate::object::{list, text};
use serde_json::Value;

/// The reason for a reference to a kind that is not served.
pub(super) const INVALID_KIND: &str = "InvalidKind";

/// Resolves a reference in `from` to an object of a core `kind`, if the reference is permitted.
pub(super) fn resolve(
    objects: &Objects,
    from: &Object,
    reference: &Value,
    kind: &str,
) -> Result<Name, ConditionError> {
    let namespace = reference["namespace"].as_str().unwrap_or(from.namespace());
    let name = text(&reference["name"]);
    if !is_core(reference, kind) {
        return Err(ConditionError::new(INVALID_KIND, format!("{name} is not a {kind}")));
    }
    let mut grants = objects.of(Kind::ReferenceGrant).filter(|g| g.namespace() == namespace);
    if namespace != from.namespace() && !grants.any(|grant| allows(grant, from, kind, name)) {
        let message = format!("no ReferenceGrant in {namespace} allows the use of {kind} {name}");
        return Err(ConditionError::new("RefNotPermitted", message));
    }
    Ok((namespace.to_owned(), name.to_owned()))
}

fn is_core(reference: &Value, kind: &str) -> bool {
    text(&reference["group"]).is_empty() && reference["kind"].as_str().is_none_or(|k| k == kind)
}

fn allows(grant: &Object, from: &Object, kind: &str, name: &str) -> bool {
    let is_from = |entry: &Value| {
        entry["group"] == GROUP
            && entry["kind"] == from.kind.name()
            && entry["namespace"] == from.namespace()
    };
    let is_to = |to: &Value| is_core(to, kind) && to["name"].as_str().is_none_or(|n| n == name);
    list(&grant.spec["from"]).iter().any(is_from) && list(&grant.spec["to"]).iter().any(is_to)
}

/// Whether a BackendTLSPolicy targets the Service.
pub(super) fn has_tls_policy(objects: &Objects, (namespace, name): &Name) -> bool {
    let policies = objects.of(Kind::BackendTLSPolicy).filter(|p| p.namespace() == namespace);
    let mut targets = policies.flat_map(|policy| list(&policy.spec["targetRefs"]));
    targets.any(|target| is_core(target, "Service") && target["name"] == *name)
}
