//! The default roles and bindings, read from a table: upstream's, and rkube's own for node certificates and history.

use crate::authz::rbac::Rule;
use rkube_api::object;
use rkube_api::registry::rbac::{RBAC, gather};
use serde_json::{Value, json};

/// The annotation that, when set to `false`, keeps a default object from being reconciled.
pub const AUTOUPDATE: &str = "rbac.authorization.kubernetes.io/autoupdate";
/// An unindented line begins an object: its kind and name (`NAMESPACE/NAME` if namespaced), and for a binding its role
/// after `=`. `controller X` is a ClusterRole and its binding for the ServiceAccount X in kube-system.
///
/// Under a role, `into X` labels it for aggregation into X, `from X` aggregates the roles with that label, and `urls
/// PATHS VERBS` and `GROUPS RESOURCES [NAMES] VERBS` are rules (`core` is the core group). Under a binding, `to KIND
/// NAME` is a subject.
const TABLE: &str = include_str!("defaults.tbl");
const CONTROLLER_ROLE_PREFIX: &str = "system:controller:";

/// The nesting depth of the aggregated roles in the table: `view`, `edit`, `admin`.
const AGGREGATION_DEPTH: usize = 3;

/// All default objects, with aggregated roles already resolved.
pub fn objects() -> Vec<Value> {
    let mut objects = listed();
    for _ in 0..AGGREGATION_DEPTH {
        let mut roles: Vec<Value> =
            objects.iter().filter(|object| object["kind"] == "ClusterRole").cloned().collect();
        roles.sort_by(|a, b| object::name(a).cmp(object::name(b)));
        for object in &mut objects {
            if let Some(rules) = gather(object, &roles) {
                object["rules"] = rules;
            }
        }
    }
    objects
}

fn listed() -> Vec<Value> {
    let mut objects: Vec<Value> = Vec::new();
    for line in TABLE.lines() {
        let words: Vec<&str> = line.split_whitespace().collect();
        match (line.starts_with(' '), objects.last_mut()) {
            (true, Some(object))
                if object["kind"].as_str().is_some_and(|k| k.ends_with("Binding"))
                    && words[0] != "to" =>
            {
                // A controller's role comes just before its binding.
                let place = objects.len() - 2;
                detail(&mut objects[place], &words);
            }
            (true, Some(object)) => detail(object, &words),
            _ => objects.extend(head(&words)),
        }
    }
    objects
}

fn head(words: &[&str]) -> Vec<Value> {
    match *words {
        ["controller", name] => {
            let role = format!("{CONTROLLER_ROLE_PREFIX}{name}");
            let mut binding = bare("ClusterRoleBinding", &role);
            bind(&mut binding, "ClusterRole", &role);
            detail(&mut binding, &["to", "ServiceAccount", &format!("kube-system/{name}")]);
            vec![bare("ClusterRole", &role), binding]
        }
        [kind, name, "=", role] => {
            let mut binding = bare(kind, name);
            let (kind, role) = role.split_once('/').unwrap_or(("ClusterRole", role));
            bind(&mut binding, kind, role);
            vec![binding]
        }
        [kind, name] => vec![bare(kind, name)],
        _ => Vec::new(),
    }
}

fn bare(kind: &str, name: &str) -> Value {
    let mut metadata = json!({
        "labels": {"kubernetes.io/bootstrapping": "rbac-defaults"},
        "annotations": {AUTOUPDATE: "true"},
    });
    let is_namespaced = !kind.starts_with("Cluster");
    if is_namespaced && let Some((namespace, name)) = name.split_once('/') {
        metadata["namespace"] = namespace.into();
        metadata["name"] = name.into();
    } else {
        metadata["name"] = name.into();
    }
    json!({"apiVersion": format!("{RBAC}/v1"), "kind": kind, "metadata": metadata})
}

fn bind(binding: &mut Value, kind: &str, name: &str) {
    binding["roleRef"] = json!({"apiGroup": RBAC, "kind": kind, "name": name});
}

/// Appends to a list, creating it if necessary.
pub fn push(object: &mut Value, key: &str, item: Value) {
    match object[key].as_array_mut() {
        Some(list) => list.push(item),
        None => object[key] = json!([item]),
    }
}

fn detail(object: &mut Value, words: &[&str]) {
    let list = |text: &str| text.split(',').map(str::to_owned).collect::<Vec<_>>();
    let label = |role: &str| format!("{RBAC}/aggregate-to-{role}");
    match *words {
        ["into", role] => object["metadata"]["labels"][label(role)] = "true".into(),
        ["from", role] => {
            let selector = json!({"matchLabels": {label(role): "true"}});
            object["aggregationRule"] = json!({"clusterRoleSelectors": [selector]});
        }
        ["to", "ServiceAccount", name] => {
            let (namespace, name) = name.split_once('/').unwrap_or(("", name));
            let subject = json!({"kind": "ServiceAccount", "name": name, "namespace": namespace});
            push(object, "subjects", subject);
        }
        ["to", kind, name] => {
            push(object, "subjects", json!({"apiGroup": RBAC, "kind": kind, "name": name}));
        }
        ["urls", urls, words] => {
            let rule = Rule { urls: list(urls), verbs: verbs(words), ..Rule::default() };
            push(object, "rules", rule.to_value());
        }
        [groups, resources, ref rest @ .., words] => {
            let group = |g: &str| if g == "core" { String::new() } else { g.to_owned() };
            let names = rest.first().map(|n| list(n.trim_matches(['[', ']'])));
            let rule = Rule {
                groups: groups.split(',').map(group).collect(),
                resources: list(resources),
                names: names.unwrap_or_default(),
                verbs: verbs(words),
                urls: Vec::new(),
            };
            push(object, "rules", rule.to_value());
        }
        _ => {}
    }
}

fn verbs(words: &str) -> Vec<String> {
    let mut verbs: Vec<String> = words
        .split(',')
        .flat_map(|word| {
            match word {
                "read" => &["get", "list", "watch"][..],
                "write" => &["create", "delete", "deletecollection", "patch", "update"],
                _ => &[],
            }
            .iter()
            .map(|v| (*v).to_owned())
            .chain(Some(word.to_owned()).filter(|w| w != "read" && w != "write"))
        })
        .collect();
    verbs.sort();
    verbs
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::authz::rbac::Rule;

    /// The namespaced resources that the `view` role cannot read. `pods` is the `rkube.dev` resource.
    const HIDDEN_FROM_VIEW: [&str; 7] = [
        "podtemplates",
        "secrets",
        "leases",
        "rolebindings",
        "roles",
        "pods",
        "csistoragecapacities",
    ];

    #[test]
    fn view_role_covers_all_namespaced_kinds_that_are_not_hidden() {
        let objects = objects();
        let view = objects.iter().find(|o| object::name(o) == "view").unwrap();
        let rules = Rule::parse_all(view);
        let kinds = &rkube_api::registry::builtin().kinds;
        let unseen: Vec<&str> = kinds
            .iter()
            .filter(|kind| kind.namespaced)
            .filter(|kind| {
                !rules
                    .iter()
                    .any(|r| r.groups.contains(&kind.group) && r.resources.contains(&kind.plural))
            })
            .map(|kind| kind.plural.as_str())
            .collect();
        assert_eq!(
            unseen, HIDDEN_FROM_VIEW,
            "add new ones to defaults.tbl or to HIDDEN, as upstream has them"
        );
    }

    #[test]
    fn table_yields_valid_objects() {
        let objects = objects();
        let mut names: Vec<String> = Vec::new();
        for object in &objects {
            let kind = object["kind"].as_str().unwrap();
            let kind = rkube_api::registry::builtin().kind(RBAC, "v1", kind).unwrap();
            let errors = kind.strategy.validate(object);
            assert!(errors.is_empty(), "{object} {errors:?}");
            let whole = kind.kind.ends_with("Binding")
                || object["rules"].is_array()
                || object["aggregationRule"].is_object();
            assert!(whole, "{object}");
            names.push(format!("{} {}", kind.kind, object::name(object)));
        }
        assert!(names.len() > 130, "{}", names.len());
        for binding in objects.iter().filter(|o| !o["roleRef"].is_null()) {
            let role = &binding["roleRef"];
            let role =
                format!("{} {}", role["kind"].as_str().unwrap(), role["name"].as_str().unwrap());
            assert!(names.contains(&role), "{role}");
            assert!(!binding["subjects"].as_array().unwrap().is_empty());
        }
        let admin = objects.iter().find(|o| object::name(o) == "cluster-admin").unwrap();
        assert_eq!(Rule::parse_all(admin), Rule::all());
    }
}
