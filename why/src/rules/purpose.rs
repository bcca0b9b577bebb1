//! What a cluster is for. One that is not meant to last lacks some protections on purpose.

use crate::cluster::{Cluster, Read};
use rkube_api::extensions::docker::LOCALHOST_PORTS;
use rkube_api::kinds;
use rkube_wire::rehearsal;
use serde_json::Value;

fn read_marker<'a>(cluster: &Cluster<'a>, (namespace, name): (&str, &str)) -> Read<&'a Value> {
    cluster.quietly(|| cluster.get(kinds::CONFIG_MAP, namespace, name))
}

/// Whether the cluster is known to be a rehearsal, so that a finding must not advise to take what the original uses.
/// Most users of a real cluster may not read the marker, and must still get those findings.
pub fn is_known_rehearsal(cluster: &Cluster<'_>) -> bool {
    read_marker(cluster, rehearsal::CONFIG_MAP).found().is_some()
}

/// Whether the cluster should survive the loss of a machine, unlike one of `rkube up` or a rehearsal. A plan and the
/// history lack the controller that schedules backups, or its changes.
pub fn needs_protection(cluster: &Cluster<'_>) -> bool {
    cluster.is_live()
        && read_marker(cluster, LOCALHOST_PORTS).is_absent()
        && !is_known_rehearsal(cluster)
}
