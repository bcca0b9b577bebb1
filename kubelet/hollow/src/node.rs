//! Builds the Node and Lease objects of a simulated node.

use crate::fleet::node_address;
use jiff::Timestamp;
use serde_json::{Value, json};

/// The Lease's `leaseDurationSeconds`.
const LEASE_DURATION_SECONDS: u32 = 40;

/// The Ready node `index`, which serves volume requests on `port`.
pub fn node(name: &str, index: usize, port: u16, now: Timestamp) -> Value {
    json!({
        "apiVersion": "v1",
        "kind": "Node",
        "metadata": {
            "name": name,
            "labels": {
                "kubernetes.io/hostname": name,
                "kubernetes.io/arch": "amd64",
                "kubernetes.io/os": "linux",
                "rkube.io/hollow": "true",
            },
        },
        "status": status(name, index, port, now),
    })
}

/// The node's status.
pub fn status(name: &str, index: usize, port: u16, now: Timestamp) -> Value {
    let resources =
        json!({"cpu": "8", "memory": "32Gi", "ephemeral-storage": "100Gi", "pods": "110"});
    json!({
        "capacity": resources,
        "allocatable": resources,
        "addresses": [
            {"type": "InternalIP", "address": node_address(index).to_string()},
            {"type": "Hostname", "address": name},
        ],
        "conditions": conditions(now),
        "daemonEndpoints": {"kubeletEndpoint": {"Port": port}},
        "nodeInfo": {
            "machineID": name,
            "systemUUID": name,
            "bootID": name,
            "kernelVersion": "0.0.0",
            "osImage": "none",
            "containerRuntimeVersion": "hollow://0.1.0",
            "kubeletVersion": rkube_process::version::of_kubernetes(rkube_api::version::API),
            "kubeProxyVersion": "",
            "operatingSystem": "linux",
            "architecture": "amd64",
        },
    })
}

fn conditions(now: Timestamp) -> Value {
    let now = seconds(now);
    let condition = |kind: &str, status: &str, reason: &str, message: &str| {
        json!({
            "type": kind, "status": status, "reason": reason, "message": message,
            "lastHeartbeatTime": now, "lastTransitionTime": now,
        })
    };
    json!([
        condition("MemoryPressure", "False", "KubeletHasSufficientMemory", "memory is simulated"),
        condition("DiskPressure", "False", "KubeletHasNoDiskPressure", "the disk is simulated"),
        condition("PIDPressure", "False", "KubeletHasSufficientPID", "processes are simulated"),
        condition("Ready", "True", "KubeletReady", "the node is simulated"),
    ])
}

/// The node's Lease, which is garbage-collected with the Node.
pub fn lease(name: &str, uid: &str, now: Timestamp) -> Value {
    json!({
        "apiVersion": "coordination.k8s.io/v1",
        "kind": "Lease",
        "metadata": {
            "name": name,
            "namespace": "kube-node-lease",
            "ownerReferences": [{"apiVersion": "v1", "kind": "Node", "name": name, "uid": uid}],
        },
        "spec": {
            "holderIdentity": name,
            "leaseDurationSeconds": LEASE_DURATION_SECONDS,
            "renewTime": microseconds(now),
        },
    })
}

/// The patch that renews a Lease.
pub fn renewal(now: Timestamp) -> Value {
    json!({"spec": {"renewTime": microseconds(now)}})
}

/// Formats a time as `metav1.Time`.
pub fn seconds(time: Timestamp) -> String {
    time.strftime("%Y-%m-%dT%H:%M:%SZ").to_string()
}

/// Formats a time as `metav1.MicroTime`, which Leases use.
fn microseconds(time: Timestamp) -> String {
    time.strftime("%Y-%m-%dT%H:%M:%S.%6fZ").to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_use_the_kubernetes_formats() {
        let time: Timestamp = "2026-11-21T10:00:00.5Z".parse().unwrap();
        assert_eq!(seconds(time), "2026-11-21T10:00:00Z");
        assert_eq!(microseconds(time), "2026-11-21T10:00:00.500000Z");
    }

    #[test]
    fn new_node_is_ready() {
        let node = node("hollow-3", 3, 10250, Timestamp::UNIX_EPOCH);
        let conditions = node["status"]["conditions"].as_array().unwrap();
        assert!(conditions.iter().any(|c| c["type"] == "Ready" && c["status"] == "True"));
        assert_eq!(node["status"]["addresses"][0]["address"], "127.1.0.4");
    }
}
