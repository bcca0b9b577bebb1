//! Dual-stack and IPv6-only clusters, with each pod network backend.

use crate::StandaloneTest;
use crate::cluster::{Cluster, demo_images};
use crate::network::balancers::{addresses, on_node, page, until_page};
use crate::network::ingress;
use crate::network::pod_network::{exec, pod, ready};
use crate::network::pool::{Pool, holder};
use crate::run::{eventually, run};
use nix::sched::{CloneFlags, unshare};
use rkube_api::ingress::EXCLUDED;
use rkube_api::uri::authority;
use serde_json::json;

pub const TESTS: &[StandaloneTest] = &[
    ("dual_stack_reaches_everything_over_both_ip_families", both),
    ("ipv6_only_works_over_vxlan (make soak NAME=waits)", ipv6_alone),
    ("wireguard_encapsulates_all_pod_traffic (make soak NAME=waits)", wireguard),
];

const NS: &str = "default";
const HELLO: &str = "Hello from web";

/// Runs a test in a new network namespace, with a cluster that has the pod `client` on its first node and the pod
/// `web`, behind a load balancer, on its second.
fn with_cluster(environment: &[(&'static str, &'static str)], test: fn(&Cluster)) {
    let apart = || {
        unshare(CloneFlags::CLONE_NEWNET).expect("a network");
        run("ip", &["link", "set", "lo", "up"]).ok();
        let mut cluster = Cluster::stopped(2, &demo_images());
        // Nothing listens there, so any traffic of the cluster that uses a proxy fails.
        let proxies = [("HTTP_PROXY", "127.0.0.1:9"), ("HTTPS_PROXY", "127.0.0.1:9")];
        cluster.environment = [environment, &proxies].concat();
        cluster.up();
        let logs = LogsOnFailure(&cluster);
        pod(&cluster, NS, "client", "node-1", "");
        pod(&cluster, NS, "web", "node-2", "ports: [{containerPort: 8080, hostPort: 8099}]");
        cluster.apply(
            "apiVersion: v1
kind: Service
metadata: {name: web}
spec: {type: LoadBalancer, ipFamilyPolicy: PreferDualStack, selector: {app: web},
  ports: [{port: 81, targetPort: 8080, nodePort: 30081}]}
",
        );
        for name in ["client", "web"] {
            ready(&cluster, NS, name);
        }
        test(&cluster);
        drop(logs);
        drop(cluster);
        assert_eq!(run("nft", &["list", "ruleset"]).ok(), "");
        assert_eq!(run("cat", &["/proc/sys/net/ipv6/conf/all/forwarding"]).ok(), "0\n");
    };
    if let Err(panic) = std::thread::scope(|scope| scope.spawn(apart).join()) {
        std::panic::resume_unwind(panic);
    }
}

struct LogsOnFailure<'a>(&'a Cluster);

impl Drop for LogsOnFailure<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.show_logs();
        }
    }
}

fn list(cluster: &Cluster, object: &str, path: &str) -> Vec<String> {
    cluster.get(&[object], path).split_whitespace().map(Into::into).collect()
}

fn pod_ips(cluster: &Cluster, name: &str) -> Vec<String> {
    list(cluster, &format!("pod/{name}"), "{.status.podIPs[*].ip}")
}

/// The body that the pod `from` fetches from `place`; empty on failure.
fn fetch_from(cluster: &Cluster, from: &str, place: &str) -> String {
    exec(cluster, NS, from, &format!("timeout 2 wget -qO- http://{place}/ || true"))
}

/// Checks every path to `web` in each IP family. `second` holds its node's addresses, in the cluster's family order.
fn reach(cluster: &Cluster, second: &[&str]) {
    let of_node =
        |node| list(cluster, node, "{.status.addresses[?(@.type=='InternalIP')].address}");
    assert_eq!(of_node("node/node-2"), second);
    assert_eq!(list(cluster, "pod/web", "{.status.hostIPs[*].ip}"), second);
    let client = pod_ips(cluster, "client");
    let web = pod_ips(cluster, "web");
    let service = list(cluster, "svc/web", "{.spec.clusterIPs[*]}");
    let first = of_node("node/node-1");
    for all in [&web, &service] {
        assert!(
            all.iter().map(|ip| ip.contains(':')).eq(second.iter().map(|ip| ip.contains(':'))),
            "{all:?}"
        );
    }
    addresses(cluster, NS, "web", 2 * second.len());
    until_page("its name", HELLO, || fetch_from(cluster, "client", "web:81"));
    let names = exec(cluster, NS, "client", "nslookup web.default.svc.cluster.local");
    // Larger than one packet, to detect packets that exceed a tunnel's MTU.
    exec(cluster, NS, "web", "yes | head -c 500000 >/www/big");
    for family in 0..second.len() {
        assert!(names.contains(&service[family]), "{names}");
        let at_pod = authority(&web[family], 8080);
        let at_service = authority(&service[family], 81);
        for (from, place) in [("client", &at_pod), ("client", &at_service), ("web", &at_service)] {
            until_page(&format!("{place} to {from}"), HELLO, || fetch_from(cluster, from, place));
        }
        let seen = cluster.rkubectl(&["logs", "web"]).ok();
        assert!(seen.contains(&format!("{}]", client[family])), "{seen}");
        let big = exec(
            cluster,
            NS,
            "client",
            &format!("timeout 20 wget -qO- http://{at_service}/big | wc -c"),
        );
        assert_eq!(big.trim(), "500000");
        until_page("the Service to a node", HELLO, || {
            on_node(cluster, "node-1", || page(&at_service))
        });
        for (node, port) in [(&*first[family], 81), (&first[family], 30081), (second[family], 8099)]
        {
            let place = authority(node, port);
            until_page(&place, HELLO, || page(&place));
        }
    }
}

/// Checks that a machine which routes the cluster's networks through this one reaches neither a node nor a pod.
fn neighbor_with_a_route(cluster: &Cluster) {
    let pod = &pod_ips(cluster, "web")[0];
    let script = format!(
        "unshare --net sleep 100 >/dev/null 2>&1 &
        neighbor=$!
        trap 'ip link delete lan; kill $neighbor' EXIT
        while [ /proc/$neighbor/ns/net -ef /proc/self/ns/net ]; do sleep 0.01; done
        there() {{ nsenter --net --target $neighbor \"$@\"; }}
        ip link add lan up type veth peer name eth0 netns $neighbor
        ip address add 198.51.100.1/24 dev lan
        there ip address add 198.51.100.2/24 dev eth0
        there ip link set eth0 up
        there ip route add default via 198.51.100.1
        visit() {{
            for place in 10.99.0.12:8099 {pod}:8080; do
                there curl --noproxy '*' -so /dev/null -m $1 -w '%{{http_code}} ' $place || true
            done
        }}
        visit 1
        nft insert rule $(nft list tables | grep -o 'ip rkube_up_.*') forward iifname lan accept
        visit 3"
    );
    // Without this machine's rule, the node still protects its pods.
    assert_eq!(run("bash", &["-ec", &script]).ok(), "000 000 200 000 ");
}

/// Checks that a Service in an additional ServiceCIDR is reachable from pods and nodes, and leaves no route behind.
fn additional_service_cidr(cluster: &Cluster) {
    cluster.apply(
        "apiVersion: networking.k8s.io/v1
kind: ServiceCIDR
metadata: {name: more}
spec: {cidrs: [10.77.0.0/24, 'fd00:77::/112']}
---
apiVersion: v1
kind: Service
metadata: {name: more}
spec: {ipFamilyPolicy: RequireDualStack, clusterIPs: [10.77.0.9, 'fd00:77::9'], selector: {app: web},
  ports: [{port: 81, targetPort: 8080}]}
",
    );
    for place in ["10.77.0.9:81", "[fd00:77::9]:81"] {
        until_page(place, HELLO, || fetch_from(cluster, "client", place));
        until_page(place, HELLO, || on_node(cluster, "node-1", || page(place)));
    }
    let closed =
        exec(cluster, NS, "client", "timeout 5 wget -qO- http://10.77.0.9:82/ 2>&1 || true");
    assert!(closed.contains("refused"), "{closed}");
    cluster.rkubectl(&["delete", "service/more", "servicecidr/more"]).ok();
    until_page("the routes", "none", || {
        let routes = on_node(cluster, "node-1", || run("ip", &["route", "show", "10.77.0.9"]).ok());
        if routes.is_empty() { "none".into() } else { routes }
    });
}

fn both() {
    with_cluster(&[("RKUBE_IP_FAMILY", "dual")], |cluster| {
        reach(cluster, &["10.99.0.12", "fd00:10:99::c"]);
        neighbor_with_a_route(cluster);
        additional_service_cidr(cluster);
        many_endpoints(cluster);
        virtual_ips(cluster);
        policy(cluster);
        cluster.node("stop", "control-plane");
        let dir = format!("--data-dir={}", cluster.data_dir().display());
        let stderr =
            run("timeout", &["30", env!("CARGO_BIN_EXE_rkube"), "server", "--no-agent", &dir])
                .fails();
        assert!(
            stderr.contains("cannot change the cluster's IP families from IPv4,IPv6 to IPv4"),
            "{stderr}"
        );
    });
}

/// Enough endpoints that an nftables map selects among them; then session affinity. All are addresses of `web`'s node.
fn many_endpoints(cluster: &Cluster) {
    let spec = json!({"ipFamilyPolicy": "RequireDualStack", "ports": [{"port": 80}]});
    cluster.apply(
        &json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "many"}, "spec": spec})
            .to_string(),
    );
    for (family, network, more) in
        [("IPv4", "10.99.0.", ""), ("IPv6", "fd00:10:99::", "nodad preferred_lft 0")]
    {
        let add =
            format!("for n in $(seq 100 119); do ip addr add {network}$n dev eth0 {more}; done");
        on_node(cluster, "node-2", || run("sh", &["-ec", &add]).ok());
        let endpoints =
            Vec::from_iter((100..120).map(|n| json!({"addresses": [format!("{network}{n}")]})));
        let slice = json!({"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice",
            "metadata": {"name": family.to_lowercase(), "labels": {"kubernetes.io/service-name": "many"}},
            "addressType": family, "endpoints": endpoints, "ports": [{"name": "", "port": 8099}]});
        cluster.apply(&slice.to_string());
    }
    for (affinity, rule) in [("None", "mod 20 map"), ("ClientIP", "@clients-")] {
        let patch = json!({"spec": {"sessionAffinity": affinity}}).to_string();
        cluster.rkubectl(&["patch", "svc/many", "-p", &patch]).ok();
        let rules = || run("nft", &["list", "table", "ip6", "rkube-services"]).stdout;
        until_page("nft", rule, || on_node(cluster, "node-1", rules));
        for ip in list(cluster, "svc/many", "{.spec.clusterIPs[*]}") {
            until_page(&ip, HELLO, || fetch_from(cluster, "client", &authority(&ip, 80)));
        }
    }
}

fn virtual_ips(cluster: &Cluster) {
    let _pool = Pool::of(
        cluster,
        "addresses: '10.99.0.200, fd00:10:99::200', ingress: '10.99.0.201, fd00:10:99::201'",
    );
    cluster.rkubectl(&["create", "ingress", "web", "--rule", "/*=web:81"]).ok();
    assert_eq!(addresses(cluster, NS, "web", 2), ["10.99.0.200", "fd00:10:99::200"]);
    let places =
        ["10.99.0.200:81", "[fd00:10:99::200]:81", "10.99.0.201:80", "[fd00:10:99::201]:80"];
    places.iter().for_each(|place| until_page(place, HELLO, || page(place)));
    let report = cluster.rkubectl(&["why", "ingress/web"]).ok();
    assert!(report.contains("1 of 1 endpoint ready"), "{report}");
    let first = holder(cluster, NS, "fd00:10:99::200", "");
    cluster.rkubectl(&["label", "node", &first, &format!("{EXCLUDED}=")]).ok();
    let next = holder(cluster, NS, "fd00:10:99::200", &first);
    // The host has learned the new MAC from an unsolicited announcement.
    let device = on_node(cluster, &next, || run("ip", &["-brief", "link", "show", "eth0"]).ok());
    let mac = device.split_whitespace().nth(2).expect("an address");
    let known = run("ip", &["neigh", "show", "fd00:10:99::200"]).ok();
    assert!(known.contains(mac), "{known} is not {device}");
    on_node(cluster, &next, || {
        run("ip", &["addr", "del", "fd00:10:99::200/128", "dev", "eth0"]).ok();
        until_page("ip, once it is put back,", "::200/128", || run("ip", &["addr"]).ok());
    });
    places.iter().for_each(|place| until_page(place, HELLO, || page(place)));
}

fn policy(cluster: &Cluster) {
    for (from, is_open) in [("nobody", false), ("client", true)] {
        cluster.apply(&format!(
            "apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{name: web}}
spec: {{podSelector: {{}}, ingress: [{{from: [{{podSelector: {{matchLabels: {{app: {from}}}}}}}]}}]}}
"
        ));
        for ip in pod_ips(cluster, "web") {
            eventually(&format!("{ip} is open to {from}"), 30, || {
                (fetch_from(cluster, "client", &authority(&ip, 8080)).contains(HELLO) == is_open)
                    .then_some(())
            });
        }
    }
}

/// A NetworkPolicy admits or denies the Ingress proxy of every node, with and without a tunnel in between.
fn ingress_policy(cluster: &Cluster) {
    cluster.rkubectl(&["create", "ingress", "web", "--rule", "/*=web:81"]).ok();
    for (namespace, status) in [("kube-system", "200"), ("other", "502"), ("ingress-nginx", "200")]
    {
        let peer = json!({"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": namespace}}});
        let policy = json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy",
            "metadata": {"name": "web"}, "spec": {"podSelector": {}, "ingress": [{"from": [peer]}]}});
        cluster.apply(&policy.to_string());
        for node in ["node/node-1", "node/node-2"] {
            let url = format!(
                "http://{}/",
                authority(&cluster.get(&[node], "{.status.addresses[0].address}"), 80)
            );
            eventually(&format!("{status} from {url}"), 60, || {
                (ingress::status(&url) == status).then_some(())
            });
        }
    }
    cluster.rkubectl(&["delete", "ingress/web", "networkpolicy/web"]).ok();
}

fn ipv6_alone() {
    let environment = [
        ("RKUBE_IP_FAMILY", "ipv6"),
        ("RKUBE_NODE_SUBNET", "fd00:7::/64"),
        ("RKUBE_POD_NETWORK", "vxlan"),
    ];
    with_cluster(&environment, |cluster| {
        reach(cluster, &["fd00:7::c"]);
        let api = "[fd00:10:43::1]:443";
        assert_eq!(
            exec(cluster, NS, "client", "echo $KUBERNETES_PORT").trim(),
            format!("tcp://{api}")
        );
        let server = format!("--server=https://{api}");
        on_node(cluster, "node-1", || cluster.rkubectl(&[&server, "get", "nodes"]).ok());
        let proxied = cluster.rkubectl(&[
            "get",
            "--raw",
            "/api/v1/namespaces/default/services/web:81/proxy/",
        ]);
        assert!(proxied.ok().contains(HELLO));
        ingress_policy(cluster);
    });
}

fn wireguard() {
    let environment = [
        ("RKUBE_CLUSTER_CIDR", "fd00:42::/48,10.42.0.0/16"),
        ("RKUBE_SERVICE_CIDR", "fd00:43::/64,10.43.0.0/16"),
        ("RKUBE_POD_NETWORK", "wireguard"),
    ];
    with_cluster(&environment, |cluster| {
        let nothing_else = "table bridge wire { chain forward { type filter hook forward priority 0; policy drop; \
            udp dport 51842 accept; icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } accept; }; }";
        run("nft", &[nothing_else]).ok();
        reach(cluster, &["fd00:10:99::c", "10.99.0.12"]);
        let key = || cluster.get(&["node/node-2"], r"{.metadata.annotations.rkube\.dev/wireguard}");
        let first = key();
        on_node(cluster, "node-2", || run("ip", &["link", "delete", "rkube.wg"]).ok());
        eventually("a new device has a new key", 30, || (key() != first).then_some(()));
        until_page("the new tunnel", HELLO, || fetch_from(cluster, "client", "web:81"));
        run("nft", &["delete table bridge wire"]).ok();
        ingress_policy(cluster);
    });
}
