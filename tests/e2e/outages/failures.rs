//! The cluster recovers when containers, agents, nodes or the control plane are killed.

use crate::Test;
use crate::cluster::Cluster;
use crate::run::{eventually, run};
use crate::tools::console::Overview;

pub const TESTS: &[Test] = &[
    ("killed_container_is_restarted", killed_process),
    ("containers_keep_running_when_the_agent_is_killed", killed_agent),
    ("containers_keep_running_when_the_control_plane_is_killed", killed_control_plane),
    ("a_killed_node_is_replaced_and_comes_back_clean", killed_node),
    ("pods_recover_after_the_whole_cluster_is_killed", all_killed),
];

const WEB: &str = "--image=registry.rkube.local/web:1";

/// Container ids, restart counts and Ready transition times of a namespace's pods.
fn container_states(cluster: &Cluster, ns: &str) -> String {
    let path = "{range .items[*]}{.metadata.name} {.status.containerStatuses[0].containerID} \
        {.status.containerStatuses[0].restartCount} \
        {.status.conditions[?(@.type=='Ready')].status} \
        {.status.conditions[?(@.type=='Ready')].lastTransitionTime}{\"\\n\"}{end}";
    cluster.get(&["-n", ns, "pods"], path)
}

fn start(cluster: &Cluster, ns: &str, replicas: &str) {
    let replicas = format!("--replicas={replicas}");
    cluster.rkubectl(&["-n", ns, "create", "deployment", "d", WEB, &replicas]).ok();
    cluster.rkubectl(&["-n", ns, "rollout", "status", "deploy/d", "--timeout=90s"]).ok();
}

fn killed_process(cluster: &Cluster) {
    let namespace = cluster.namespace("killed");
    let ns = namespace.name.as_str();
    cluster.rkubectl(&["-n", ns, "run", "p", WEB]).ok();
    cluster.rkubectl(&["-n", ns, "wait", "--for=condition=Ready", "pod/p", "--timeout=60s"]).ok();
    cluster.rkubectl(&["-n", ns, "exec", "p", "--", "sh", "-c", "kill -TERM 1"]);
    let path = "{.status.containerStatuses[0].restartCount} {.status.containerStatuses[0].ready}";
    cluster.await_field(30, &["-n", ns, "pod", "p"], path, "1 true");
    let described = cluster.rkubectl(&["-n", ns, "describe", "pod", "p"]).ok();
    assert!(described.contains("Last State:") && described.contains("Exit Code:"), "{described}");
}

fn killed_agent(cluster: &Cluster) {
    let namespace = cluster.namespace("agent");
    let ns = namespace.name.as_str();
    start(cluster, ns, "3");
    let before = container_states(cluster, ns);
    run("pkill", &["-KILL", "-f", "rkube agent.*--node-name=node-2"]);
    eventually("its death is seen", 10, || {
        cluster.up_log().contains("the agent of node-2 exited").then_some(())
    });
    cluster.node("start", "node-2");
    let path = "{.status.conditions[?(@.type=='Ready')].status}";
    cluster.await_field(30, &["node", "node-2"], path, "True");
    // The agent has adopted the running containers once it serves their logs.
    eventually("logs of every pod", 20, || {
        let ran = cluster.rkubectl(&["-n", ns, "logs", "-l", "app=d"]);
        (ran.code == 0).then_some(())
    });
    assert_eq!(container_states(cluster, ns), before);
}

fn killed_control_plane(cluster: &Cluster) {
    let namespace = cluster.namespace("control");
    let ns = namespace.name.as_str();
    start(cluster, ns, "3");
    let before = container_states(cluster, ns);
    cluster.node("kill", "control-plane");
    cluster.node("start", "control-plane");
    let after = eventually("the API server responds", 20, || {
        Some(container_states(cluster, ns)).filter(|l| !l.is_empty())
    });
    assert_eq!(after, before);
    cluster.rkubectl(&["-n", ns, "scale", "deploy/d", "--replicas=4"]).ok();
    cluster.rkubectl(&["-n", ns, "rollout", "status", "deploy/d", "--timeout=60s"]).ok();
}

/// The MAC addresses of a node and of its gateway.
fn hardware_addresses(cluster: &Cluster, node: &str) -> String {
    let netns = cluster.data_dir().join(format!("nodes/{node}/netns"));
    let links =
        format!("nsenter --net={} ip link show eth0; ip link show type bridge", netns.display());
    let addresses = crate::run::sh(&format!("({links}) | grep link/ether | cut -c16-32"));
    assert_eq!(addresses.lines().count(), 2, "{addresses}");
    addresses
}

fn killed_node(cluster: &Cluster) {
    let namespace = cluster.namespace("node");
    let ns = namespace.name.as_str();
    start(cluster, ns, "3");
    let node = cluster.get(&["-n", ns, "pods"], "{.items[0].spec.nodeName}");
    let node = node.as_str();
    let overview = Overview::open(cluster, ns);
    overview.shows_node(node, "Ready");
    overview.shows_pods("pods run on the node", |nodes| nodes.contains(&node));
    // An immediate restart looks like a brief outage.
    let addresses = hardware_addresses(cluster, node);
    cluster.node("kill", node);
    cluster.node("start", node);
    assert_eq!(hardware_addresses(cluster, node), addresses, "other nodes have cached them");
    cluster.node("kill", node);
    let path = "{.status.conditions[?(@.type=='Ready')].status}";
    cluster.await_field(60, &["node", node], path, "Unknown");
    eventually("three run elsewhere", 90, || {
        let path = "{range .items[?(@.status.phase=='Running')]}{.spec.nodeName} {end}";
        let nodes = cluster.get(&["-n", ns, "pods"], path);
        let elsewhere = nodes.split_whitespace().filter(|n| *n != node).count();
        (elsewhere == 3).then_some(())
    });
    overview.shows_node(node, "Unreachable");
    overview.shows_pods("the pods have moved", |nodes| nodes.len() == 3 && !nodes.contains(&node));
    cluster.node("start", node);
    eventually("Ready again, without taints", 60, || {
        let ready = cluster.get(&["node", node], "{.status.conditions[?(@.type=='Ready')].status}");
        let taints = cluster.get(&["node", node], "{.spec.taints}");
        (ready == "True" && taints.is_empty()).then_some(())
    });
    eventually("nothing runs twice", 60, || {
        let names = cluster.get(&["-n", ns, "pods"], "{.items[*].metadata.name}");
        (names.split_whitespace().count() == 3).then_some(())
    });
    overview.shows_node(node, "Ready");
}

fn all_killed(cluster: &Cluster) {
    let namespace = cluster.namespace("all");
    let ns = namespace.name.as_str();
    start(cluster, ns, "2");
    cluster.kill_up();
    let alive = || run("pgrep", &["-r", "DRSt", "-af", "rkube (agent|server)|containerd"]).stdout;
    let began = std::time::Instant::now();
    while !alive().is_empty() {
        assert!(began.elapsed().as_secs() < 20, "still alive: {}", alive());
        std::thread::sleep(std::time::Duration::from_millis(50));
    }
    cluster.up();
    let path = "{.status.readyReplicas}";
    cluster.await_field(90, &["-n", ns, "deploy", "d"], path, "2");
}
