//! Validates the resource claims that a pod declares and its containers use.

use crate::registry::access::{get, items, text};
use crate::registry::device::unique_name;
use crate::registry::field::{ErrorList, Path};
use crate::registry::names;
use serde_json::Value;

const SOURCES: [&str; 2] = ["resourceClaimName", "resourceClaimTemplateName"];

/// Validates the resource claims in the spec of a pod or pod template.
pub(super) fn check(errors: &mut ErrorList, path: &Path<'_>, spec: &Value) {
    let list = path.field("resourceClaims");
    let mut declared = Vec::new();
    for (index, claim) in items(spec, "resourceClaims") {
        unique_name(errors, &list.index(index), claim, &mut declared);
        source(errors, &list.index(index), claim);
    }
    for key in ["containers", "initContainers"] {
        for (index, container) in items(spec, key) {
            let Some(resources) = get(container, "resources") else { continue };
            uses(errors, &path.field(key).index(index).field("resources"), resources, &declared);
        }
    }
}

fn source(errors: &mut ErrorList, path: &Path<'_>, claim: &Value) {
    let set: Vec<&str> = SOURCES.into_iter().filter(|key| get(claim, key).is_some()).collect();
    let detail = match set[..] {
        [key] => {
            let name = text(claim, key);
            return errors.each(&path.field(key), name, names::dns_subdomain(name));
        }
        [] => "must specify one of: `resourceClaimName`, `resourceClaimTemplateName`",
        _ => "at most one of `resourceClaimName` or `resourceClaimTemplateName` may be specified",
    };
    errors.invalid(path, claim.clone(), detail);
}

/// Validates a container's claims: it uses either a whole claim or some of its requests, without duplicates.
fn uses(errors: &mut ErrorList, path: &Path<'_>, resources: &Value, declared: &[&str]) {
    let list = path.field("claims");
    let mut seen: Vec<(&str, &str)> = Vec::new();
    for (index, claim) in items(resources, "claims") {
        let path = list.index(index);
        let name = text(claim, "name");
        let request = text(claim, "request");
        let overlaps = |other: &str| other == request || other.is_empty() || request.is_empty();
        if name.is_empty() {
            errors.required(&path, "");
        } else if !declared.contains(&name) {
            errors.not_found(&path, name);
        } else if seen.iter().any(|(claim, other)| *claim == name && overlaps(other)) {
            errors.duplicate(&path, name);
        }
        if !request.is_empty() {
            errors.each(&path.field("request"), request, names::dns_label(request));
        }
        seen.push((name, request));
    }
}
