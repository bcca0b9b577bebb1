//! Resolves name conflicts between CustomResourceDefinitions, and sets `status.acceptedNames` and the related
//! conditions.

use super::super::access::{get, items, text};
use super::GROUP;
use crate::object;
use serde_json::{Value, json};

/// The names in use in one API group.
#[derive(Debug, Default)]
pub struct Names(Vec<(String, NameType)>);

/// Resource names and kind names do not conflict with each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NameType {
    Resource,
    Kind,
}

impl Names {
    /// Adds a definition's accepted names.
    pub fn add_accepted(&mut self, definition: &Value) {
        let given = definition.get("status").and_then(|s| get(s, "acceptedNames"));
        for (name, sort) in given.into_iter().flat_map(all) {
            self.0.push((name.into(), sort));
        }
    }

    /// Adds the names of a built-in kind.
    pub fn add_kind(&mut self, kind: &super::Kind) {
        let resources = [&kind.plural, &kind.singular].into_iter().chain(&kind.short_names);
        self.0.extend(resources.map(|name| (name.clone(), NameType::Resource)));
        self.0.push((kind.kind.clone(), NameType::Kind));
        self.0.push((format!("{}List", kind.kind), NameType::Kind));
    }

    fn has(&self, name: &str, sort: NameType) -> bool {
        self.0.iter().any(|(taken, s)| taken == name && *s == sort)
    }
}

/// All names in a `names` object, with their types.
fn all(names: &Value) -> Vec<(&str, NameType)> {
    let mut list = vec![
        (text(names, "plural"), NameType::Resource),
        (text(names, "singular"), NameType::Resource),
        (text(names, "kind"), NameType::Kind),
        (text(names, "listKind"), NameType::Kind),
    ];
    let short = items(names, "shortNames").filter_map(|(_, n)| n.as_str());
    list.extend(short.map(|name| (name, NameType::Resource)));
    list.retain(|(name, _)| !name.is_empty());
    list
}

/// Returns the definition with its accepted names and conditions updated, given the names that others in its group use.
/// `now` is an RFC 3339 time.
pub fn accepted(definition: &Value, taken: &Names, now: &str) -> Value {
    let mut new = definition.clone();
    let requested = &definition["spec"]["names"];
    let mut given = definition["status"]["acceptedNames"].clone();
    if !given.is_object() {
        given = json!({});
    }
    let mut conflict: Option<(&str, String)> = None;
    let mut note = |reason: &'static str, names: &[&str]| {
        let list: Vec<String> =
            names.iter().map(|name| format!("{name:?} is already in use")).collect();
        let text = if list.len() == 1 { list.concat() } else { format!("[{}]", list.join(", ")) };
        conflict = Some((reason, text));
    };
    let fields = [
        ("plural", "PluralConflict", NameType::Resource),
        ("singular", "SingularConflict", NameType::Resource),
        ("shortNames", "ShortNamesConflict", NameType::Resource),
        ("kind", "KindConflict", NameType::Kind),
        ("listKind", "ListKindConflict", NameType::Kind),
    ];
    for (field, reason, sort) in fields {
        let wanted: Vec<&str> = match &requested[field] {
            Value::String(name) => vec![name],
            _ => items(requested, field).filter_map(|(_, n)| n.as_str()).collect(),
        };
        let lost: Vec<&str> = wanted.into_iter().filter(|name| taken.has(name, sort)).collect();
        if lost.is_empty() {
            take(&mut given, requested, field);
        } else {
            note(reason, &lost);
        }
    }
    take(&mut given, requested, "categories");
    new["status"]["acceptedNames"] = given;
    let names_accepted = match conflict {
        None => condition("NamesAccepted", true, "NoConflicts", "no conflicts found"),
        Some((reason, text)) => condition("NamesAccepted", false, reason, &text),
    };
    let ok = names_accepted["status"] == "True";
    set_condition(&mut new, names_accepted, now);
    if !is_true(&new, "Established") {
        let text = "the initial names have been accepted";
        let state = if ok {
            condition("Established", true, "InitialNamesAccepted", text)
        } else {
            condition("Established", false, "NotAccepted", "not all names are accepted")
        };
        set_condition(&mut new, state, now);
    }
    if let Some(approval_condition) = approval(definition) {
        set_condition(&mut new, approval_condition, now);
    }
    new
}

fn take(given: &mut Value, requested: &Value, field: &str) {
    match get(requested, field) {
        Some(value) => given[field] = value.clone(),
        None => {
            if let Some(map) = given.as_object_mut() {
                map.remove(field);
            }
        }
    }
}

/// The API approval condition, which applies only to protected groups.
fn approval(definition: &Value) -> Option<Value> {
    const CONDITION_TYPE: &str = "KubernetesAPIApprovalPolicyConformant";
    let group = text(&definition["spec"], "group");
    if !is_protected(group) || group == GROUP {
        return None;
    }
    let note = text(&definition["metadata"]["annotations"], APPROVAL_ANNOTATION);
    Some(if note.starts_with("unapproved") {
        condition(CONDITION_TYPE, false, "UnapprovedAnnotation", &format!("not approved: {note:?}"))
    } else if note.starts_with("http") {
        condition(CONDITION_TYPE, true, "ApprovedAnnotation", &format!("approved in {note}"))
    } else {
        let text = format!(
            "protected groups must have approval annotation {APPROVAL_ANNOTATION:?}, see https://github.com/kubernetes/enhancements/pull/1111"
        );
        condition(CONDITION_TYPE, false, "MissingAnnotation", &text)
    })
}

/// The annotation that records the API approval.
pub(super) const APPROVAL_ANNOTATION: &str = "api-approved.kubernetes.io";

/// Whether the group belongs to the Kubernetes project.
pub(super) fn is_protected(group: &str) -> bool {
    group == "k8s.io"
        || group == "kubernetes.io"
        || group.ends_with(".k8s.io")
        || group.ends_with(".kubernetes.io")
}

/// Builds a condition without `lastTransitionTime`.
pub fn condition(kind: &str, holds: bool, reason: &str, message: &str) -> Value {
    let status = if holds { "True" } else { "False" };
    json!({"type": kind, "status": status, "reason": reason, "message": message})
}

/// Adds or replaces a condition. `lastTransitionTime` changes only if the status does.
pub fn set_condition(definition: &mut Value, mut condition: Value, now: &str) {
    if !definition["status"].is_object() {
        definition["status"] = json!({});
    }
    let status = &mut definition["status"];
    if !status["conditions"].is_array() {
        status["conditions"] = json!([]);
    }
    let Some(list) = status["conditions"].as_array_mut() else { return };
    match list.iter_mut().find(|c| c["type"] == condition["type"]) {
        Some(old) => {
            let time = if old["status"] == condition["status"] {
                old["lastTransitionTime"].clone()
            } else {
                now.into()
            };
            condition["lastTransitionTime"] = time;
            *old = condition;
        }
        None => {
            condition["lastTransitionTime"] = now.into();
            list.push(condition);
        }
    }
}

/// The status conditions of a CRD.
pub fn conditions_of(definition: &Value) -> impl Iterator<Item = &Value> {
    definition.get("status").into_iter().flat_map(|s| items(s, "conditions")).map(|(_, c)| c)
}

/// Whether a condition is true.
fn is_true(definition: &Value, kind: &str) -> bool {
    conditions_of(definition).any(|c| text(c, "type") == kind && text(c, "status") == "True")
}

/// Whether a CRD is established, so that its resources are served.
pub fn established(definition: &Value) -> bool {
    is_true(definition, "Established") && !object::name(definition).is_empty()
}
