//! The ConfigMaps and Secrets that a pod uses, and those whose absence keeps it from starting.

use crate::object::{self, CONFIG_MAPS, SECRETS, items, text};
use rkube_api::authority::ROOT_CA;
use rkube_apiserver::plans::View;
use serde_json::Value;

/// One use of a ConfigMap or a Secret.
#[derive(Debug, PartialEq)]
pub struct Reference<'a> {
    pub resource: &'static str,
    pub name: &'a str,
    /// The keys that are used; empty if all are.
    pub keys: Vec<&'a str>,
    pub is_optional: bool,
    /// Whether the values are read only when a container starts.
    pub is_read_once: bool,
}

/// All references of a pod's spec.
pub fn of(spec: &Value) -> Vec<Reference<'_>> {
    let containers = || items(&spec["initContainers"]).iter().chain(items(&spec["containers"]));
    let mut found = Vec::new();
    for container in containers() {
        for variable in items(&container["env"]) {
            let from = &variable["valueFrom"];
            found.extend(read([&from["configMapKeyRef"], &from["secretKeyRef"]], true));
        }
        for from in items(&container["envFrom"]) {
            found.extend(read([&from["configMapRef"], &from["secretRef"]], true));
        }
    }
    for volume in items(&spec["volumes"]) {
        let mounts = containers().flat_map(|container| items(&container["volumeMounts"]));
        let mounts: Vec<_> = mounts.filter(|mount| mount["name"] == volume["name"]).collect();
        if mounts.is_empty() {
            continue;
        }
        let is_part =
            |mount: &&Value| ["subPath", "subPathExpr"].iter().any(|f| !text(&mount[f]).is_empty());
        let is_read_once = mounts.iter().any(is_part);
        for source in items(&volume["projected"]["sources"]).iter().chain([volume]) {
            found.extend(read([&source["configMap"], &source["secret"]], is_read_once));
        }
    }
    found
}

/// Reads a field that may name a ConfigMap, and one that may name a Secret.
fn read(sources: [&Value; 2], is_read_once: bool) -> impl Iterator<Item = Reference<'_>> {
    [CONFIG_MAPS, SECRETS].into_iter().zip(sources).filter_map(move |(resource, source)| {
        let selectors = items(&source["items"]).iter().chain([source]);
        Some(Reference {
            resource,
            name: source["name"].as_str().or(source["secretName"].as_str())?,
            keys: selectors.filter_map(|selector| selector["key"].as_str()).collect(),
            is_optional: source["optional"] == true,
            is_read_once,
        })
    })
}

/// The value of a key of a ConfigMap or a Secret.
pub fn value<'a>(source: &'a Value, key: &str) -> Option<&'a Value> {
    source["data"].get(key).or(source["binaryData"].get(key))
}

/// Describes the first required object or key of a pod that does not exist, in the kubelet's words.
pub fn missing(pod: &Value, view: &View) -> Option<String> {
    let namespace = text(&pod["metadata"]["namespace"]);
    // The publisher of the root CA needs the cluster's keys, so it does not run on a copy.
    let is_published = |r: &Reference| r.resource == CONFIG_MAPS && r.name == ROOT_CA;
    let references = of(&pod["spec"]);
    references.iter().filter(|r| !r.is_optional && !is_published(r)).find_map(|reference| {
        let Reference { resource, name, keys, .. } = reference;
        let kind = if *resource == SECRETS { "Secret" } else { "ConfigMap" };
        let source = object::get(view, resource, namespace, name);
        if source.is_null() {
            return Some(format!("{} {name:?} not found", kind.to_lowercase()));
        }
        let key = keys.iter().find(|key| value(&source, key).is_none())?;
        Some(format!("couldn't find key {key} in {kind} {namespace}/{name}"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn references_cover_variables_and_mounted_volumes() {
        let spec = json!({
            "initContainers": [{"envFrom": [{"secretRef": {"name": "all", "optional": true}}]}],
            "containers": [{
                "env": [{"value": "x"}, {"valueFrom": {"configMapKeyRef": {"name": "one", "key": "k"}}}],
                "volumeMounts": [{"name": "a"}, {"name": "b", "subPath": "f"}],
            }],
            "volumes": [
                {"name": "a", "secret": {"secretName": "tls", "items": [{"key": "crt"}]}},
                {"name": "b", "projected": {"sources": [{"configMap": {"name": "part"}}]}},
                {"name": "c", "configMap": {"name": "unmounted"}},
            ],
        });
        let found: Vec<_> = of(&spec)
            .into_iter()
            .map(|r| (r.resource, r.name, r.keys, r.is_optional, r.is_read_once))
            .collect();
        let expected = [
            (SECRETS, "all", vec![], true, true),
            (CONFIG_MAPS, "one", vec!["k"], false, true),
            (SECRETS, "tls", vec!["crt"], false, false),
            (CONFIG_MAPS, "part", vec![], false, true),
        ];
        assert_eq!(found, expected);
    }

    #[test]
    fn only_required_references_can_be_missing() {
        let pod = |source: Value| json!({"spec": {"containers": [{"envFrom": [{"configMapRef": source}]}]}});
        let missing = |source| missing(&pod(source), &View::default());
        assert_eq!(missing(json!({"name": "app"})).unwrap(), "configmap \"app\" not found");
        assert_eq!(missing(json!({"name": "app", "optional": true})), None);
        assert_eq!(missing(json!({"name": ROOT_CA})), None);
    }
}
