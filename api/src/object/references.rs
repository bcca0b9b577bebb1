//! The ConfigMaps, Secrets and claims that an object refers to.

use super::{claims_of, containers, list, text};
use serde_json::Value;
use std::fmt;

/// The kind of a referenced object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    ConfigMap,
    Secret,
    Claim,
}

impl Target {
    pub fn kind(self) -> &'static str {
        match self {
            Target::ConfigMap => "ConfigMap",
            Target::Secret => "Secret",
            Target::Claim => "PersistentVolumeClaim",
        }
    }

    pub fn resource(self) -> &'static str {
        match self {
            Target::ConfigMap => "configmaps",
            Target::Secret => "secrets",
            Target::Claim => "persistentvolumeclaims",
        }
    }
}

/// The part of a pod spec that has a reference.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Holder<'a> {
    /// A volume, and whether a container mounts only a part of it.
    Volume(&'a str, bool),
    /// The `envFrom` of a container.
    Environment(&'a str),
    Variable(&'a str),
}

impl fmt::Display for Holder<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Holder::Volume(name, _) => write!(f, "volume {name}"),
            Holder::Environment(container) => write!(f, "envFrom of container {container}"),
            Holder::Variable(name) => write!(f, "variable {name}"),
        }
    }
}

/// One use of another object in a pod spec.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reference<'a> {
    pub target: Target,
    pub name: &'a str,
    pub is_optional: bool,
    pub holder: Holder<'a>,
    /// The JSON pointer of the name in the pod spec.
    pub pointer: String,
    /// The keys that are used, each with its pointer. Empty if all keys are used.
    pub keys: Vec<(&'a str, String)>,
}

impl Reference<'_> {
    /// Whether the values are read only when a container starts.
    pub fn is_read_once(&self) -> bool {
        !matches!(self.holder, Holder::Volume(_, false))
    }
}

/// The references that a node resolves for a pod spec, in its order. A volume that no container mounts needs no
/// ConfigMap or Secret.
pub fn of_pod<'a>(spec: &'a Value) -> Vec<Reference<'a>> {
    let mut found = Vec::new();
    let mut add =
        |holder, parent: &'a Value, at: fmt::Arguments, fields: &[(Target, &str, &str)]| {
            for &(target, field, name_field) in fields {
                let source = &parent[field];
                let name = text(&source[name_field]);
                if name.is_empty() {
                    continue;
                }
                let items = list(&source["items"]).iter().enumerate();
                let items = items.filter_map(|(i, item)| {
                    Some((item["key"].as_str()?, format!("{at}/{field}/items/{i}/key")))
                });
                let keys = items
                    .chain(source["key"].as_str().map(|key| (key, format!("{at}/{field}/key"))))
                    .collect();
                let is_optional = source["optional"] == true;
                let pointer = format!("{at}/{field}/{name_field}");
                found.push(Reference { target, name, is_optional, holder, pointer, keys });
            }
        };
    let pair = |config_map, secret| {
        [(Target::ConfigMap, config_map, "name"), (Target::Secret, secret, "name")]
    };
    for (i, volume) in list(&spec["volumes"]).iter().enumerate() {
        let mounts = || {
            let all = containers(spec).flat_map(|container| list(&container["volumeMounts"]));
            all.filter(|mount| mount["name"] == volume["name"])
        };
        let is_part = mounts().any(|mount| {
            ["subPath", "subPathExpr"].iter().any(|field| !text(&mount[field]).is_empty())
        });
        let holder = Holder::Volume(text(&volume["name"]), is_part);
        add(
            holder,
            volume,
            format_args!("/volumes/{i}"),
            &[(Target::Claim, "persistentVolumeClaim", "claimName")],
        );
        if mounts().next().is_none() {
            continue;
        }
        let fields =
            [(Target::ConfigMap, "configMap", "name"), (Target::Secret, "secret", "secretName")];
        add(holder, volume, format_args!("/volumes/{i}"), &fields);
        for (j, source) in list(&volume["projected"]["sources"]).iter().enumerate() {
            add(
                holder,
                source,
                format_args!("/volumes/{i}/projected/sources/{j}"),
                &pair("configMap", "secret"),
            );
        }
    }
    for field in ["initContainers", "containers"] {
        for (i, container) in list(&spec[field]).iter().enumerate() {
            let holder = Holder::Environment(text(&container["name"]));
            for (j, source) in list(&container["envFrom"]).iter().enumerate() {
                add(
                    holder,
                    source,
                    format_args!("/{field}/{i}/envFrom/{j}"),
                    &pair("configMapRef", "secretRef"),
                );
            }
            for (j, variable) in list(&container["env"]).iter().enumerate() {
                let holder = Holder::Variable(text(&variable["name"]));
                let fields = pair("configMapKeyRef", "secretKeyRef");
                add(
                    holder,
                    &variable["valueFrom"],
                    format_args!("/{field}/{i}/env/{j}/valueFrom"),
                    &fields,
                );
            }
        }
    }
    found
}

/// The ConfigMaps, Secrets and claims without which a pod, or a pod of a template, cannot start.
pub fn required(pod: &Value) -> impl Iterator<Item = (Target, String)> {
    let needed =
        of_pod(&pod["spec"]).into_iter().filter(|r| !r.is_optional && r.target != Target::Claim);
    let claims = claims_of(pod).into_iter().map(|claim| (Target::Claim, claim));
    needed.map(|reference| (reference.target, reference.name.to_owned())).chain(claims)
}

/// Every ConfigMap and Secret that the spec of any kind names at any depth, whether or not it is used.
///
/// The node authorizer grants a node access to these, so a further field here widens what nodes may read.
pub fn named_in(spec: &Value) -> Vec<(Target, &str)> {
    fn walk<'a>(value: &'a Value, found: &mut Vec<(Target, &'a str)>) {
        list(value).iter().for_each(|item| walk(item, found));
        for (key, inner) in value.as_object().into_iter().flatten() {
            let (target, sources) = match key.as_str() {
                "configMap" | "configMapRef" | "configMapKeyRef" => {
                    (Target::ConfigMap, std::slice::from_ref(inner))
                }
                "secret" | "secretRef" | "secretKeyRef" | "nodePublishSecretRef" => {
                    (Target::Secret, std::slice::from_ref(inner))
                }
                // A pod's spec has no field `tls`.
                "imagePullSecrets" | "tls" => (Target::Secret, list(inner)),
                _ => {
                    walk(inner, found);
                    continue;
                }
            };
            let names = sources
                .iter()
                .filter_map(|source| source["name"].as_str().or(source["secretName"].as_str()));
            found.extend(names.map(|name| (target, name)));
        }
    }
    let mut found = Vec::new();
    walk(spec, &mut found);
    found
}

#[cfg(test)]
mod tests {
    use super::Target::{Claim, ConfigMap, Secret};
    use super::*;
    use serde_json::json;

    fn spec() -> Value {
        json!({
            "imagePullSecrets": [{"name": "pull"}],
            "initContainers": [{"envFrom": [{"secretRef": {"name": "all", "optional": true}}]}],
            "containers": [{
                "env": [{"value": "x"}, {"valueFrom": {"configMapKeyRef": {"name": "one", "key": "k"}}}],
                "volumeMounts": [{"name": "a"}, {"name": "b", "subPath": "f"}],
            }],
            "volumes": [
                {"name": "a", "secret": {"secretName": "tls", "items": [{"key": "crt"}]}},
                {"name": "b", "projected": {"sources": [{"configMap": {"name": "part"}}]}},
                {"name": "c", "configMap": {"name": "unmounted"}},
                {"name": "d", "persistentVolumeClaim": {"claimName": "data"}},
                {"name": "e", "csi": {"nodePublishSecretRef": {"name": "driver"}, "volumeAttributes": {"secret": "x"}}},
            ],
        })
    }

    #[test]
    fn references_cover_variables_and_mounted_volumes() {
        let spec = spec();
        let found = of_pod(&spec);
        let facts = Vec::from_iter(
            found.iter().map(|r| (r.target, r.name, r.keys.len(), r.is_optional, r.is_read_once())),
        );
        let expected = [
            (Secret, "tls", 1, false, false),
            (ConfigMap, "part", 0, false, true),
            (Claim, "data", 0, false, false),
            (Secret, "all", 0, true, true),
            (ConfigMap, "one", 1, false, true),
        ];
        assert_eq!(facts, expected);
        for Reference { name, pointer, keys, .. } in found {
            for (value, pointer) in keys.into_iter().chain([(name, pointer)]) {
                assert_eq!(spec.pointer(&pointer).unwrap(), value);
            }
        }
        let needed = Vec::from_iter(required(&json!({"spec": spec})).map(|(_, name)| name));
        assert_eq!(needed, ["tls", "part", "one", "data"]);
    }

    #[test]
    fn names_are_found_at_any_depth() {
        let workload = json!({"template": {"spec": spec()}, "tls": [{"secretName": "site"}]});
        let named = |target| {
            let mut names = Vec::from_iter(
                named_in(&workload).into_iter().filter(|n| n.0 == target).map(|n| n.1),
            );
            names.sort_unstable();
            names
        };
        assert_eq!(named(Secret), ["all", "driver", "pull", "site", "tls"]);
        assert_eq!(named(ConfigMap), ["one", "part", "unmounted"]);
    }
}
