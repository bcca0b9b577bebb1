//! The Priority plugin: resolves a pod's PriorityClass to its priority, and allows only one default class.

use super::PluginContext;
use super::attributes::{Attributes, Operation};
use super::chain::Plugin;
use rkube_api::ApiError;
use rkube_api::object::text;
use rkube_api::registry::SYSTEM_PRIORITY_CLASSES;
use rkube_store::{Key, Scope, View};
use serde_json::{Map, Value};

const CLASSES: &str = "priorityclasses.scheduling.k8s.io";
const GROUP: &str = "scheduling.k8s.io";

pub struct Priority;

impl Plugin for Priority {
    fn name(&self) -> &'static str {
        "Priority"
    }

    fn handles(&self, a: &Attributes<'_>) -> bool {
        match a.operation {
            Operation::Create | Operation::Update => {
                a.is_main("", "pods") || a.is_main(GROUP, "priorityclasses")
            }
            Operation::Delete => a.is_main(GROUP, "priorityclasses"),
            Operation::Connect => false,
        }
    }

    fn admit_now(&self, context: &PluginContext, a: &mut Attributes<'_>) -> Result<(), ApiError> {
        if a.kind.plural != "pods" {
            return Ok(());
        }
        match a.operation {
            Operation::Create => {
                let computed =
                    computed(&context.storage.view(), &a.object).map_err(|e| a.forbidden(e))?;
                complete(&mut a.object, computed).map_err(|e| a.forbidden(e))
            }
            _ => {
                keep_priority(&mut a.object, a.old);
                Ok(())
            }
        }
    }

    fn validate_now(&self, context: &PluginContext, a: &Attributes<'_>) -> Result<(), ApiError> {
        if a.operation == Operation::Delete {
            return if SYSTEM_PRIORITY_CLASSES.iter().any(|(name, ..)| *name == a.name) {
                Err(a.forbidden("this is a system priority class and cannot be deleted"))
            } else {
                Ok(())
            };
        }
        if a.kind.plural == "pods" || a.object["globalDefault"] != Value::Bool(true) {
            return Ok(());
        }
        match default_class(&context.storage.view()) {
            Some(class) if class["metadata"]["name"] != a.name.as_str() => {
                let name = text(&class["metadata"]["name"]);
                Err(a.forbidden(format!(
                    "PriorityClass {name} is already marked as default. Only one default can exist"
                )))
            }
            _ => Ok(()),
        }
    }
}

/// The values that a pod gets from its PriorityClass.
struct Computed {
    class: String,
    priority: i64,
    preemption: String,
}

fn computed(view: &View, pod: &Value) -> Result<Computed, String> {
    let named = text(&pod["spec"]["priorityClassName"]);
    let class = match named {
        "" => default_class(view),
        name => {
            let class = view.get(&Key::new(CLASSES, "", name));
            let class = class.and_then(|o| serde_json::from_slice(&o.json()).ok());
            Some(class.ok_or_else(|| format!("no PriorityClass with name {name} was found"))?)
        }
    };
    let class = class.unwrap_or_default();
    Ok(Computed {
        class: text(&class["metadata"]["name"]).into(),
        priority: class["value"].as_i64().unwrap_or(0),
        preemption: class["preemptionPolicy"].as_str().unwrap_or("PreemptLowerPriority").into(),
    })
}

/// Returns the `globalDefault` PriorityClass with the lowest value.
fn default_class(view: &View) -> Option<Value> {
    let scope = Scope::all(CLASSES);
    // This runs for every pod, and most classes lack the field, so skip parsing them.
    view.range(&scope, None)
        .filter(|o| memchr::memmem::find(&o.json(), b"\"globalDefault\"").is_some())
        .filter_map(|o| serde_json::from_slice(&o.json()).ok())
        .filter(|class: &Value| class["globalDefault"] == true)
        .min_by_key(|class| class["value"].as_i64())
}

fn complete(pod: &mut Value, computed: Computed) -> Result<(), String> {
    let Some(spec) = pod.get_mut("spec").and_then(Value::as_object_mut) else { return Ok(()) };
    let Computed { class, priority, preemption } = computed;
    if let Some(given) = number(spec, "priority").filter(|given| *given != priority) {
        return Err(format!(
            "the integer value of priority ({given}) must not be provided in pod spec; priority admission controller computed {priority} from the given PriorityClass name"
        ));
    }
    let given = spec.get("preemptionPolicy").and_then(Value::as_str);
    if let Some(given) = given.filter(|given| *given != preemption) {
        return Err(format!(
            "the string value of PreemptionPolicy ({given}) must not be provided in pod spec; priority admission controller computed {preemption} from the given PriorityClass name"
        ));
    }
    if !class.is_empty() {
        spec.insert("priorityClassName".into(), class.into());
    }
    spec.insert("priority".into(), priority.into());
    spec.insert("preemptionPolicy".into(), preemption.into());
    Ok(())
}

fn number(spec: &Map<String, Value>, key: &str) -> Option<i64> {
    spec.get(key).and_then(Value::as_i64)
}

/// Keeps the old values if an update omits the fields, as a client that does not know them would.
fn keep_priority(pod: &mut Value, old: &Value) {
    let Some(spec) = pod.get_mut("spec").and_then(Value::as_object_mut) else { return };
    for key in ["priority", "preemptionPolicy"] {
        let unset = spec.get(key).is_none_or(Value::is_null);
        if let Some(had) = old["spec"].get(key)
            && unset
        {
            spec.insert(key.into(), had.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn class(priority: i64) -> Computed {
        Computed { class: "c".into(), priority, preemption: "Never".into() }
    }

    #[test]
    fn pod_gets_the_class_priority_and_cannot_override_it() {
        let mut pod = json!({"spec": {}});
        complete(&mut pod, class(7)).unwrap();
        let wanted = json!({"priorityClassName": "c", "priority": 7, "preemptionPolicy": "Never"});
        assert_eq!(pod["spec"], wanted);
        complete(&mut pod, class(7)).unwrap();
        let why = complete(&mut pod, class(8)).unwrap_err();
        assert!(why.starts_with("the integer value of priority (7) must not"), "{why}");
    }

    #[test]
    fn update_that_omits_priority_fields_keeps_their_old_values() {
        let mut pod = json!({"spec": {"priority": null}});
        keep_priority(&mut pod, &json!({"spec": {"priority": 3, "preemptionPolicy": "Never"}}));
        assert_eq!(pod["spec"], json!({"priority": 3, "preemptionPolicy": "Never"}));
    }
}
