//! The ConfigMaps and Secrets whose absence keeps a pod from starting.

use crate::object;
use rkube_api::authority::ROOT_CA;
use rkube_api::object::namespace;
use rkube_api::object::references::{Reference, Target, of_pod};
use rkube_apiserver::plans::View;
use serde_json::Value;

/// The value of a key of a ConfigMap or a Secret.
pub fn value<'a>(source: &'a Value, key: &str) -> Option<&'a Value> {
    source["data"].get(key).or(source["binaryData"].get(key))
}

/// Describes the first required object or key of a pod that does not exist, in the kubelet's words.
pub fn missing(pod: &Value, view: &View) -> Option<String> {
    // The publisher of the root CA needs the cluster's keys, so it does not run on a copy.
    let is_published = |r: &Reference| r.target == Target::ConfigMap && r.name == ROOT_CA;
    let is_checked =
        |r: &Reference| !r.is_optional && r.target != Target::Claim && !is_published(r);
    of_pod(&pod["spec"]).into_iter().filter(is_checked).find_map(|reference| {
        let Reference { target, name, keys, .. } = reference;
        let namespace = namespace(pod);
        let source = object::get(view, target.resource(), namespace, name);
        if source.is_null() {
            return Some(format!("{} {name:?} not found", target.kind().to_lowercase()));
        }
        let (key, _) = keys.iter().find(|(key, _)| value(&source, key).is_none())?;
        Some(format!("couldn't find key {key} in {} {namespace}/{name}", target.kind()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_required_references_can_be_missing() {
        let pod = |source: Value| json!({"spec": {"containers": [{"envFrom": [{"configMapRef": source}]}]}});
        let missing = |source| missing(&pod(source), &View::default());
        assert_eq!(missing(json!({"name": "app"})).unwrap(), "configmap \"app\" not found");
        assert_eq!(missing(json!({"name": "app", "optional": true})), None);
        assert_eq!(missing(json!({"name": ROOT_CA})), None);
    }
}
