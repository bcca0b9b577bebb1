//! The annotations that give a pod the behavior of a Docker container, on plain pods and Services.

use crate::Test;
use crate::cluster::Cluster;
use crate::network::balancers::{on_node, page, until_page};
use crate::network::dns::{self, COREDNS_CUSTOM_CONFIG, ConfigMapGuard};
use crate::network::pod_network::restart_agent;
use crate::run::{eventually, run};
use crate::storage::claims::InNamespace;
use crate::support::prober::Net;
use rkube_api::extensions::docker::{CONTAINER_OPTIONS, HOST_GATEWAY, NETWORK_ALIASES, NETWORKS};
use rkube_cri::Runtime;
use serde_json::{Value, json};
use std::net::{TcpListener, UdpSocket};
use std::time::Duration;

pub const TESTS: &[Test] = &[
    ("aliases_resolve_on_shared_networks", aliases),
    ("dns_survives_restarts_and_ends_with_the_pod", restarts),
    ("published_ports_respond_at_localhost", published_ports),
    ("user_groups_and_devices_apply", container_options),
    ("annotations_cannot_bypass_admission", admission),
];

/// Serves DNS on port 53 of all addresses of a pod, until it is idle for a while. Every name is 192.0.2.7.
fn serve_dns_in(place: &InNamespace, pod: &str) {
    let socket = Net::of(place.cluster, place.ns, pod).bind_udp(53);
    socket.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    std::thread::spawn(move || dns::serve(&socket));
}

/// A pod with the label `app=NAME` whose container `c` runs a script.
fn pod(name: &str, node: &str, script: &str, annotations: &[(&str, Value)]) -> Value {
    let annotations: Value = annotations.iter().map(|(k, v)| (*k, v.to_string())).collect();
    json!({"apiVersion": "v1", "kind": "Pod",
        "metadata": {"name": name, "labels": {"app": name}, "annotations": annotations},
        "spec": {"nodeName": node, "terminationGracePeriodSeconds": 0, "containers": [
            {"name": "c", "image": "registry.rkube.local/web:1", "command": ["sh", "-c", script]}]}})
}

fn headless(name: &str, aliases: Value) -> Value {
    json!({"apiVersion": "v1", "kind": "Service",
        "metadata": {"name": name, "annotations": {NETWORK_ALIASES: aliases.to_string()}},
        "spec": {"clusterIP": "None", "selector": {"app": name}}})
}

fn policy(name: &str, mut spec: Value) -> Value {
    spec["podSelector"] = json!({"matchLabels": {"app": name}});
    json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy",
        "metadata": {"name": name}, "spec": spec})
}

/// The address that the pod's C library finds for a name within three seconds, or an error message.
fn resolve(place: &InNamespace, pod: &str, name: &str) -> String {
    let output = place.sh(pod, &format!("timeout 3 ping -c1 -W1 {name} | head -1"));
    output.split(['(', ')']).nth(1).unwrap_or(output.trim()).to_owned()
}

fn aliases(cluster: &Cluster) {
    let namespace = cluster.namespace("docker-aliases");
    let place = InNamespace { cluster, ns: &namespace.name };
    let outside = "--from-literal=a.override=hosts {\n 192.0.2.9 outside.test\n }";
    let _settings = ConfigMapGuard(cluster, COREDNS_CUSTOM_CONFIG);
    cluster.rkubectl(&[&["create"], &COREDNS_CUSTOM_CONFIG[..], &[outside]].concat()).ok();
    let on = |network: &str| (NETWORKS, json!({network: "Namespace"}));
    let gateway = (HOST_GATEWAY, json!(["host.docker.internal"]));
    let web = pod("web", "node-1", "nslookup -type=a web; exec web", &[on("back"), gateway]);
    let mut db = pod("db", "node-2", "exec web", &[on("back")]);
    db["spec"]["containers"][0]["readinessProbe"] = json!({"tcpSocket": {"port": 1}});
    let mut other = pod("other", "node-1", "exec web", &[on("front")]);
    other["spec"]["dnsConfig"] = json!({"nameservers": ["127.0.0.1"]});
    let mut host = pod("host", "node-1", "exec sleep 999", &[on("back")]);
    host["spec"]["hostNetwork"] = true.into();
    place.apply(&[
        headless("web", json!({"back": ["web"]})),
        headless("db", json!({"back": ["My_DB", "db.v2"]})),
        headless("other", json!({"front": ["other"]})),
        policy("internal", json!({"policyTypes": ["Egress"]})),
        pod("internal", "node-1", "exec web", &[on("back")]),
        web,
        db,
        other,
        host,
    ]);
    place.k(&["wait", "pod/db", "--for=jsonpath={.status.phase}=Running", "--timeout=60s"]);
    ["web", "other", "internal", "host"].iter().for_each(|pod| place.runs(pod));
    let ip = |pod: &str| place.get(&format!("pod/{pod}"), "{.status.podIP}");
    let db = ip("db");

    for name in ["my_db", "DB.v2", "My_DB.back"] {
        assert_eq!(resolve(&place, "web", name), db, "{name}");
    }
    let first_lookup = place.k(&["logs", "web"]);
    assert!(first_lookup.contains(&format!("Address: {}\n", ip("web"))), "{first_lookup}");
    assert_eq!(resolve(&place, "web", "other"), "ping: bad address 'other'");
    assert_eq!(resolve(&place, "web", "kubernetes.default.svc.cluster.local"), "10.43.0.1");
    assert_eq!(resolve(&place, "web", "host.docker.internal"), "10.99.0.1");
    let reverse = place.sh("web", &format!("nslookup {db}"));
    assert!(reverse.contains("name = My_DB.back"), "{reverse}");
    // Over TCP, the response ends with the address.
    let query = r"\0\27\0\7\1\0\0\1\0\0\0\0\0\0\5my_db\0\0\1\0\1";
    let script = format!("printf '{query}' | nc 127.0.0.11 53 | tail -c4 | od -An -tu1");
    assert_eq!(Vec::from_iter(place.sh("web", &script).split_whitespace()).join("."), db);

    // An egress policy blocks outside names, but no aliases.
    eventually("an outside name resolves", 20, || {
        (resolve(&place, "web", "outside.test") == "192.0.2.9").then_some(())
    });
    let lookups = "nslookup -type=a my_db; timeout 1 nslookup -type=a outside.test";
    let isolated = place.sh("internal", lookups);
    assert!(isolated.contains(&db) && !isolated.contains("192.0.2.9"), "{isolated}");

    // The pod's own server on port 53 receives the outside names.
    serve_dns_in(&place, "other");
    let own = place.sh("other", "nslookup -type=a own.test; nslookup -type=a other");
    assert!(own.contains("192.0.2.7") && own.contains(&ip("other")), "{own}");
}

fn restarts(cluster: &Cluster) {
    let namespace = cluster.namespace("docker-restarts");
    let place = InNamespace { cluster, ns: &namespace.name };
    let web = pod("web", "node-3", "exec web", &[(NETWORKS, json!({"n": "Namespace"}))]);
    place.apply(&[headless("web", json!({"n": ["www"]})), web]);
    let ip = || place.get("pod/web", "{.status.podIP}");
    // Returns the inode of the server's UDP socket.
    let until_served = |what: &str| {
        eventually(what, 60, || {
            let output = place.sh("web", "timeout 1 nslookup -type=a www");
            output.contains(&format!("Address: {}\n", ip())).then_some(())
        });
        place.sh("web", "awk '$2 ~ /^0B00007F/ {printf $10}' /proc/net/udp")
    };
    let is_open = |inode: &str| {
        let descriptors = run("sh", &["-c", "ls -l /proc/[0-9]*/fd"]).stdout;
        descriptors.contains(&format!("socket:[{inode}]"))
    };
    place.runs("web");
    until_served("the name resolves");
    restart_agent(cluster, "node-3");
    let first = until_served("the new agent resolves the name");
    let first_ip = ip();
    assert!(is_open(&first));

    let socket = cluster.data_dir().join("nodes/node-3/agent/containerd/containerd.sock");
    tokio::runtime::Runtime::new().expect("a runtime").block_on(async {
        let runtime = rkube_cri::Containerd::new(&socket.to_string_lossy());
        let sandboxes = runtime.list_sandboxes().await.unwrap();
        let own = sandboxes.iter().find(|sandbox| sandbox.namespace == place.ns).unwrap();
        runtime.stop_sandbox(&own.id).await.unwrap();
    });
    eventually("the sandbox is recreated", 60, || (ip() != first_ip).then_some(()));
    let second = until_served("the name resolves in the new sandbox");
    assert!(is_open(&second) && !is_open(&first));
    place.k(&["delete", "pod", "web"]);
    eventually("the socket is closed", 20, || (!is_open(&second)).then_some(()));
}

fn published_ports(cluster: &Cluster) {
    let namespace = cluster.namespace("docker-ports");
    let place = InNamespace { cluster, ns: &namespace.name };
    let _taken = TcpListener::bind("127.0.0.1:8120").expect("a free port");
    let mut private = pod("private", "node-2", "exec web", &[]);
    private["spec"]["containers"][0]["ports"] = json!([
        {"hostIP": "127.0.0.1", "hostPort": 8121, "containerPort": 8080},
        {"hostIP": "127.0.0.1", "hostPort": 8121, "containerPort": 53, "protocol": "UDP"}]);
    private["spec"]["securityContext"] = json!({"sysctls": [
        {"name": "net.ipv4.ip_unprivileged_port_start", "value": "0"},
        {"name": "net.ipv4.ping_group_range", "value": "0 2147483647"},
        {"name": "net.core.somaxconn", "value": "1234"}]});
    let admitted = json!([{"ports": [{"port": 8080}, {"port": 53, "protocol": "UDP"}]}]);
    place.apply(&[
        policy("public", json!({"ingress": admitted})),
        policy("private", json!({"policyTypes": ["Ingress"]})),
        json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "public"},
            "spec": {"type": "LoadBalancer", "selector": {"app": "public"}, "ports": [
                {"name": "tcp", "port": 8120, "targetPort": 8080},
                {"name": "udp", "port": 8120, "targetPort": 53, "protocol": "UDP"}]}}),
        pod("public", "node-3", "exec web", &[]),
        private,
    ]);
    let local = |port: u16, protocol: &str| {
        let map = ["-n", "kube-public", "cm/localhost-ports"];
        let path = format!("{{.data.{port}\\.{protocol}}}");
        let listed = || Some(cluster.get(&map, &path)).filter(|port| !port.is_empty());
        format!("127.0.0.1:{}", eventually("the port is listed", 60, listed))
    };
    assert_ne!(local(8120, "TCP"), "127.0.0.1:8120");
    assert_eq!(local(8121, "TCP"), "127.0.0.1:8121");
    for (name, port) in [("public", 8120), ("private", 8121)] {
        let tcp = local(port, "TCP");
        let udp = local(port, "UDP");
        until_page(&tcp, &format!("Hello from {name}"), || page(&tcp));
        serve_dns_in(&place, name);
        let client = UdpSocket::bind("127.0.0.1:0").unwrap();
        let mut response = [0; 512];
        client.set_read_timeout(Some(Duration::from_millis(500))).unwrap();
        let length = eventually("a response over UDP", 30, || {
            client
                .send_to(b"\0\x07\x01\0\0\x01\0\0\0\0\0\0\x03own\x04test\0\0\x01\0\x01", &udp)
                .ok()?;
            client.recv(&mut response).ok()
        });
        assert!(response[..length].ends_with(&[192, 0, 2, 7]));
    }
    // The loopback port is on no other address of the node or of this machine.
    for address in ["10.99.0.12:8121", "10.99.0.1:8121"] {
        assert_eq!(
            (page(address), on_node(cluster, "node-2", || page(address))),
            Default::default()
        );
    }
    let sysctls = "cd /proc/sys/net; cat ipv4/ip_unprivileged_port_start ipv4/ping_group_range core/somaxconn";
    assert_eq!(place.sh("private", sysctls), "0\n0\t2147483647\n1234\n");
}

fn container_options(cluster: &Cluster) {
    let namespace = cluster.namespace("docker-options");
    let place = InNamespace { cluster, ns: &namespace.name };
    let mut root = with_device("root", json!({"user": "root:postgres"}));
    root["spec"]["securityContext"] = json!({"runAsNonRoot": true});
    let mut named = with_device("named", json!({"user": "postgres", "groups": ["nogroup", "7"]}));
    named["spec"]["securityContext"] = json!({"runAsNonRoot": true});
    place.apply(&[named, root, with_device("unknown", json!({"user": "missing"}))]);
    place.runs("named");
    let id = "uid=999(postgres) gid=999(postgres) groups=7,999(postgres),65534(nogroup)\n";
    let seen = place.sh("named", "id; echo $HOME; head -c3 /dev/renamed | wc -c");
    assert_eq!(seen, format!("{id}/data\n3\n"));
    assert_eq!(place.k(&["logs", "named"]), id);
    for (pod, reason) in [("root", "breaks non-root policy"), ("unknown", "no user \"missing\"")] {
        eventually(reason, 30, || {
            let path = "{.status.containerStatuses[0].state.waiting.message}";
            place.get(&format!("pod/{pod}"), path).contains(reason).then_some(())
        });
    }
}

fn admission(cluster: &Cluster) {
    let namespace = cluster.namespace("docker-admission");
    let place = InNamespace { cluster, ns: &namespace.name };
    let rejection = |object: &Value| {
        let args = ["-n", place.ns, "create", "-f", "-"];
        cluster.kubectl_with(env!("CARGO_BIN_EXE_rkubectl"), &args, &object.to_string()).fails()
    };
    let mut unbound = pod("unbound", "", "exec web", &[]);
    unbound["spec"]["schedulerName"] = "none".into();
    place.apply(&[unbound]);
    let options = json!({"c": {"user": "root"}}).to_string();
    let annotate =
        ["-n", place.ns, "annotate", "pod/unbound", &format!("{CONTAINER_OPTIONS}={options}")];
    let binding = json!({"apiVersion": "v1", "kind": "Binding", "target": {"name": "node-1"},
        "metadata": {"name": "unbound", "annotations": {CONTAINER_OPTIONS: options}}});
    for error in [cluster.rkubectl(&annotate).fails(), rejection(&binding)] {
        assert!(error.contains("may not be added, changed or removed"), "{error}");
    }
    place.k(&["label", "namespace", place.ns, "pod-security.kubernetes.io/enforce=baseline"]);
    let error = rejection(&with_device("device", json!({})));
    assert!(error.contains("host devices (container \"c\" must not set devices"), "{error}");
}

/// A pod with these container options, and with the node's `/dev/zero` at `/dev/renamed`.
fn with_device(name: &str, mut options: Value) -> Value {
    options["devices"] =
        json!([{"hostPath": "/dev/zero", "containerPath": "/dev/renamed", "permissions": "r"}]);
    let mut pod =
        pod(name, "node-1", "id; exec sleep 999", &[(CONTAINER_OPTIONS, json!({"c": options}))]);
    pod["spec"]["volumes"] = json!([{"name": "zero", "hostPath": {"path": "/dev/zero"}}]);
    pod
}
