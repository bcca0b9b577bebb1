//! The objects that keep a rehearsal from acting on the world. A restore writes them before the cluster first runs.

use rkube_api::object::list;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The ConfigMap that marks a cluster as a rehearsal, which writes no backups.
pub const CONFIG_MAP: (&str, &str) = ("kube-system", "rkube-rehearsal");

/// While a NetworkPolicy of this name exists, nodes drop the connections of all pods to addresses outside the cluster,
/// whatever other policies allow, and the API server rejects the pods that [`bypasses_isolation`] finds. Its spec selects
/// no pod. It is a NetworkPolicy because a node starts no container before it has applied all of them.
pub const ISOLATION: (&str, &str) = ("kube-system", "rkube-rehearsal");

/// The guards that the user has turned off.
#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Permits {
    /// Pods may connect to addresses outside the cluster.
    pub egress: bool,
    /// CronJobs are not suspended.
    pub schedules: bool,
}

/// The command that ends the [`ISOLATION`].
pub fn end_isolation_command() -> String {
    let (namespace, name) = ISOLATION;
    format!("rkubectl delete networkpolicy -n {namespace} {name}")
}

/// Names what a pod uses that connects from its node's network, to which the [`ISOLATION`] does not apply.
pub fn bypasses_isolation(pod: &Value) -> Option<&'static str> {
    if pod["spec"]["hostNetwork"] == true {
        return Some("the host's network");
    }
    let has_nfs = list(&pod["spec"]["volumes"]).iter().any(|volume| volume["nfs"].is_object());
    has_nfs.then_some("an NFS volume")
}
