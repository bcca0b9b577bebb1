//! Services reached from outside the cluster and from host processes on the nodes.

use crate::Test;
use crate::cluster::Cluster;
use crate::run::{eventually, run};
use jiff::Timestamp;
use nix::sched::{CloneFlags, setns};
use std::fs::File;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::sync::mpsc;
use std::time::Duration;

pub const TESTS: &[Test] = &[
    ("load_balancer_is_served_on_every_node_address", everywhere),
    ("host_process_keeps_its_port", programs),
    ("released_port_passes_to_the_next_service", in_turn),
    ("local_traffic_policy_preserves_the_client_ip", local),
    ("host_ports_are_served_on_the_nodes_loopback", host_ports),
    ("udp_client_follows_endpoint_changes", datagrams),
    ("service_has_no_address_while_an_ingress_holds_its_port", behind_ingress),
    ("address_of_a_dead_node_is_removed", dead_node),
];

/// Creates a web server and a LoadBalancer Service in front of it.
pub fn serve(cluster: &Cluster, ns: &str, name: &str, port: u16, more: &str) {
    cluster.apply(&format!(
        "apiVersion: apps/v1
kind: Deployment
metadata: {{name: {name}, namespace: {ns}}}
spec:
  replicas: 1
  selector: {{matchLabels: {{app: {name}}}}}
  template:
    metadata: {{labels: {{app: {name}}}}}
    spec:
      terminationGracePeriodSeconds: 0
      containers: [{{name: c, image: 'registry.rkube.local/web:1'}}]
---
apiVersion: v1
kind: Service
metadata: {{name: {name}, namespace: {ns}}}
spec: {{type: LoadBalancer, selector: {{app: {name}}}, ports: [{{port: {port}, targetPort: 8080}}]{more}}}
"
    ));
    let deployment = format!("deploy/{name}");
    cluster.rkubectl(&["-n", ns, "rollout", "status", &deployment, "--timeout=60s"]).ok();
}

/// Waits until the Service has `count` addresses, and returns them.
pub fn addresses(cluster: &Cluster, ns: &str, name: &str, count: usize) -> Vec<String> {
    eventually(&format!("{name} has {count} addresses"), 60, || {
        let found = cluster.get(&["-n", ns, "svc", name], "{.status.loadBalancer.ingress[*].ip}");
        let found: Vec<String> = found.split_whitespace().map(str::to_owned).collect();
        (found.len() == count).then_some(found)
    })
}

/// The HTTP response from the address `place`; empty on failure.
pub fn page(place: &str) -> String {
    let fetch = || -> std::io::Result<String> {
        let mut stream = TcpStream::connect(place)?;
        stream.set_read_timeout(Some(Duration::from_secs(5)))?;
        stream.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
        let mut response = String::new();
        stream.read_to_string(&mut response)?;
        Ok(response)
    };
    fetch().unwrap_or_default()
}

pub fn until_page(what: &str, wanted: &str, page: impl Fn() -> String) {
    let mut last = String::new();
    eventually(&format!("{what} responds with {wanted:?}"), 30, || {
        last = page();
        last.contains(wanted).then_some(())
    });
}

/// Runs `what` in a node's network namespace.
pub fn on_node<T: Send>(cluster: &Cluster, node: &str, what: impl FnOnce() -> T + Send) -> T {
    let dir = cluster.data_dir();
    let find = format!("node-init --hostname {node} .*{}", dir.display());
    let found = run("pgrep", &["-f", &find]).ok();
    let process = found.lines().next().expect("the node's first process");
    let network = File::open(format!("/proc/{process}/ns/net")).expect("its network");
    std::thread::scope(|scope| {
        let task = scope.spawn(|| {
            setns(network, CloneFlags::CLONE_NEWNET).expect("entering it");
            what()
        });
        task.join().expect("the program on the node")
    })
}

fn everywhere(cluster: &Cluster) {
    let namespace = cluster.namespace("everywhere");
    let ns = namespace.name.as_str();
    serve(cluster, ns, "web", 8100, "");
    let all = addresses(cluster, ns, "web", 3);
    for ip in &all {
        until_page(ip, "Hello from ", || page(&format!("{ip}:8100")));
    }
    let spec = |field: &str| cluster.get(&["-n", ns, "svc", "web"], &format!("{{.spec.{field}}}"));
    let node_port = spec("ports[0].nodePort");
    let cluster_ip = spec("clusterIP");
    until_page("the node port at localhost", "Hello from ", || {
        page(&format!("127.0.0.1:{node_port}"))
    });
    // On the node itself, even without a default route.
    let route = |verb: &str| {
        let words = ["route", verb, "default", "via", "10.99.0.1"];
        on_node(cluster, "node-1", || run("ip", &words).ok());
    };
    route("del");
    for place in [
        "127.0.0.1:8100".to_owned(),
        "[::1]:8100".to_owned(),
        format!("{}:8100", all[0]),
        format!("{}:8100", all[1]),
        format!("127.0.0.1:{node_port}"),
        format!("{}:{node_port}", all[0]),
        format!("{cluster_ip}:8100"),
    ] {
        until_page(&place, "Hello from ", || on_node(cluster, "node-1", || page(&place)));
    }
    route("add");
}

/// Listens on a port of a node and responds with `own`, until the sender is dropped.
pub fn listen(cluster: &Cluster, node: &str, port: u16) -> mpsc::Sender<()> {
    let listener =
        on_node(cluster, node, || TcpListener::bind(("0.0.0.0", port)).expect("a free port"));
    listener.set_nonblocking(true).expect("a listener");
    let (sender, ended) = mpsc::channel();
    std::thread::spawn(move || {
        while ended.try_recv() != Err(mpsc::TryRecvError::Disconnected) {
            match listener.accept() {
                Ok((mut stream, _)) => {
                    let _ = stream.write_all(b"own");
                    let _ = stream.shutdown(std::net::Shutdown::Write);
                    // Unread data would reset the connection.
                    let _ = stream.read_to_end(&mut Vec::new());
                }
                Err(_) => std::thread::sleep(Duration::from_millis(5)),
            }
        }
    });
    sender
}

fn programs(cluster: &Cluster) {
    let namespace = cluster.namespace("programs");
    let ns = namespace.name.as_str();
    serve(cluster, ns, "web", 8101, "");
    let all = addresses(cluster, ns, "web", 3);
    let first = format!("{}:8101", all[0]);
    let second = format!("{}:8101", all[1]);
    until_page(&first, "Hello from ", || page(&first));
    // The host process gets the port although it binds it later.
    let program = listen(cluster, "node-1", 8101);
    until_page(&first, "own", || page(&first));
    assert_eq!(on_node(cluster, "node-1", || page("127.0.0.1:8101")), "own");
    assert_eq!(on_node(cluster, "node-1", || page(&first)), "own");
    // The second connection meets the first one's socket in TIME_WAIT.
    let twice = |place: &str| {
        let fetch = || {
            run("curl", &["-sS", "--http0.9", "--noproxy", "*", "--local-port", "24101", place])
                .ok()
        };
        [fetch(), fetch()]
    };
    assert_eq!(twice(&first), ["own", "own"]);
    assert_eq!(on_node(cluster, "node-1", || twice("127.0.0.1:8101")), ["own", "own"]);
    assert!(page(&second).contains("Hello from "));
    eventually("`why` names the port", 30, || {
        let report = cluster.rkubectl(&["-n", ns, "why", "svc/web"]).ok();
        report.contains("port 8101/TCP of node-1 is in use by a process").then_some(())
    });
    assert_eq!(addresses(cluster, ns, "web", 2), all[1..]);
    drop(program);
    assert_eq!(addresses(cluster, ns, "web", 3), all);
    until_page(&first, "Hello from ", || page(&first));
    // The kubelet's port is reserved: no Service gets it, even while the kubelet is down.
    let greedy = "apiVersion: v1\nkind: Service\nmetadata: {name: greedy, namespace: programs}\n\
        spec: {type: LoadBalancer, selector: {app: web}, ports: [{port: 10250, targetPort: 8080}]}\n";
    cluster.apply(greedy);
    eventually("`why` reports the reserved port", 30, || {
        let report = cluster.rkubectl(&["-n", ns, "why", "svc/greedy"]).ok();
        report.contains("port 10250/TCP on the nodes is reserved for the kubelet").then_some(())
    });
}

fn in_turn(cluster: &Cluster) {
    let namespace = cluster.namespace("in-turn");
    let ns = namespace.name.as_str();
    serve(cluster, ns, "first", 8102, "");
    let place = format!("{}:8102", addresses(cluster, ns, "first", 3)[0]);
    serve(cluster, ns, "second", 8102, "");
    eventually("the second one waits", 30, || {
        let report = cluster.rkubectl(&["-n", ns, "why", "svc/second"]).ok();
        report
            .contains("port 8102/TCP on the nodes is in use by Service in-turn/first")
            .then_some(())
    });
    until_page("the first one", "from first-", || page(&place));
    cluster.rkubectl(&["-n", ns, "delete", "svc", "first"]).ok();
    until_page("the second one", "from second-", || page(&place));
}

fn local(cluster: &Cluster) {
    let namespace = cluster.namespace("local");
    let ns = namespace.name.as_str();
    let more = ", externalTrafficPolicy: Local, allocateLoadBalancerNodePorts: false";
    serve(cluster, ns, "web", 8103, more);
    let ip = &addresses(cluster, ns, "web", 1)[0];
    let node = cluster.get(&["-n", ns, "pods"], "{.items[0].spec.nodeName}");
    let host =
        cluster.get(&["node", &node], "{.status.addresses[?(@.type=='InternalIP')].address}");
    assert_eq!(*ip, host, "the only address is that of the pod's node");
    until_page(ip, "Hello from ", || page(&format!("{ip}:8103")));
    let own = TcpStream::connect(format!("{ip}:8103")).unwrap().local_addr().unwrap().ip();
    let logs = cluster.rkubectl(&["-n", ns, "logs", "deploy/web"]).ok();
    assert!(logs.contains(&own.to_string()), "{own} is not in {logs}");
    let port = cluster.get(&["-n", ns, "svc", "web"], "{.spec.healthCheckNodePort}");
    for n in 1..=3 {
        let name = format!("node-{n}");
        let ip =
            cluster.get(&["node", &name], "{.status.addresses[?(@.type=='InternalIP')].address}");
        let status = if name == node { "200 OK" } else { "503 Service Unavailable" };
        until_page(&name, status, || page(&format!("{ip}:{port}")));
    }
    // Only clients in the source ranges may connect.
    let patch = r#"{"spec": {"loadBalancerSourceRanges": ["192.0.2.0/24"]}}"#;
    cluster.rkubectl(&["-n", ns, "patch", "svc", "web", "-p", patch]).ok();
    let url = format!("http://{ip}:8103/");
    eventually("other clients are blocked", 30, || {
        (run("curl", &["-s", "--max-time", "1", &url]).code == 28).then_some(())
    });
}

fn host_ports(cluster: &Cluster) {
    let namespace = cluster.namespace("host-ports");
    let ns = namespace.name.as_str();
    cluster.apply(&format!(
        "apiVersion: v1\nkind: Pod\nmetadata: {{name: web, namespace: {ns}}}\nspec:\n  nodeName: node-2\n  \
         terminationGracePeriodSeconds: 0\n  containers: [{{name: c, image: 'registry.rkube.local/web:1', \
         ports: [{{containerPort: 8080, hostPort: 8105}}]}}]\n"
    ));
    cluster.rkubectl(&["-n", ns, "wait", "--for=condition=Ready", "pod/web", "--timeout=60s"]).ok();
    let ip = cluster.get(&["-n", ns, "pod", "web"], "{.status.hostIP}");
    for place in ["127.0.0.1:8105".to_owned(), "[::1]:8105".into(), format!("{ip}:8105")] {
        until_page(&place, "Hello from ", || on_node(cluster, "node-2", || page(&place)));
    }
    until_page("localhost of this machine", "Hello from ", || page("127.0.0.1:8105"));
    // Regardless of the client's source address.
    let curl_args = ["-s", "--max-time", "5", "--interface", &ip, "http://127.0.0.1:8105/"];
    assert!(on_node(cluster, "node-2", || run("curl", &curl_args).ok()).starts_with("Hello from "));
    // The port is not on other nodes' loopback, and it closes when the pod is deleted.
    assert_eq!(on_node(cluster, "node-1", || page("127.0.0.1:8105")), "");
    cluster.rkubectl(&["-n", ns, "delete", "pod", "web"]).ok();
    eventually("the port is closed", 10, || {
        let is_closed = || TcpStream::connect("127.0.0.1:8105").is_err();
        on_node(cluster, "node-2", is_closed).then_some(())
    });
}

/// Replies to every datagram with `words` until the process exits. Returns the port.
pub fn serve_udp(words: &'static str) -> u16 {
    let socket = UdpSocket::bind("0.0.0.0:0").expect("a port");
    let port = socket.local_addr().expect("its port").port();
    std::thread::spawn(move || {
        while let Ok((_, client)) = socket.recv_from(&mut [0; 64]) {
            let _ = socket.send_to(words.as_bytes(), client);
        }
    });
    port
}

fn datagrams(cluster: &Cluster) {
    let namespace = cluster.namespace("datagrams");
    let ns = namespace.name.as_str();
    // The endpoints are in this process, outside the cluster.
    let lead = |port: u16| {
        cluster.apply(&format!(
            "apiVersion: discovery.k8s.io/v1\nkind: EndpointSlice\naddressType: IPv4\n\
             metadata: {{name: own, namespace: {ns}, labels: {{kubernetes.io/service-name: words}}}}\n\
             endpoints: [{{addresses: [10.99.0.1]}}]\nports: [{{port: {port}, protocol: UDP}}]\n"
        ))
    };
    cluster.apply(&format!(
        "apiVersion: v1\nkind: Service\nmetadata: {{name: words, namespace: {ns}}}\n\
         spec: {{type: NodePort, ports: [{{port: 8106, protocol: UDP}}]}}\n"
    ));
    let spec =
        |field: &str| cluster.get(&["-n", ns, "svc", "words"], &format!("{{.spec.{field}}}"));
    let node_port = spec("ports[0].nodePort");
    let cluster_ip = spec("clusterIP");
    let node =
        cluster.get(&["node", "node-1"], "{.status.addresses[?(@.type=='InternalIP')].address}");
    // Clients that keep their source ports and send before any endpoint exists.
    let bound = || UdpSocket::bind("0.0.0.0:0").expect("a port");
    let clients = [
        (bound(), format!("{node}:{node_port}")),
        (bound(), format!("127.0.0.1:{node_port}")),
        (on_node(cluster, "node-1", bound), format!("{cluster_ip}:8106")),
        (on_node(cluster, "node-1", bound), format!("127.0.0.1:{node_port}")),
    ];
    let exchange = |(client, place): &(UdpSocket, String)| {
        let mut words = [0; 64];
        client.set_read_timeout(Some(Duration::from_millis(100))).expect("a time limit");
        let length = client.send_to(b"?", place).and_then(|_| client.recv(&mut words));
        String::from_utf8_lossy(&words[..length.unwrap_or(0)]).into_owned()
    };
    clients.iter().for_each(|client| assert_eq!(exchange(client), ""));
    for words in ["one", "two"] {
        lead(serve_udp(words));
        for client in &clients {
            until_page(&client.1, words, || exchange(client));
        }
    }
}

fn behind_ingress(cluster: &Cluster) {
    let namespace = cluster.namespace("behind-ingress");
    let ns = namespace.name.as_str();
    cluster.rkubectl(&["-n", ns, "create", "ingress", "site", "--rule", "/*=web:80"]).ok();
    serve(cluster, ns, "web", 80, "");
    eventually("the Service names the Ingress", 30, || {
        let report = cluster.rkubectl(&["-n", ns, "why", "svc/web"]).stdout;
        report.contains(&format!("including the older {ns}/site")).then_some(())
    });
    addresses(cluster, ns, "web", 0);

    // An Ingress that names its host shares the port.
    let host = r#"[{"op": "add", "path": "/spec/rules/0/host", "value": "a.test"}]"#;
    cluster.rkubectl(&["-n", ns, "patch", "ingress", "site", "--type=json", "-p", host]).ok();
    let ip = &addresses(cluster, ns, "web", 3)[0];
    until_page("the load balancer", "Hello from ", || page(&format!("{ip}:80")));
    // An Ingress of the same second would count as older than the Service.
    let created = cluster.get(&["-n", ns, "svc/web"], "{.metadata.creationTimestamp}");
    let created: Timestamp = created.parse().expect("a time");
    eventually("the next second", 5, || {
        (Timestamp::now().as_second() > created.as_second()).then_some(())
    });
    cluster.rkubectl(&["-n", ns, "create", "ingress", "all", "--rule", "/*=web:80"]).ok();
    eventually("the rule without a host is reported", 30, || {
        let report = cluster.rkubectl(&["-n", ns, "why", "ingress/all"]).stdout;
        report.contains("its rules without a host get no requests").then_some(())
    });
    cluster.rkubectl(&["-n", ns, "delete", "ingress", "site", "all"]).ok();
    until_page("the load balancer alone", "Hello from ", || page(&format!("{ip}:80")));
}

fn dead_node(cluster: &Cluster) {
    let namespace = cluster.namespace("dead-node");
    let ns = namespace.name.as_str();
    serve(cluster, ns, "web", 8104, "");
    let before = addresses(cluster, ns, "web", 3);
    cluster.node("kill", "node-3");
    let after = addresses(cluster, ns, "web", 2);
    assert!(after.iter().all(|ip| before.contains(ip)), "{after:?}");
    until_page("a node that lives", "Hello from ", || page(&format!("{}:8104", after[0])));
    cluster.node("start", "node-3");
    addresses(cluster, ns, "web", 3);
}
