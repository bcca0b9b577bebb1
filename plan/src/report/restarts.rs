//! The running pods that use a changed ConfigMap or Secret and are not replaced.

use super::changes::Edit;
use super::{Outcome, Writer};
use crate::object::{self, CONFIG_MAPS, PODS, SECRETS, reference, version_in};
use crate::pod::{is_active, is_running};
use crate::references;
use rkube_api::object::references::{Reference, of_pod};
use rkube_apiserver::plans::{Key, Object, Scope};
use rkube_wire::plan::{Action, NotRestarted};
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A ConfigMap or a Secret, with its content before and after the plan.
struct Source<'a> {
    object: &'a Arc<Object>,
    old: Value,
    new: Value,
}

impl Source<'_> {
    /// Whether the plan changes a value that the reference selects.
    fn affects(&self, reference: &Reference) -> bool {
        let Source { old, new, .. } = self;
        if reference.keys.is_empty() {
            ["data", "binaryData"].iter().any(|field| old[field] != new[field])
        } else {
            reference
                .keys
                .iter()
                .any(|(key, _)| references::value(old, key) != references::value(new, key))
        }
    }
}

pub fn write(outcome: &Outcome, edits: &[Edit], writer: &mut Writer) {
    let mut sources: BTreeMap<&str, BTreeMap<(&str, &str), Source>> = BTreeMap::new();
    for Edit { action, object, before, .. } in edits {
        let Key { resource, namespace, name } = &object.key;
        if [CONFIG_MAPS, SECRETS].contains(&&**resource) {
            let old = before.as_deref().map_or(Value::Null, object::json);
            let new = if *action == Action::Delete { Value::Null } else { object::json(object) };
            sources
                .entry(namespace)
                .or_default()
                .insert((resource, name), Source { object, old, new });
        }
    }
    for (namespace, sources) in sources {
        // By the keys of the source and the workload: those two objects, a pod, and the entry.
        let mut found = BTreeMap::new();
        let scope = Scope::namespace(PODS, namespace);
        let stays = |pod: &Arc<Object>| {
            is_active(pod)
                && version_in(&outcome.baseline.view, pod).is_some_and(|old| is_running(&old))
        };
        for pod in outcome.end.range(&scope, None).filter(stays) {
            let bytes = pod.json();
            let text = String::from_utf8_lossy(&bytes);
            if !sources.keys().any(|(_, name)| text.contains(name)) {
                continue;
            }
            let value = object::json(&pod);
            let mut used: BTreeMap<&Key, (&Source, bool)> = BTreeMap::new();
            for reference in of_pod(&value["spec"]) {
                let source = sources
                    .iter()
                    .find(|(id, _)| **id == (reference.target.resource(), reference.name));
                if let Some((_, source)) = source.filter(|(_, source)| source.affects(&reference)) {
                    let is_final = source.new.is_null() || source.old["immutable"] == true;
                    used.entry(&source.object.key).or_insert((source, false)).1 |=
                        reference.is_read_once() || is_final;
                }
            }
            for (key, (source, keeps_old_values)) in used {
                let workload = outcome.workload_of(&pod);
                let (_, entry) = found.entry((key, workload.key.clone())).or_insert_with(|| {
                    let entry = NotRestarted {
                        source: reference(source.object),
                        workload: reference(&workload),
                        pods: 0,
                        keeps_old_values: false,
                    };
                    ([Arc::clone(source.object), workload, Arc::clone(&pod)], entry)
                });
                entry.pods += 1;
                entry.keeps_old_values |= keeps_old_values;
            }
        }
        for ([source, workload, pod], entry) in found.into_values() {
            writer.add(|report| &mut report.not_restarted, &[&source, &workload, &pod], entry);
        }
    }
}
