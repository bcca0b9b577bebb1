//! The DefaultStorageClass, DefaultIngressClass and RuntimeClass admission plugins.

use super::PluginContext;
use super::attributes::{Attributes, Operation};
use super::chain::Plugin;
use rkube_api::claims::{DEFAULT_CLASS, OLD_CLASS};
use rkube_api::{ApiError, ingress};
use rkube_store::{Key, Scope, View};
use serde_json::{Map, Value};

/// Sets the default StorageClass on a PersistentVolumeClaim that has none.
pub struct DefaultStorageClass;

/// Sets the default IngressClass on an Ingress that has none.
pub struct DefaultIngressClass;

/// Adds the overhead, node selector and tolerations of a pod's RuntimeClass to the pod.
pub struct RuntimeClass;

impl Plugin for DefaultStorageClass {
    fn name(&self) -> &'static str {
        "DefaultStorageClass"
    }

    fn handles(&self, a: &Attributes<'_>) -> bool {
        a.operation == Operation::Create && a.is_main("", "persistentvolumeclaims")
    }

    fn admit_now(&self, context: &PluginContext, a: &mut Attributes<'_>) -> Result<(), ApiError> {
        // An empty class name counts as specified: it means no class.
        let is_specified = a.object["spec"]["storageClassName"].is_string()
            || !a.object["metadata"]["annotations"][OLD_CLASS].is_null();
        if !is_specified && let Some(class) = default_storage_class(&context.storage.view()) {
            a.object["spec"]["storageClassName"] = class.into();
        }
        Ok(())
    }
}

impl Plugin for DefaultIngressClass {
    fn name(&self) -> &'static str {
        "DefaultIngressClass"
    }

    fn handles(&self, a: &Attributes<'_>) -> bool {
        a.operation == Operation::Create && a.is_main("networking.k8s.io", "ingresses")
    }

    fn admit_now(&self, context: &PluginContext, a: &mut Attributes<'_>) -> Result<(), ApiError> {
        let is_specified = a.object["spec"]["ingressClassName"].is_string()
            || !a.object["metadata"]["annotations"][ingress::OLD_CLASS].is_null();
        if !is_specified && let Some(class) = default_ingress_class(&context.storage.view()) {
            a.object["spec"]["ingressClassName"] = class.into();
        }
        Ok(())
    }
}

/// The name of the default StorageClass.
pub fn default_storage_class(view: &View) -> Option<String> {
    default_class(view, "storageclasses.storage.k8s.io", &DEFAULT_CLASS)
}

/// The name of the default IngressClass.
pub fn default_ingress_class(view: &View) -> Option<String> {
    default_class(view, "ingressclasses.networking.k8s.io", &[ingress::DEFAULT_CLASS])
}

/// The class that is annotated as the default. If there are several, the newest wins, and then the first by name.
fn default_class(view: &View, resource: &str, marks: &[&str]) -> Option<String> {
    let scope = Scope::all(resource);
    let values =
        view.range(&scope, None).filter_map(|o| serde_json::from_slice::<Value>(&o.json()).ok());
    let marked =
        values.filter(|class| marks.iter().any(|m| class["metadata"]["annotations"][*m] == "true"));
    let text = |class: &Value, key: &str| class["metadata"][key].as_str().unwrap_or("").to_owned();
    marked
        .map(|class| (std::cmp::Reverse(text(&class, "creationTimestamp")), text(&class, "name")))
        .min()
        .map(|(_, name)| name)
}

impl Plugin for RuntimeClass {
    fn name(&self) -> &'static str {
        "RuntimeClass"
    }

    fn handles(&self, a: &Attributes<'_>) -> bool {
        a.operation == Operation::Create && a.is_main("", "pods")
    }

    fn admit_now(&self, context: &PluginContext, a: &mut Attributes<'_>) -> Result<(), ApiError> {
        let spec = &a.object["spec"];
        let class = match spec["runtimeClassName"].as_str().filter(|name| !name.is_empty()) {
            None => Value::Null,
            Some(name) => {
                let key = Key::new("runtimeclasses.node.k8s.io", "", name);
                let found = context.storage.view().get(&key);
                let found = found.and_then(|o| serde_json::from_slice(&o.json()).ok());
                found.ok_or_else(|| {
                    a.forbidden(format!("pod rejected: RuntimeClass {name:?} not found"))
                })?
            }
        };
        apply_runtime_class(&mut a.object, &class).map_err(|why| a.forbidden(why))
    }
}

fn apply_runtime_class(pod: &mut Value, class: &Value) -> Result<(), String> {
    let Some(spec) = pod.get_mut("spec").and_then(Value::as_object_mut) else { return Ok(()) };
    let given = spec.get("overhead").filter(|o| o.as_object().is_some_and(|o| !o.is_empty()));
    let fixed = &class["overhead"]["podFixed"];
    match (given, fixed.is_object()) {
        (Some(_), false) => {
            return Err("pod rejected: Pod Overhead set without corresponding RuntimeClass defined Overhead".into());
        }
        (Some(given), true) if given != fixed => {
            return Err(
                "pod rejected: Pod's Overhead doesn't match RuntimeClass's defined Overhead".into(),
            );
        }
        (_, true) => {
            spec.insert("overhead".into(), fixed.clone());
        }
        (None, false) => {}
    }
    let scheduling = &class["scheduling"];
    let class_selector = scheduling["nodeSelector"].as_object().cloned().unwrap_or_default();
    if !class_selector.is_empty() {
        select_nodes(spec, class_selector)?;
    }
    for toleration in scheduling["tolerations"].as_array().into_iter().flatten() {
        let list = spec.entry("tolerations").or_insert_with(|| Value::Array(Vec::new()));
        if let Some(list) = list.as_array_mut()
            && !list.contains(toleration)
        {
            list.push(toleration.clone());
        }
    }
    Ok(())
}

fn select_nodes(spec: &mut Map<String, Value>, wanted: Map<String, Value>) -> Result<(), String> {
    let pod_selector = spec.entry("nodeSelector").or_insert_with(|| Map::new().into());
    let Some(pod_selector) = pod_selector.as_object_mut() else { return Ok(()) };
    for (key, value) in wanted {
        match pod_selector.get(&key) {
            Some(had) if *had != value => {
                let had = had.as_str().unwrap_or("");
                let value = value.as_str().unwrap_or("");
                return Err(format!(
                    "pod rejected: conflict: runtimeClass.scheduling.nodeSelector[{key}] = {value}; pod.spec.nodeSelector[{key}] = {had}"
                ));
            }
            _ => pod_selector.insert(key, value),
        };
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn runtime_class_adds_overhead_and_scheduling_constraints() {
        let class = json!({"overhead": {"podFixed": {"cpu": "100m"}},
            "scheduling": {"nodeSelector": {"a": "b"}, "tolerations": [{"operator": "Exists"}]}});
        let mut pod = json!({"spec": {"containers": []}});
        apply_runtime_class(&mut pod, &class).unwrap();
        let done = pod.clone();
        apply_runtime_class(&mut pod, &class).unwrap();
        assert_eq!(pod, done);
        assert_eq!(pod["spec"]["overhead"], json!({"cpu": "100m"}));
        assert_eq!(pod["spec"]["nodeSelector"], json!({"a": "b"}));
        let mut other = json!({"spec": {"nodeSelector": {"a": "c"}}});
        assert!(apply_runtime_class(&mut other, &class).is_err());
        let mut alone = json!({"spec": {"overhead": {"cpu": "1"}}});
        assert!(apply_runtime_class(&mut alone, &Value::Null).is_err());
    }
}
