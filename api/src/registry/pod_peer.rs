//! PodPeer: a read-only view of pods with only the fields needed for networking. Every node may read it to enforce
//! NetworkPolicies, without seeing the environment, commands or volumes of other nodes' pods.

use super::access::{flag, items, text};
use super::builder::define_own;
use super::rules::Rules;
use super::{Conversion, Kind};
use serde_json::{Map, Value, json};
use std::net::IpAddr;

pub(super) fn entries() -> Vec<Kind> {
    let kind = define_own("rkube.dev", "v1", "PodPeer", "pods")
        .without_verbs(&["create", "delete", "deletecollection", "patch", "update"])
        .columns(&[("Name", "string", 0), ("Status", "string", 0), ("IP", "string", 0)])
        .stored_as(Conversion {
            group: String::new(),
            version: "v1".into(),
            // The kind is read-only.
            to_stored: |object| object,
            from_stored: |pod| of_pod(&pod),
        })
        .rules(Rules {
            cells: |object, _| {
                let first = items(&object["status"], "podIPs").next().map(|(_, ip)| ip.clone());
                vec![text(&object["status"], "phase").into(), first.unwrap_or_default()]
            },
            ..Rules::default()
        });
    // No singular name, so that `pod` resolves to the core kind.
    vec![Kind { namespaced: true, singular: String::new(), ..kind }]
}

fn of_pod(pod: &Value) -> Value {
    let kept = ["creationTimestamp", "labels", "name", "namespace", "resourceVersion", "uid"];
    let metadata: Map<String, Value> = kept
        .into_iter()
        .filter_map(|key| Some((key.to_owned(), pod["metadata"].get(key)?.clone())))
        .collect();
    let spec = &pod["spec"];
    let status = &pod["status"];
    // Sidecars can have named ports too.
    let containers = items(spec, "containers").chain(items(spec, "initContainers"));
    let ports = containers.flat_map(|(_, container)| items(container, "ports"));
    let named = ports.filter(|(_, port)| !text(port, "name").is_empty());
    let named: Vec<Value> = named
        .map(|(_, port)| {
            json!({"name": port["name"], "port": port["containerPort"], "protocol": port["protocol"]})
        })
        .collect();
    // The status of a pod may hold any text here, and nodes decode these as IP addresses.
    let ips = items(status, "podIPs").map(|(_, ip)| text(ip, "ip"));
    let ips: Vec<&str> = ips.filter(|ip| ip.parse::<IpAddr>().is_ok()).collect();
    json!({
        "apiVersion": "rkube.dev/v1",
        "kind": "PodPeer",
        "metadata": metadata,
        "spec": {"hostNetwork": flag(spec, "hostNetwork"), "ports": named},
        "status": {"phase": status["phase"], "podIPs": ips},
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_pod_fields_are_not_exposed() {
        let pod = json!({
            "apiVersion": "v1", "kind": "Pod",
            "metadata": {"name": "p", "namespace": "n", "labels": {"a": "b"}, "resourceVersion": "7",
                "annotations": {"secret": "s"}, "managedFields": []},
            "spec": {"nodeName": "n1", "containers": [{"name": "c", "env": [{"name": "K", "value": "s"}],
                "ports": [{"name": "http", "containerPort": 80, "protocol": "TCP"}, {"containerPort": 81}]}]},
            "status": {"phase": "Running", "podIP": "10.42.0.5", "podIPs": [{"ip": "10.42.0.5"}]},
        });
        let expected = json!({
            "apiVersion": "rkube.dev/v1", "kind": "PodPeer",
            "metadata": {"name": "p", "namespace": "n", "labels": {"a": "b"}, "resourceVersion": "7"},
            "spec": {"hostNetwork": false, "ports": [{"name": "http", "port": 80, "protocol": "TCP"}]},
            "status": {"phase": "Running", "podIPs": ["10.42.0.5"]},
        });
        assert_eq!(of_pod(&pod), expected);
    }

    #[test]
    fn pod_ips_that_are_not_ip_addresses_are_omitted() {
        let ips = json!([{}, {"ip": "pending"}, {"ip": "10.42.0.5/24"}, {"ip": "fd00::5"}]);
        let peer = of_pod(&json!({"status": {"podIPs": ips}}));
        assert_eq!(peer["status"]["podIPs"], json!(["fd00::5"]));
    }
}
