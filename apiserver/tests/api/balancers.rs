//! Services of type LoadBalancer. The tests simulate the nodes.

use crate::common::{Client, Harness, node};
use serde_json::{Value, json};

const SERVICES: &str = "/api/v1/namespaces/default/services";
const MERGE: &str = "application/merge-patch+json";

fn balancer(name: &str, spec: Value) -> Value {
    let mut service = json!({"metadata": {"name": name},
        "spec": {"type": "LoadBalancer", "ports": [{"port": 80}]}});
    service["spec"].as_object_mut().unwrap().extend(spec.as_object().unwrap().clone());
    service
}

/// Sets a node's address and `Ready` condition.
async fn set_ready(admin: &Client, name: &str, ip: &str, ready: &str) {
    let condition = json!({"type": "Ready", "status": ready, "lastHeartbeatTime": null,
        "lastTransitionTime": "2026-01-02T03:04:05Z"});
    let address = json!({"type": "InternalIP", "address": ip});
    let status = json!({"status": {"conditions": [condition], "addresses": [address]}});
    admin.patch(&format!("/api/v1/nodes/{name}/status"), MERGE, &status).await.expect(200);
}

/// Waits until a Service has these node addresses as its ingress, and a condition with this reason.
async fn until(admin: &Client, name: &str, addresses: &[&str], reason: Option<&str>) {
    let ingress: Vec<Value> =
        addresses.iter().map(|ip| json!({"ip": ip, "ipMode": "Proxy"})).collect();
    let wanted = if ingress.is_empty() { Value::Null } else { json!(ingress) };
    let holds = |services: &[Value]| {
        let service = services.iter().find(|service| service["metadata"]["name"] == name);
        let status = &service.expect("the service")["status"];
        status["loadBalancer"]["ingress"] == wanted
            && status["conditions"][0]["reason"].as_str() == reason
    };
    admin.until(SERVICES, holds).await;
}

#[tokio::test]
async fn ready_nodes_serve_one_load_balancer_per_port() {
    let h = Harness::with_controllers(&["service-lb"]).await;
    let admin = h.admin();
    for (name, ip) in [("n1", "10.0.0.1"), ("n2", "10.0.0.2")] {
        admin.post("/api/v1/nodes", &node(name)).await.expect(201);
        set_ready(&admin, name, ip, "True").await;
    }
    admin.post(SERVICES, &balancer("first", json!({}))).await.expect(201);
    until(&admin, "first", &["10.0.0.1", "10.0.0.2"], Some("Served")).await;
    admin.post(SERVICES, &balancer("second", json!({}))).await.expect(201);
    until(&admin, "second", &[], Some("PortInUse")).await;
    set_ready(&admin, "n2", "10.0.0.2", "Unknown").await;
    until(&admin, "first", &["10.0.0.1"], Some("Served")).await;
    // A Service that is no longer a LoadBalancer releases its port, and its status is cleared.
    let plain = json!({"spec": {"type": "ClusterIP"}});
    admin.patch(&format!("{SERVICES}/first"), MERGE, &plain).await.expect(200);
    until(&admin, "first", &[], None).await;
    until(&admin, "second", &["10.0.0.1"], Some("Served")).await;
    h.stop().await;
}

#[tokio::test]
async fn local_traffic_policy_allocates_a_health_check_node_port() {
    let h = Harness::start().await;
    let admin = h.admin();
    let local = json!({"externalTrafficPolicy": "Local", "allocateLoadBalancerNodePorts": false});
    let created = admin.post(SERVICES, &balancer("web", local.clone())).await.expect(201);
    let port = created["spec"]["healthCheckNodePort"].as_u64().expect("a port");
    assert!((30_000..=32_767).contains(&port), "{created}");
    assert!(created["spec"]["ports"][0]["nodePort"].is_null(), "{created}");
    let mut same = balancer("other", local);
    same["spec"]["healthCheckNodePort"] = port.into();
    let message = admin.post(SERVICES, &same).await.rejected(422, "Invalid");
    assert!(message.contains("spec.healthCheckNodePort"), "{message}");
    let cluster = json!({"spec": {"externalTrafficPolicy": "Cluster"}});
    let path = format!("{SERVICES}/web");
    let changed = admin.patch(&path, MERGE, &cluster).await.expect(200);
    assert!(changed["spec"]["healthCheckNodePort"].is_null(), "{changed}");
}

#[tokio::test]
async fn load_balancer_without_node_port_allocation_keeps_and_validates_its_node_ports() {
    let h = Harness::start().await;
    let admin = h.admin();
    let path = format!("{SERVICES}/web");
    let created = admin.post(SERVICES, &balancer("web", json!({}))).await.expect(201);
    let port = created["spec"]["ports"][0]["nodePort"].as_u64().expect("a node port");
    let off = json!({"spec": {"allocateLoadBalancerNodePorts": false}});
    let changed = admin.patch(&path, MERGE, &off).await.expect(200);
    assert_eq!(changed["spec"]["ports"][0]["nodePort"], port);
    for invalid in [port, 22] {
        let spec = json!({"allocateLoadBalancerNodePorts": false, "ports": [{"port": 80, "nodePort": invalid}]});
        let message = admin.post(SERVICES, &balancer("other", spec)).await.rejected(422, "Invalid");
        assert!(message.contains("spec.ports[0].nodePort"), "{message}");
    }
    let plain =
        admin.patch(&path, MERGE, &json!({"spec": {"type": "ClusterIP"}})).await.expect(200);
    assert!(plain["spec"]["ports"][0]["nodePort"].is_null(), "{plain}");
}

#[tokio::test]
async fn the_lowest_node_ports_are_allocated_last() {
    let h = Harness::with(|config| config.node_ports = (30000, 30019)).await;
    let mut allocated = Vec::new();
    for number in 0..20 {
        let service = balancer(&format!("s{number}"), json!({}));
        let created = h.admin().post(SERVICES, &service).await.expect(201);
        allocated.push(created["spec"]["ports"][0]["nodePort"].as_u64().unwrap());
    }
    allocated[..4].sort_unstable();
    assert_eq!(allocated, Vec::from_iter((30016..30020).chain(30000..30016)));
    h.admin().post(SERVICES, &balancer("full", json!({}))).await.expect(422);
}

#[tokio::test]
async fn the_protocols_of_one_port_share_a_node_port() {
    let h = Harness::start().await;
    let node_ports = async |name: &str, requested: [u64; 3]| -> [u64; 3] {
        let ports = json!([
            {"name": "tcp", "port": 53, "nodePort": requested[0]},
            {"name": "udp", "port": 53, "protocol": "UDP", "nodePort": requested[1]},
            {"name": "metrics", "port": 9153, "nodePort": requested[2]},
        ]);
        let service = balancer(name, json!({"ports": ports}));
        let created = h.admin().post(SERVICES, &service).await.expect(201);
        [0, 1, 2].map(|i| created["spec"]["ports"][i]["nodePort"].as_u64().unwrap())
    };
    let [tcp, udp, metrics] = node_ports("allocated", [0, 0, 0]).await;
    assert!(tcp == udp && tcp != metrics, "{tcp} {udp} {metrics}");
    assert_eq!(node_ports("requested", [0, 30010, 30011]).await, [30010, 30010, 30011]);
    let [tcp, ..] = node_ports("taken", [0, 30020, 30020]).await;
    assert_ne!(tcp, 30020);
}
