//! The invariant that a node always starts a new pod, and the load that is most likely to break it.

use crate::cluster::Cluster;
use crate::rounds::NS;
use crate::run::{eventually, run};
use crate::{NODES, inventory};
use serde_json::{Value, json};

const IMAGE: &str = "registry.rkube.local/web:1";
/// Twice the number of pod starts that a node runs concurrently.
const BURST_PODS: usize = 8;
/// Exceeds the backoff of a start that failed because containerd was killed.
const START_TIMEOUT_SECONDS: u64 = 90;

fn pod(name: &str, group: &str, node: usize, containers: Value) -> Value {
    json!({"apiVersion": "v1", "kind": "Pod",
        "metadata": {"name": name, "labels": {"app": "passing", "group": group}},
        "spec": {"nodeName": format!("node-{node}"), "terminationGracePeriodSeconds": 0,
            "containers": containers}})
}

fn create(cluster: &Cluster, pods: &[Value]) {
    let list = json!({"apiVersion": "v1", "kind": "List", "items": pods}).to_string();
    let program = env!("CARGO_BIN_EXE_rkubectl");
    cluster.kubectl_with(program, &["-n", NS, "create", "-f", "-"], &list).ok();
}

/// Waits until `path` yields `count` words for the pods of a group, and all of them are `word`.
fn wait_for(cluster: &Cluster, group: &str, path: &str, count: usize, word: &str) {
    let selector = format!("group={group}");
    let path = format!("{{.items[*].status.{path}}}");
    eventually(&format!("{group}: {path} is {word}"), START_TIMEOUT_SECONDS, || {
        let found = cluster.get(&["-n", NS, "pods", "-l", &selector], &path);
        found.split_whitespace().eq(std::iter::repeat_n(word, count)).then_some(())
    });
}

/// Starts one pod on every node, and deletes it.
pub fn assert_new_pods_start(cluster: &Cluster, group: &str) {
    let containers = json!([{"name": "web", "image": IMAGE}]);
    let on = |node| pod(&format!("{group}-{node}"), group, node, containers.clone());
    create(cluster, &(1..=NODES).map(on).collect::<Vec<_>>());
    wait_for(cluster, group, "containerStatuses[*].ready", NODES, "true");
    let selector = format!("group={group}");
    cluster.rkubectl(&["-n", NS, "delete", "pods", "-l", &selector, "--wait=false"]).ok();
}

/// Loads one node with pods of two containers. Some wait for a registry that does not respond. In the others
/// all first containers exit together, and all second ones while the first ones restart.
pub fn burst(cluster: &Cluster, number: u32) {
    let node = number as usize % NODES + 1;
    let create_group = |group: &str, containers: Value, volumes: Value| {
        let member = |index| {
            let mut pod = pod(&format!("{group}-{index}"), group, node, containers.clone());
            pod["spec"]["volumes"] = volumes.clone();
            pod
        };
        create(cluster, &(0..BURST_PODS).map(member).collect::<Vec<_>>());
    };
    let wait_for_all = |group: &str, field: &str, word: &str| {
        wait_for(cluster, group, &format!("containerStatuses[*].{field}"), 2 * BURST_PODS, word);
    };

    let exiting = format!("exiting-{number}");
    let pulling = format!("pulling-{number}");
    let signals = tempfile::tempdir_in(cluster.data_dir()).expect("a directory");
    let exits_after = |(name, delay): (&str, f32)| {
        let script = format!(
            "[ -e /signals/exit ] && exec sleep 9999
            until [ -e /signals/exit ]; do sleep 0.1; done; sleep {delay}"
        );
        json!({"name": name, "image": IMAGE, "command": ["sh", "-c", script],
            "volumeMounts": [{"name": "signals", "mountPath": "/signals"}]})
    };
    let volumes = json!([{"name": "signals", "hostPath": {"path": signals.path()}}]);
    create_group(&exiting, json!([("a", 0.0), ("b", 0.4)].map(exits_after)), volumes);
    wait_for_all(&exiting, "ready", "true");

    let [registry] = inventory::registries(cluster)[..] else { panic!("expected one registry") };
    run("kill", &["-STOP", &registry.to_string()]).ok();
    let pulls = |name| json!({"name": name, "image": IMAGE, "imagePullPolicy": "Always", "command": ["sleep", "9999"]});
    create_group(&pulling, json!(["a", "b"].map(pulls)), json!([]));
    let has_sandbox = r#"conditions[?(@.type=="PodReadyToStartContainers")].status"#;
    wait_for(cluster, &pulling, has_sandbox, BURST_PODS, "True");

    std::fs::write(signals.path().join("exit"), "").expect("a file");
    wait_for_all(&exiting, "restartCount", "1");
    run("kill", &["-CONT", &registry.to_string()]).ok();
    wait_for_all(&exiting, "ready", "true");
    wait_for_all(&pulling, "ready", "true");
    assert_new_pods_start(cluster, &format!("after-burst-{number}"));
}
