//! Trimming and indexing of cached pods. Pods take most of a leader's memory, so fields that no component reads are
//! dropped. A cached pod must therefore be patched, never written back whole.

use super::Index;
use super::prune::Omit;
use crate::pod::Spec;
use crate::{ObjectKey, Pod, is_terminal};
use k8s_openapi::api::core::v1::{Container, ContainerStatus, PodSpec, PodStatus};
use rkube_api::claims::claim_name;
use rkube_api::json_scan::Scanner;
use serde_json::Result;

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
    Within(&[
        ("containers", CONTAINER),
        ("initContainers", CONTAINER),
        ("volumes", VOLUME),
        // `Spec` holds it separately.
        ("nodeName", All),
    ])
};

/// The conditions that matter only until a pod runs.
const STARTUP_CONDITIONS: &[&str] =
    &["PodReadyToStartContainers", "Initialized", "ContainersReady"];

/// Fields that [`trim_running`] drops without reading them, unless it keeps the container statuses.
const UNUSED_WHILE_RUNNING: Omit = {
    use Omit::{All, ItemWith, Within};
    const CONTAINER: Omit = Within(&[
        ("containerID", All),
        ("image", All),
        ("imageID", All),
        ("lastState", All),
        ("resources", Within(&[("limits", All)])),
        ("state", Within(&[("running", Within(&[("startedAt", All)]))])),
        ("user", All),
        ("volumeMounts", All),
    ]);
    const CONDITION: Omit = Within(&[("type", ItemWith(STARTUP_CONDITIONS))]);
    Within(&[("conditions", CONDITION), ("containerStatuses", CONTAINER)])
};

/// Decodes a pod as [`trim`] would leave it. The trimmed spec is the same text for all replicas and throughout their
/// lifetime, so it is decoded once.
pub(super) fn read(json: &mut Scanner<'_>) -> Result<Pod> {
    let mut pod = Pod::default();
    let mut status = None;
    json.fields(|json, name| {
        match &*name {
            _ if json.skip_if("null") => {}
            "metadata" => pod.metadata = Omit::MANAGED_FIELDS.decode(json)?,
            "spec" => pod.spec = Some(read_spec(json)?),
            "status" => status = Some(json.raw()?),
            _ => _ = json.raw()?,
        }
        Ok(())
    })?;
    pod.status = status.map(|status| read_status(&pod, status)).transpose()?;
    shrink(&mut pod);
    Ok(pod)
}

fn read_spec(json: &mut Scanner<'_>) -> Result<Spec> {
    let node_name = json.clone().enter("nodeName").map_or(Ok(None), |mut name| name.decode())?;
    Spec::shared(node_name, &UNUSED_FIELDS.text(json)?, |text| {
        let mut spec = serde_json::from_str(text)?;
        trim_spec(&mut spec);
        Ok(spec)
    })
}

fn read_status(pod: &Pod, text: &str) -> Result<PodStatus> {
    let phase = Scanner::new(text).enter("phase").and_then(|mut phase| phase.string().ok());
    let Some(spec) = running_spec(pod, phase.as_deref()) else { return serde_json::from_str(text) };
    let mut status = UNUSED_WHILE_RUNNING.decode(&mut Scanner::new(text))?;
    trim_running(&mut status, spec);
    if status.container_statuses.is_some() {
        status = serde_json::from_str(text)?;
        trim_running(&mut status, spec);
    }
    Ok(status)
}

/// Drops the spare capacity of the decoded lists that most pods have. Cloning the whole pod would take longer.
fn shrink(Pod { metadata, status, .. }: &mut Pod) {
    metadata.owner_references.iter_mut().for_each(reallocate);
    let Some(status) = status else { return };
    status.conditions.iter_mut().for_each(reallocate);
    status.host_ips.iter_mut().for_each(reallocate);
    status.pod_ips.iter_mut().for_each(reallocate);
    for containers in [&mut status.init_container_statuses, &mut status.container_statuses] {
        *containers = containers.clone();
    }
}

/// Moves a list to an allocation of its length. With `shrink_to_fit`, mimalloc would keep a block that is half used.
fn reallocate<T>(list: &mut Vec<T>) {
    let mut exact = Vec::with_capacity(list.len());
    exact.append(list);
    *list = exact;
}

pub(super) fn trim(pod: &mut Pod) {
    if let Some(spec) = &mut pod.spec {
        trim_spec(spec);
    }
    let Some(mut status) = pod.status.take() else { return };
    if let Some(spec) = running_spec(pod, status.phase.as_deref()) {
        trim_running(&mut status, spec);
    }
    pod.status = Some(status);
}

/// The spec of a pod in this phase, if it is running and not terminating.
fn running_spec<'a>(pod: &'a Pod, phase: Option<&str>) -> Option<&'a PodSpec> {
    let is_running = phase == Some("Running") && pod.metadata.deletion_timestamp.is_none();
    if is_running { pod.spec.as_deref() } else { None }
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
    use serde_json::{Value, from_value, json};

    /// Decodes a pod, and checks that the result is the same as trimming the whole pod.
    fn read_and_compare(pod: Value) -> Pod {
        let read = read(&mut Scanner::new(&pod.to_string())).unwrap();
        let mut trimmed = from_value(pod).unwrap();
        trim(&mut trimmed);
        assert_eq!(read, trimmed);
        read
    }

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
        assert_eq!(read_and_compare(json!(pod(true))), pod(false));
    }

    #[test]
    fn replicas_are_decoded_trimmed_and_share_their_spec() {
        let replica = |name: &str, more: Value| {
            let token = json!({"name": format!("token-{name}"), "projected": {"sources": []}});
            let mut pod = json!({
                "metadata": {"name": name},
                "spec": {"nodeName": name, "volumes": [token], "nodeSelector": {"a\"": "b"},
                    "containers": [{"name": "c", "env": [{"name": name}], "args": ["x"]}]},
                "status": {"phase": "Running", "conditions": [{"type": "Initialized", "status": "True"}]},
            });
            merge(&mut pod, &more);
            read_and_compare(pod)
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
        let stay = |of_pod: Value, of_container: Value| {
            let mut status = json!({"name": "c", "image": "i", "allocatedResources": {"cpu": "1"},
                "state": {"running": {"startedAt": "2026-01-01T00:00:00Z"}}});
            merge(&mut status, &of_container);
            let mut pod = json!({
                "spec": {"containers": [{"name": "c", "resources": {"requests": {"cpu": "1"}}}]},
                "status": {"phase": "Running", "containerStatuses": [status]},
            });
            merge(&mut pod, &of_pod);
            read_and_compare(pod).status.unwrap().container_statuses.is_some()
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
