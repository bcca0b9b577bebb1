//! Builds the kinds of a CustomResourceDefinition, one per served version.

mod details;
mod strategy;
#[cfg(test)]
mod tests;

pub use details::{Custom, ScalePaths, Webhook};

use super::access::{flag, get, items, text};
use super::crd::{self, established, storage_version};
use super::{Kind, Subresource};
use crate::cel;
use crate::jsonpath::Template;
use crate::meta::metadata_str;
use crate::object;
use crate::schema::structural::{Node, types::schema_of};
use serde_json::Value;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use strategy::Rules;

/// The kinds that a CRD defines; empty until it is established. For `since`, see [`Custom::since`].
pub fn kinds(definition: &Value, since: u64) -> Vec<Arc<Kind>> {
    if !established(definition) {
        return Vec::new();
    }
    let spec = &definition["spec"];
    let stored = storage_version(definition);
    let stored_entry = items(spec, "versions").find(|(_, v)| text(v, "name") == stored);
    let shared = Shared {
        definition,
        stored_as: format!("{}/{stored}", text(spec, "group")),
        stored_selectable: stored_entry.map_or_else(Default::default, |(_, v)| selectable(v).1),
        webhook: webhook(spec).map(Arc::new),
        form: form(definition),
        since,
    };
    let served = items(spec, "versions").filter(|(_, v)| flag(v, "served"));
    served.map(|(_, version)| Arc::new(shared.kind(version))).collect()
}

fn webhook(spec: &Value) -> Option<Webhook> {
    let conversion = get(spec, "conversion").filter(|c| text(c, "strategy") == "Webhook")?;
    let webhook = get(conversion, "webhook")?;
    let reviews = items(webhook, "conversionReviewVersions");
    Some(Webhook {
        client_config: get(webhook, "clientConfig")?.clone(),
        review_versions: reviews.filter_map(|(_, v)| Some(v.as_str()?.to_owned())).collect(),
    })
}

/// The data that all versions of a CRD share.
struct Shared<'a> {
    definition: &'a Value,
    stored_as: String,
    stored_selectable: Arc<[Template]>,
    webhook: Option<Arc<Webhook>>,
    form: u64,
    since: u64,
}

impl Shared<'_> {
    fn kind(&self, version: &Value) -> Kind {
        let spec = &self.definition["spec"];
        let names = &self.definition["status"]["acceptedNames"];
        let list = |key: &str| {
            items(names, key).filter_map(|(_, n)| Some(n.as_str()?.to_owned())).collect::<Vec<_>>()
        };
        let group = text(spec, "group");
        let kind = text(names, "kind");
        let type_name = definition_name(group, text(version, "name"), kind);
        let unset = &Value::Null;
        let declared = version.get("schema").and_then(|s| get(s, "openAPIV3Schema"));
        let declared = declared.unwrap_or(unset);
        let node = Arc::new(Node::parse(declared));
        let subresources = get(version, "subresources").unwrap_or(unset);
        let has_status = get(subresources, "status").is_some();
        let scale = get(subresources, "scale").map(scale_paths);
        let (selectable_fields, selectable) = selectable(version);
        let (columns, cells) = strategy::columns(version);
        let namespaced = text(spec, "scope") == "Namespaced";
        let mut below = Vec::new();
        let verbs = || super::builder::owned(&["get", "patch", "update"]);
        if has_status {
            below.push(Subresource { name: "status".into(), verbs: verbs(), kind: None });
        }
        if scale.is_some() {
            let kind = Some(("autoscaling".into(), "v1".into(), "Scale".into()));
            below.push(Subresource { name: "scale".into(), verbs: verbs(), kind });
        }
        Kind {
            group: group.into(),
            version: text(version, "name").into(),
            kind: kind.into(),
            plural: text(names, "plural").into(),
            singular: text(names, "singular").into(),
            short_names: list("shortNames"),
            categories: list("categories"),
            namespaced,
            verbs: super::builder::owned(super::builder::ALL_VERBS),
            columns,
            selectable_fields,
            subresources: below,
            has_status,
            main_ignores: if has_status { &["status"] } else { &[] },
            status_ignores: &["metadata", "spec"],
            has_generation: true,
            stored_as: None,
            orphans: false,
            computed: false,
            created_by_update: false,
            needs_revision: false,
            returns_deleted_object: false,
            idle: None,
            describe: None,
            deprecation: warning(group, kind, version),
            custom: Some(Box::new(Custom {
                definition: object::name(self.definition).into(),
                schema: schema_of(&type_name, &node),
                declared: declared.clone(),
                digest: schema_digest(declared),
                form: self.form,
                node: Arc::clone(&node),
                list_kind: text(names, "listKind").into(),
                stored_as: self.stored_as.clone(),
                stored_selectable: Arc::clone(&self.stored_selectable),
                webhook: self.webhook.clone(),
                terminating: is_terminating(self.definition),
                scale,
                since: self.since,
            })),
            strategy: Box::new(Rules {
                cel: cel::rules::Rules::compile(declared),
                node,
                has_status,
                cells,
                selectable,
            }),
            type_name,
        }
    }
}

fn schema_digest(declared: &Value) -> u64 {
    let mut hasher = DefaultHasher::new();
    declared.to_string().hash(&mut hasher);
    hasher.finish()
}

/// A hash that changes whenever the result of [`kinds`] would.
pub fn digest(definition: &Value) -> u64 {
    let mut hasher = DefaultHasher::new();
    (form(definition), established(definition), is_terminating(definition)).hash(&mut hasher);
    hasher.finish()
}

/// A hash of the parts that define the kinds, excluding conditions.
fn form(definition: &Value) -> u64 {
    let mut hasher = DefaultHasher::new();
    for part in ["/metadata/uid", "/spec", "/status/acceptedNames"] {
        definition.pointer(part).map(Value::to_string).hash(&mut hasher);
    }
    hasher.finish()
}

fn is_terminating(definition: &Value) -> bool {
    crd::conditions_of(definition)
        .any(|c| text(c, "type") == "Terminating" && text(c, "status") == "True")
        || !metadata_str(definition, "deletionTimestamp").is_empty()
}

/// The type's OpenAPI definition name, such as `com.example.stable.v1.CronTab`.
fn definition_name(group: &str, version: &str, kind: &str) -> String {
    let mut words: Vec<&str> = group.split('.').collect();
    words.reverse();
    format!("{}.{version}.{kind}", words.join("."))
}

fn warning(group: &str, kind: &str, version: &Value) -> Option<String> {
    let own = text(version, "deprecationWarning");
    flag(version, "deprecated").then(|| match own {
        "" => format!("{group}/{} {kind} is deprecated", text(version, "name")),
        own => own.to_owned(),
    })
}

/// The names of the selectable fields, and their JSON paths.
fn selectable(version: &Value) -> (Vec<String>, Arc<[Template]>) {
    let paths = items(version, "selectableFields").map(|(_, f)| text(f, "jsonPath"));
    let (names, found): (Vec<_>, Vec<_>) = paths
        .filter_map(|path| {
            let template = Template::parse(&format!("{{{path}}}")).ok()?;
            Some((path.trim_start_matches('.').to_owned(), template))
        })
        .unzip();
    (names, found.into())
}

fn scale_paths(scale: &Value) -> ScalePaths {
    let path = |key: &str| -> Vec<String> {
        text(scale, key).split('.').filter(|s| !s.is_empty()).map(str::to_owned).collect()
    };
    ScalePaths {
        spec_replicas: path("specReplicasPath"),
        status_replicas: path("statusReplicasPath"),
        selector: Some(path("labelSelectorPath")).filter(|p| !p.is_empty()),
    }
}
