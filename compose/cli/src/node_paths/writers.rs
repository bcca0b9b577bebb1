//! Finds which containers write to paths of a node, and on which node.

use super::record;
use crate::readable::Search;
use crate::rollout::data::{required_nodes, writable_mounts};
use crate::session::{Session, label};
use crate::state::{OwnedWorkload, Snapshot, pod_of};
use rkube_api::kinds;
use rkube_api::object::{controller, namespace};
use rkube_cli::error::Result;
use rkube_compose_planner::{NodePaths, labels};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeSet;

/// A service that writes, or has written, to a path of a node.
#[derive(Clone, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub struct Writer {
    /// Empty where it does not matter.
    pub service: String,
    pub path: String,
    pub node: String,
}

/// How the pod of a Compose service depends on the paths of its node.
#[derive(Debug, Eq, PartialEq)]
pub struct Tie {
    pub written: BTreeSet<String>,
    /// Whether its successor would wait for the node. That of a pod from release 0.3.0 would not.
    pub is_pinned: bool,
}

/// `None` if a pod, or the template of one, writes to no path that only its node has.
pub fn tie_of(pod: &Value) -> Option<Tie> {
    let is_global = controller(pod).is_some_and(|owner| owner["kind"] == kinds::DAEMON_SET.name);
    let required = required_nodes(&pod["spec"]);
    let may_move = label(pod, labels::ANY_NODE).is_some() || required.len() > 1;
    if label(pod, labels::PROJECT).is_none() || is_global || may_move {
        return None;
    }
    let mut paths = NodePaths::default();
    for mount in writable_mounts(&pod["spec"]) {
        if let Some(path) = mount.volume["hostPath"]["path"].as_str() {
            paths.insert(path, false);
        }
    }
    let tie = Tie { written: paths.written, is_pinned: !required.is_empty() };
    (!tie.written.is_empty()).then_some(tie)
}

fn on_node(pod: &Value, service: &str, node: &str) -> Vec<Writer> {
    let paths = tie_of(pod).into_iter().flat_map(|tie| tie.written);
    paths.map(|path| Writer { service: service.into(), path, node: node.into() }).collect()
}

/// The node that a pod has, or waits for.
fn node_of(pod: &Value) -> Option<&str> {
    pod["spec"]["nodeName"].as_str().or(required_nodes(&pod["spec"]).first().copied())
}

/// The writers of a planned workload that will run on `node`.
pub fn of_workload(workload: &OwnedWorkload, node: &str) -> Vec<Writer> {
    on_node(pod_of(workload.value()), &workload.owner().name, node)
}

/// The writers among a project's workloads and one-off pods.
pub fn of_project(snapshot: &Snapshot<'_>) -> BTreeSet<Writer> {
    let mut writers = BTreeSet::new();
    for workload in snapshot.workloads.iter().chain(&snapshot.one_offs) {
        if workload.is_global() {
            continue;
        }
        let containers = snapshot.containers(workload);
        let pods = containers.iter().filter_map(|container| container.pod);
        for pod in pods.chain([pod_of(workload.value())]) {
            if let Some(node) = node_of(pod) {
                writers.extend(on_node(pod, &workload.owner().name, node));
            }
        }
    }
    writers
}

/// The writers in the records and the pods of the other projects that the user may read.
pub async fn of_other_projects(session: &Session<'_>) -> Result<Vec<Writer>> {
    let search = Search::new(kinds::POD, labels::PROJECT);
    let suggested = [session.namespace.clone(), crate::docker::PROJECT.to_owned()];
    let (mut writers, pods) = tokio::try_join!(
        record::of_other_projects(session, &suggested),
        search.everywhere(session.cluster(), &suggested),
    )?;
    for pod in &pods {
        let is_own = namespace(pod) == session.namespace && session.owns(pod);
        if !is_own && let Some(node) = node_of(pod) {
            writers.extend(on_node(pod, "", node));
        }
    }
    Ok(writers)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{running, workloads};

    #[test]
    fn service_without_an_affinity_writes_on_the_node_of_its_pod() {
        let file = "services: {web: {image: a, restart: always, volumes: ['/srv/pg:/d', '/srv/conf:/c:ro']}}";
        let workload = workloads(file).remove(0);
        let mut pod = running(true);
        json_patch::merge(&mut pod, pod_of(workload.value()));
        let cluster = [workload.object, pod];
        let writer =
            Writer { service: "web".into(), path: "/srv/pg".into(), node: "node-1".into() };
        assert_eq!(of_project(&Snapshot::new(&cluster).unwrap()), [writer].into());
        assert_eq!(of_project(&Snapshot::new(&cluster[..1]).unwrap()), [].into());
    }
}
