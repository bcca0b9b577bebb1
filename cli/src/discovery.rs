//! Resolves resource types. Built-in types need no request; all others use API discovery.

use crate::client::Http;
use crate::error::{Error, Result};
use rkube_api::discovery::{ACCEPT_AGGREGATED, ROOTS, aggregated};
use rkube_api::object::{list, owned_text, owned_texts};
use serde_json::Value;

pub use rkube_api::discovery::ApiResource;

/// The built-in types, which need no discovery.
pub fn well_known() -> impl Iterator<Item = ApiResource> {
    rkube_api::registry::builtin().kinds.iter().map(|k| ApiResource {
        group: k.group.clone(),
        version: k.version.clone(),
        plural: k.plural.clone(),
        singular: k.singular.clone(),
        kind: k.kind.clone(),
        short_names: k.short_names.clone(),
        categories: k.categories.clone(),
        namespaced: k.namespaced,
        verbs: k.verbs.clone(),
    })
}

/// The types that a CustomResourceDefinition serves. Empty for any other object.
pub fn defined_by(object: &Value) -> Vec<ApiResource> {
    if object["kind"] != "CustomResourceDefinition" {
        return Vec::new();
    }
    let spec = &object["spec"];
    let names = &object["spec"]["names"];
    let versions = list(&spec["versions"]).iter();
    let resource = |version: &Value| ApiResource {
        group: owned_text(&spec["group"]),
        version: owned_text(&version["name"]),
        plural: owned_text(&names["plural"]),
        singular: owned_text(&names["singular"]),
        kind: owned_text(&names["kind"]),
        namespaced: spec["scope"] == "Namespaced",
        ..ApiResource::default()
    };
    versions.filter(|version| version["served"] == true).map(resource).collect()
}

/// Finds a resource by what a user typed: `pods`, `po`, `deployments.apps`, `deploy.v1.apps`, `Pod`.
pub fn find(resources: &[ApiResource], typed: &str) -> Option<ApiResource> {
    let typed = typed.to_lowercase();
    let exact = resources.iter().find(|r| r.has_name(&typed));
    if let Some(found) = exact {
        return Some(found.clone());
    }
    let (name, rest) = typed.split_once('.')?;
    let is_match = |r: &&ApiResource| {
        let with_version = format!("{}.{}", r.version, r.group);
        r.has_name(name)
            && (rest == r.group
                || rest == with_version.trim_end_matches('.')
                || r.group.starts_with(&format!("{rest}.")))
    };
    resources.iter().find(is_match).cloned()
}

/// Discovers all resources of a server, with the preferred version of each first.
pub async fn discover(http: &Http) -> Result<Vec<ApiResource>> {
    let mut found = Vec::new();
    for root in ROOTS {
        let response = http.get_as(root, ACCEPT_AGGREGATED).await?;
        if response["kind"] == "APIGroupDiscoveryList" {
            found.extend(aggregated(&response));
        } else {
            for (group, version) in group_versions(&response) {
                discover_version(http, &group, &version, &mut found).await?;
            }
        }
    }
    Ok(found)
}

/// Group and version of an `APIVersions` or `APIGroupList`, preferred versions first.
fn group_versions(response: &Value) -> Vec<(String, String)> {
    if response["kind"] == "APIVersions" {
        return owned_texts(&response["versions"])
            .into_iter()
            .map(|v| (String::new(), v))
            .collect();
    }
    let mut discovered = Vec::new();
    for group in list(&response["groups"]) {
        let name = owned_text(&group["name"]);
        let preferred = owned_text(&group["preferredVersion"]["version"]);
        discovered.push((name.clone(), preferred.clone()));
        for v in list(&group["versions"]).iter().map(|v| owned_text(&v["version"])) {
            if v != preferred {
                discovered.push((name.clone(), v));
            }
        }
    }
    discovered
}

async fn discover_version(
    http: &Http,
    group: &str,
    version: &str,
    found: &mut Vec<ApiResource>,
) -> Result<()> {
    let group_version =
        ApiResource { group: group.into(), version: version.into(), ..Default::default() };
    let response = match http.get(&group_version.base()).await {
        Ok(response) => response,
        // One broken aggregated API must not hide the others.
        Err(Error::Status(_)) => return Ok(()),
        Err(other) => return Err(other),
    };
    for r in list(&response["resources"]) {
        let name = owned_text(&r["name"]);
        if name.contains('/') {
            continue;
        }
        let singular = match owned_text(&r["singularName"]) {
            s if s.is_empty() => owned_text(&r["kind"]).to_lowercase(),
            s => s,
        };
        found.push(ApiResource {
            plural: name,
            singular,
            kind: owned_text(&r["kind"]),
            short_names: owned_texts(&r["shortNames"]),
            categories: owned_texts(&r["categories"]),
            namespaced: r["namespaced"] == true,
            verbs: owned_texts(&r["verbs"]),
            ..group_version.clone()
        });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn deployments() -> ApiResource {
        ApiResource {
            group: "apps".into(),
            version: "v1".into(),
            plural: "deployments".into(),
            singular: "deployment".into(),
            kind: "Deployment".into(),
            short_names: vec!["deploy".into()],
            namespaced: true,
            ..Default::default()
        }
    }

    #[test]
    fn resources_are_found_by_any_of_their_names() {
        let all = [deployments()];
        for typed in ["deploy", "deployment", "Deployments", "deployments.apps", "deploy.v1.apps"] {
            assert!(find(&all, typed).is_some(), "{typed}");
        }
        for typed in ["dep", "deployments.batch", "deployments.v2.apps"] {
            assert!(find(&all, typed).is_none(), "{typed}");
        }
    }

    #[test]
    fn paths_and_printed_names_include_the_group() {
        let d = deployments();
        assert_eq!(d.path(Some("t"), "web"), "/apis/apps/v1/namespaces/t/deployments/web");
        assert_eq!(d.collection(None), "/apis/apps/v1/deployments");
        assert_eq!(d.named("web"), "deployment.apps/web");
    }

    #[test]
    fn table_of_kinds_matches_the_registry() {
        for kind in rkube_api::kinds::ALL.iter().filter(|k| !k.api_version.starts_with("gateway."))
        {
            let known =
                well_known().find(|r| r.kind == kind.name && r.api_version() == kind.api_version);
            assert_eq!(kind.collection("shop"), known.expect(kind.name).collection(Some("shop")));
        }
    }
}
