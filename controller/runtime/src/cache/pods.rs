//! Trimming and indexing of cached pods. Pods take most of a leader's memory, so fields that no component reads are
//! dropped. A cached pod must therefore be patched, never written back whole.

use super::Index;
use super::prune::{self, Omit};
use crate::pod::Spec;
use crate::{ObjectKey, Pod, is_terminal};
use k8s_openapi::api::core::v1::{Container, ContainerStatus, PodSpec, PodStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use rkube_api::claims::claim_name;
use serde::de::{Deserializer, Error, MapAccess, Visitor};
use std::fmt;

pub(super) fn terms(pod: &Pod) -> Vec<(Index, String)> {
    let Some(spec) = &pod.spec else { return Vec::new() };
    let namespace = pod.metadata.namespace.as_deref().unwrap_or("");
    let claims =
        spec.volumes.iter().flatten().filter_map(|volume| claim_name(&pod.metadata, volume));
    let claims = claims.map(|claim| (Index::Claim, ObjectKey::new(namespace, claim).to_string()));
    let node = spec.node_name.clone().map(|node| (Index::Node, node));
    let ends = pod.metadata.deletion_timestamp.is_some() || is_terminal(pod);
    let ending = ends.then(|| (Index::Ending, String::new()));
    node.into_iter().chain(claims).chain(ending).collect()
}

/// Most of the fields that [`trim_spec`] drops.
const UNUSED_FIELDS: Omit = {
    use Omit::{All, Item, Within};
    const CONTAINER: Omit = Within(&[("env", All), ("volumeMounts", All)]);
    // Omits the whole projected volume, because the token volume's name differs in each pod.
    const VOLUME: Omit = Within(&[("projected", Item)]);
    Within(&[("containers", CONTAINER), ("initContainers", CONTAINER), ("volumes", VOLUME)])
};

/// Decodes a pod as [`trim`] would leave it. The trimmed spec is the same text for all replicas and throughout their
/// lifetime, so it is decoded once.
pub(super) fn read<'de, D: Deserializer<'de>>(source: D) -> Result<Pod, D::Error> {
    #[derive(serde::Deserialize)]
    struct Parts {
        #[serde(default, deserialize_with = "metadata")]
        metadata: ObjectMeta,
        #[serde(default, deserialize_with = "spec")]
        spec: Option<Spec>,
        status: Option<PodStatus>,
    }
    fn metadata<'de, D: Deserializer<'de>>(source: D) -> Result<ObjectMeta, D::Error> {
        Omit::MANAGED_FIELDS.decode(source)
    }
    fn spec<'de, D: Deserializer<'de>>(source: D) -> Result<Option<Spec>, D::Error> {
        source.deserialize_any(SharedSpec)
    }
    let Parts { metadata, spec, status } = serde::Deserialize::deserialize(source)?;
    let mut pod = Pod { metadata, spec, status };
    trim_status(&mut pod);
    Ok(pod)
}

struct SharedSpec;

impl<'de> Visitor<'de> for SharedSpec {
    type Value = Option<Spec>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a pod's spec")
    }

    fn visit_unit<E: Error>(self) -> Result<Self::Value, E> {
        Ok(None)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<Self::Value, A::Error> {
        let (mut node_name, mut text) = (None, Vec::with_capacity(1024));
        text.push(b'{');
        while let Some(name) = fields.next_key::<String>()? {
            if name == "nodeName" {
                node_name = fields.next_value()?;
                continue;
            }
            serde_json::to_writer(&mut text, &name).map_err(A::Error::custom)?;
            text.push(b':');
            fields.next_value_seed(UNUSED_FIELDS.of(&name).copy_to(&mut text))?;
            text.push(b',');
        }
        text.pop_if(|last| *last == b',');
        text.push(b'}');
        let decode = |text: &[u8]| {
            let mut spec = prune::decode(text).map_err(A::Error::custom)?;
            trim_spec(&mut spec);
            Ok(spec)
        };
        Spec::shared(node_name, &text, decode).map(Some)
    }
}

pub(super) fn trim(pod: &mut Pod) {
    if let Some(spec) = &mut pod.spec {
        trim_spec(spec);
    }
    trim_status(pod);
}

fn trim_status(pod: &mut Pod) {
    let Pod { metadata, spec: Some(spec), status: Some(status) } = pod else { return };
    if status.phase.as_deref() == Some("Running") && metadata.deletion_timestamp.is_none() {
        trim_running(status, spec);
    }
}

/// Drops the fields that only the kubelet reads. A `Volume` struct alone takes 3 KiB, and every pod has one for its
/// token.
fn trim_spec(spec: &mut PodSpec) {
    if let Some(volumes) = &mut spec.volumes {
        volumes.retain(|v| {
            v.persistent_volume_claim.is_some() || v.ephemeral.is_some() || v.image.is_some()
        });
    }
    spec.volumes.take_if(|volumes| volumes.is_empty());
    spec.ephemeral_containers = None;
    let init = spec.init_containers.iter_mut().flatten();
    for container in init.chain(&mut spec.containers) {
        *container = Container {
            image: container.image.take(),
            name: std::mem::take(&mut container.name),
            ports: container.ports.take(),
            resize_policy: container.resize_policy.take(),
            resources: container.resources.take(),
            restart_policy: container.restart_policy.take(),
            ..Container::default()
        };
    }
}

/// Drops a running pod's intermediate startup conditions, and its container statuses if all are unremarkable.
fn trim_running(status: &mut PodStatus, spec: &PodSpec) {
    const STARTUP_CONDITIONS: [&str; 3] =
        ["PodReadyToStartContainers", "Initialized", "ContainersReady"];
    if let Some(conditions) = &mut status.conditions {
        conditions.retain(|condition| !STARTUP_CONDITIONS.contains(&condition.type_.as_str()));
    }
    status.container_statuses.take_if(|all| all.iter().all(|one| runs_as_specified(one, spec)));
}

/// Whether a container is running, has never restarted, and has the resources it requests.
fn runs_as_specified(status: &ContainerStatus, spec: &PodSpec) -> bool {
    let container = spec.containers.iter().find(|container| container.name == status.name);
    let requested = container.and_then(|container| container.resources.as_ref()?.requests.as_ref());
    let used = status.resources.as_ref().and_then(|resources| resources.requests.as_ref());
    status.restart_count == 0
        && status.state.as_ref().is_some_and(|state| state.running.is_some())
        && status.allocated_resources.iter().chain(used).all(|has| Some(has) == requested)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rkube_api::patch::merge;
    use serde_json::{from_value, json};

    #[test]
    fn cached_pods_omit_kubelet_only_fields() {
        let container = |more: bool| {
            let mut container = json!({
                "name": "c", "image": "i", "ports": [{"containerPort": 80}],
                "resources": {"requests": {"cpu": "1"}}, "restartPolicy": "Always",
            });
            if more {
                container["env"] = json!([{"name": "a", "value": "b"}]);
                container["volumeMounts"] = json!([{"name": "v", "mountPath": "/v"}]);
                container["livenessProbe"] = json!({"exec": {"command": ["true"]}});
            }
            container
        };
        let claim = json!({"name": "d", "persistentVolumeClaim": {"claimName": "e"}});
        let pod = |more: bool| -> Pod {
            let mut volumes = vec![claim.clone()];
            if more {
                volumes.push(json!({"name": "v", "emptyDir": {}}));
            }
            let containers = json!([container(more)]);
            from_value(json!({"spec": {"nodeName": "n", "priority": 7, "volumes": volumes,
                "containers": containers, "initContainers": containers}}))
            .unwrap()
        };
        let mut trimmed = pod(true);
        trim(&mut trimmed);
        assert_eq!(trimmed, pod(false));
        assert_eq!(read(serde_json::to_value(pod(true)).unwrap()).unwrap(), pod(false));
    }

    #[test]
    fn replicas_are_decoded_trimmed_and_share_their_spec() {
        let replica = |name: &str, more: serde_json::Value| {
            let token = json!({"name": format!("token-{name}"), "projected": {"sources": []}});
            let mut pod = json!({
                "metadata": {"name": name},
                "spec": {"nodeName": name, "volumes": [token], "nodeSelector": {"a\"": "b"},
                    "containers": [{"name": "c", "env": [{"name": name}], "args": ["x"]}]},
                "status": {"phase": "Running", "conditions": [{"type": "Initialized", "status": "True"}]},
            });
            merge::apply(&mut pod, &more);
            let (read, mut trimmed) = (read(&pod).unwrap(), from_value(pod).unwrap());
            trim(&mut trimmed);
            assert_eq!(read, trimmed);
            read
        };
        let share =
            |a: &Pod, b: &Pod| std::ptr::eq(a.spec.as_deref().unwrap(), b.spec.as_deref().unwrap());
        let first = replica("a", json!({}));
        assert!(share(&first, &replica("b", json!({"spec": {"nodeName": null}}))));
        assert!(!share(&first, &replica("c", json!({"spec": {"priority": 1}}))));
        for source in ["persistentVolumeClaim", "ephemeral", "image"] {
            let [a, b] = ["a", "b"].map(|name| {
                let volumes = json!([{"name": "v", source: {}}, {"name": name, "projected": {}}]);
                replica(name, json!({"spec": {"volumes": volumes}}))
            });
            assert!(share(&a, &b) && a.spec.unwrap().volumes.is_some(), "{source}");
        }
        replica("e", json!({"spec": null, "status": null, "metadata": null}));
    }

    #[test]
    fn pods_are_indexed_by_node_and_when_terminal_or_terminating() {
        let pods = crate::Store::<Pod>::default();
        let apply = |name: &str, phase: &str, deleted: Option<&str>| {
            let pod = json!({"metadata": {"name": name, "deletionTimestamp": deleted},
                "spec": {"nodeName": "n", "containers": []}, "status": {"phase": phase}});
            pods.apply(from_value(pod).unwrap());
            pods.by_index(Index::Ending, "").len()
        };
        assert_eq!(apply("a", "Running", None), 0);
        assert_eq!(apply("a", "Failed", None), 1);
        assert_eq!(apply("b", "Succeeded", None), 2);
        assert_eq!(apply("c", "Running", Some("2026-01-01T00:00:00Z")), 3);
        assert_eq!(pods.terms(Index::Node), ["n"]);
        pods.replace(Vec::new());
        assert!(pods.terms(Index::Node).is_empty() && pods.terms(Index::Ending).is_empty());
    }

    #[test]
    fn container_statuses_are_kept_unless_all_run_as_specified() {
        let stay = |of_pod: serde_json::Value, of_container: serde_json::Value| {
            let mut status =
                json!({"name": "c", "state": {"running": {}}, "allocatedResources": {"cpu": "1"}});
            merge::apply(&mut status, &of_container);
            let mut pod = json!({
                "spec": {"containers": [{"name": "c", "resources": {"requests": {"cpu": "1"}}}]},
                "status": {"phase": "Running", "containerStatuses": [status]},
            });
            merge::apply(&mut pod, &of_pod);
            let mut pod: Pod = serde_json::from_value(pod).unwrap();
            trim(&mut pod);
            pod.status.unwrap().container_statuses.is_some()
        };
        assert!(!stay(json!({}), json!({})));
        assert!(stay(
            json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}}),
            json!({})
        ));
        assert!(stay(json!({"status": {"phase": "Failed"}}), json!({})));
        assert!(stay(json!({}), json!({"restartCount": 1})));
        assert!(stay(json!({}), json!({"state": {"running": null, "waiting": {}}})));
        assert!(stay(json!({}), json!({"allocatedResources": {"cpu": "2"}})));
        assert!(stay(json!({}), json!({"resources": {"requests": {"cpu": "2"}}})));
    }
}
