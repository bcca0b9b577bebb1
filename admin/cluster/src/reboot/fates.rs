//! What happens to each pod of a machine that reboots.
//!
//! A reboot keeps the files that a container has outside its volumes, and a move discards them. A pod with such files
//! therefore moves only if it is built to survive the loss of its machine: it has replicas, or standby copies.

use crate::site::Site;
use rkube_api::kinds::{DAEMON_SET, JOB, POD};
use rkube_api::object::{condition, controller, is_finished, is_node_ready, list, name, namespace};
use rkube_cli::error::Result;
use rkube_cli::kept_files::may_have_kept_files;
use rkube_wire::volumes::Row;
use rkube_wire::volumes::standby::State;
use serde_json::Value;
use std::fmt::{self, Display};

#[derive(Debug, PartialEq)]
pub enum Fate {
    /// It leaves while other replicas serve.
    Replica,
    /// It leaves with its volumes.
    Standby,
    /// It leaves, and has neither replicas nor data.
    Successor,
    /// It is down during the reboot, for this reason.
    Stays(String),
}

impl Display for Fate {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        match self {
            Fate::Replica => f.write_str("is replaced, while its other replicas serve"),
            Fate::Standby => f.write_str("pauses, and is replaced at its standby copy"),
            Fate::Successor => f.write_str("is replaced, and is down until its successor is ready"),
            Fate::Stays(reason) => write!(f, "is down, because {reason}"),
        }
    }
}

/// The pods and the volumes of a cluster at one moment.
pub struct Placement {
    /// Those that have not finished and are not being deleted.
    pods: Vec<Value>,
    volumes: Vec<Row>,
    /// The nodes that accept pods.
    open_nodes: Vec<String>,
}

fn is_on(pod: &Value, node: &str) -> bool {
    pod["spec"]["nodeName"] == node
}

fn has_volume(pod: &Value, source: &str) -> bool {
    list(&pod["spec"]["volumes"]).iter().any(|volume| volume[source].is_object())
}

pub fn is_protected(volume: &Row) -> bool {
    volume.standby.as_ref().is_some_and(|status| status.state == State::Protected)
}

impl Placement {
    pub async fn read(site: &Site) -> Result<Self> {
        let mut pods: Vec<Value> = site.list(POD).await?;
        pods.retain(|pod| !is_finished(pod) && pod["metadata"]["deletionTimestamp"].is_null());
        let is_open = |node: &&Value| is_node_ready(node) && node["spec"]["unschedulable"] != true;
        let open_nodes = site.nodes.iter().filter(is_open).map(|node| name(node).into()).collect();
        Ok(Placement { pods, volumes: site.volume_rows().await?, open_nodes })
    }

    /// Omits the pods of DaemonSets, which belong to their machine.
    pub fn fates_on<'a>(&'a self, node: &'a str) -> impl Iterator<Item = (&'a Value, Fate)> {
        let is_daemon = |pod| controller(pod).is_some_and(|owner| owner["kind"] == DAEMON_SET.name);
        let pods = self.pods.iter().filter(move |pod| is_on(pod, node) && !is_daemon(pod));
        pods.map(move |pod| (pod, self.fate(pod, node)))
    }

    /// The pods with the same controller, this one included.
    fn replicas<'a>(&'a self, pod: &'a Value) -> impl Iterator<Item = &'a Value> {
        let owner = |pod| controller(pod).map(|owner| &owner["uid"]);
        self.pods.iter().filter(move |other| owner(other) == owner(pod))
    }

    pub fn is_served_elsewhere(&self, pod: &Value, node: &str) -> bool {
        let is_ready = |pod| condition(pod, "Ready")["status"] == "True";
        self.replicas(pod).any(|replica| !is_on(replica, node) && is_ready(replica))
    }

    /// One replica of each workload that serves only on this node. It must be ready elsewhere before the others leave.
    pub fn first_to_leave<'a>(&'a self, node: &'a str) -> Vec<&'a Value> {
        let mut first = Vec::new();
        for (pod, fate) in self.fates_on(node) {
            let is_first = self.replicas(pod).find(|replica| is_on(replica, node)) == Some(pod);
            if fate == Fate::Replica && is_first && !self.is_served_elsewhere(pod, node) {
                first.push(pod);
            }
        }
        first
    }

    fn local_volumes(&self, pod: &Value, node: &str) -> Vec<&Row> {
        let sources = list(&pod["spec"]["volumes"]);
        let is_used = |row: &Row| {
            row.namespace == namespace(pod)
                && sources
                    .iter()
                    .any(|source| source["persistentVolumeClaim"]["claimName"] == row.name)
        };
        self.volumes
            .iter()
            .filter(|row| row.node.as_deref() == Some(node) && is_used(row))
            .collect()
    }

    fn fate(&self, pod: &Value, node: &str) -> Fate {
        let stays = |reason: &str| Fate::Stays(reason.into());
        if controller(pod).is_none_or(|owner| owner["kind"] == JOB.name) {
            return stays("it cannot be replaced; it starts again only if it has a restart policy");
        }
        if self.open_nodes.iter().all(|open| open == node) {
            return stays("no other machine accepts pods");
        }
        if has_volume(pod, "hostPath") {
            return stays("it uses a path of the machine");
        }
        if self.is_served_elsewhere(pod, node) {
            return Fate::Replica;
        }
        let volumes = self.local_volumes(pod, node);
        if let Some(volume) = volumes.iter().find(|volume| !is_protected(volume)) {
            return Fate::Stays(format!("its volume {} has no current standby copy", volume.name));
        }
        if !volumes.is_empty() {
            return Fate::Standby;
        }
        if self.replicas(pod).count() > 1 {
            return Fate::Replica;
        }
        let has_scratch_space = has_volume(pod, "emptyDir") || has_volume(pod, "ephemeral");
        if has_scratch_space || may_have_kept_files(pod) {
            return stays("it has one replica, and a move would discard its files outside volumes");
        }
        Fate::Successor
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rkube_wire::volumes::standby::Status;
    use serde_json::json;

    /// A ready pod, whose controller has the first letter of its name.
    fn pod(name: &str, node: &str, kind: &str, volume: Value) -> Value {
        let owner = json!({"kind": kind, "uid": name[..1], "controller": true});
        json!({"metadata": {"name": name, "namespace": "shop", "ownerReferences": [owner]},
            "spec": {"nodeName": node, "volumes": [volume]},
            "status": {"conditions": [{"type": "Ready", "status": "True"}]}})
    }

    fn placement(open_nodes: &[&str]) -> Placement {
        let claim = |name: &str| json!({"persistentVolumeClaim": {"claimName": name}});
        let scratch = || json!({"emptyDir": {}});
        let volume = |name: &str, standby| Row {
            namespace: "shop".into(),
            name: name.into(),
            node: Some("a".into()),
            standby,
            ..Row::default()
        };
        let protected = Status { state: State::Protected, ..Status::default() };
        Placement {
            pods: vec![
                pod("web-1", "a", "ReplicaSet", scratch()),
                pod("web-2", "b", "ReplicaSet", scratch()),
                pod("api-1", "a", "ReplicaSet", Value::Null),
                pod("api-2", "a", "ReplicaSet", Value::Null),
                pod("db", "a", "StatefulSet", claim("copied")),
                pod("mailer", "a", "ReplicaSet", Value::Null),
                pod("files", "a", "ReplicaSet", claim("plain")),
                pod("cache", "a", "ReplicaSet", scratch()),
                pod("host", "a", "ReplicaSet", json!({"hostPath": {"path": "/srv"}})),
                pod("job", "a", "Job", Value::Null),
                pod("logs", "a", "DaemonSet", Value::Null),
            ],
            volumes: vec![volume("copied", Some(protected)), volume("plain", None)],
            open_nodes: open_nodes.iter().map(|&name| name.into()).collect(),
        }
    }

    fn leaving(placement: &Placement) -> Vec<(&str, Fate)> {
        let fates = placement.fates_on("a").filter(|(_, fate)| !matches!(fate, Fate::Stays(_)));
        fates.map(|(pod, fate)| (name(pod), fate)).collect()
    }

    #[test]
    fn a_pod_leaves_only_if_that_loses_nothing_that_it_needs() {
        let expected = [
            ("web-1", Fate::Replica),
            ("api-1", Fate::Replica),
            ("api-2", Fate::Replica),
            ("db", Fate::Standby),
            ("mailer", Fate::Successor),
        ];
        assert_eq!(leaving(&placement(&["a", "b"])), expected);
        assert_eq!(leaving(&placement(&["a"])), []);
    }

    #[test]
    fn replicas_that_share_the_machine_do_not_leave_at_once() {
        let placement = placement(&["a", "b"]);
        assert_eq!(Vec::from_iter(placement.first_to_leave("a").into_iter().map(name)), ["api-1"]);
    }
}
