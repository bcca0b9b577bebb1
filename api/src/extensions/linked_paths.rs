//! Claims that stand for a path of a node, so that the path has backups like any volume.
//!
//! The pod mounts the path as a `hostPath`, and only lists the claim. The node links the claim's volume to the path before
//! the pod starts. A user can therefore link only a path that admission permits them to mount.

use crate::object::{annotation, list};
use k8s_openapi::api::core::v1::Pod;
use serde_json::Value;
use std::collections::BTreeMap;

/// An annotation of a pod: a JSON object. Each key names a volume of the pod with a claim, and its value names the
/// `hostPath` volume for which the claim stands.
pub const LINKED_PATHS: &str = "rkube.dev/linked-paths";

/// An invalid annotation links nothing.
fn parse(annotation: &str) -> BTreeMap<String, String> {
    serde_json::from_str(annotation).unwrap_or_default()
}

/// The linked paths of a pod, by the name of the pod's volume with the claim.
pub fn of_pod(pod: &Pod) -> BTreeMap<String, &str> {
    let path_of = |name: &str| {
        let volumes = pod.spec.as_ref()?.volumes.as_ref()?;
        let volume = volumes.iter().find(|volume| volume.name == name)?;
        Some(volume.host_path.as_ref()?.path.as_str())
    };
    let links = parse(crate::object::typed::annotation(&pod.metadata, LINKED_PATHS));
    links.into_iter().filter_map(|(claim, path)| Some((claim, path_of(&path)?))).collect()
}

/// The linked paths of a pod or of a pod template.
pub fn paths(pod: &Value) -> Vec<&str> {
    let links = parse(annotation(pod, LINKED_PATHS));
    let is_linked = |volume: &&Value| links.values().any(|name| volume["name"] == *name);
    let volumes = list(&pod["spec"]["volumes"]).iter().filter(is_linked);
    volumes.filter_map(|volume| volume["hostPath"]["path"].as_str()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_a_host_path_of_the_pod_is_linked() {
        let links = json!({"a": "data", "b": "cache", "c": "/etc"}).to_string();
        let volumes = json!([{"name": "data", "hostPath": {"path": "/shop/data"}},
            {"name": "logs", "hostPath": {"path": "/var/log"}}, {"name": "cache", "emptyDir": {}}]);
        let pod = json!({"metadata": {"annotations": {LINKED_PATHS: links}},
            "spec": {"containers": [], "volumes": volumes}});
        assert_eq!(paths(&pod), ["/shop/data"]);
        let pod: Pod = serde_json::from_value(pod).unwrap();
        assert_eq!(of_pod(&pod), [("a".into(), "/shop/data")].into());
    }
}
