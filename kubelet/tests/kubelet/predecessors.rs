//! Tests that a pod and its replacement do not write to a volume at the same time.

use crate::support::eventually;
use crate::{Node, phase};
use serde_json::{Value, json};

/// A node with the claims `once`, `other` and `many`, on which containers named `db` ignore their stop signal.
async fn node() -> Node {
    let node = Node::start().await;
    node.runtime.add_image("db:1");
    node.runtime.script(|script| script.slow_to_stop.extend(["db".to_owned()]));
    for (name, mode) in
        [("once", "ReadWriteOnce"), ("other", "ReadWriteOnce"), ("many", "ReadWriteMany")]
    {
        let spec = json!({"hostPath": {"path": node.dir.join(name), "type": "DirectoryOrCreate"},
            "accessModes": [mode], "claimRef": {"namespace": "default", "name": name}});
        node.api.put(&format!("/api/v1/persistentvolumes/{name}"), json!({"spec": spec}));
        let claim = json!({"spec": {"volumeName": name, "accessModes": [mode]}, "status": {"phase": "Bound"}});
        node.api.put(&format!("/api/v1/namespaces/default/persistentvolumeclaims/{name}"), claim);
    }
    node
}

fn spec(container: &str, claim: &str) -> Value {
    json!({"nodeName": "n1", "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": claim}}],
        "containers": [{"name": container, "image": "db:1", "volumeMounts": [{"name": "data", "mountPath": "/data"}]}]})
}

fn has_sandbox(pod: Option<&Value>) -> bool {
    pod.is_some_and(|pod| pod["status"]["podIP"].is_string())
}

async fn assert_waits(node: &Node, pod: &str) {
    let expected = "Waiting for the terminating pod old to stop using volume \"data\"";
    eventually("the pod waits", || {
        node.api.writes("/events").iter().any(|event| event["message"] == expected)
    })
    .await;
    assert_eq!(phase(Some(&node.api.until(pod, "reported", has_sandbox).await)), "Pending");
    assert_eq!(node.runtime.call_count("CreateContainer"), 1);
}

#[tokio::test]
async fn replacement_waits_however_the_node_learns_of_the_deletion() {
    for way in ["graceful", "forced", "relist", "restart"] {
        let mut node = node().await;
        let old = node.pod("old", spec("db", "once"));
        let id = node.running(&old).await;
        match way {
            "relist" => node.api.lose_deletions(),
            "restart" => node.stop().await,
            _ => {}
        }
        node.api.delete(&old, if way == "graceful" { 30 } else { 0 });
        let new = node.pod("new", spec("db", "once"));
        if way == "restart" {
            node.run();
        }
        assert_waits(&node, &new).await;
        node.runtime.exit(&id, 0, "Completed");
        node.running(&new).await;
    }
}

#[tokio::test]
async fn replica_that_cannot_start_does_not_end_the_wait() {
    let node = node().await;
    let old = node.pod("old", spec("db", "once"));
    node.running(&old).await;
    let mut stuck = spec("db", "once");
    stuck["containers"][0]["image"] = "db:2".into();
    stuck["containers"][0]["imagePullPolicy"] = "Never".into();
    node.api.until(&node.pod("stuck", stuck), "reported", has_sandbox).await;
    node.api.delete(&old, 30);
    assert_waits(&node, &node.pod("new", spec("db", "once"))).await;
}

#[tokio::test]
async fn compose_service_waits_for_its_bind_mount_and_can_be_deleted_meanwhile() {
    let node = node().await;
    let mut pod = json!({"metadata": {"annotations": {"container.rkube.dev/db": "{}"}},
        "spec": spec("db", ""), "status": {"phase": "Pending"}});
    pod["spec"]["volumes"] = json!([{"name": "data", "hostPath": {"path": node.dir}}]);
    let [old, new] = ["old", "new"].map(|name| format!("/api/v1/namespaces/default/pods/{name}"));
    node.api.put(&old, pod.clone());
    node.running(&old).await;
    node.api.delete(&old, 30);
    node.api.put(&new, pod);
    assert_waits(&node, &new).await;
    node.api.delete(&new, 30);
    node.api.until(&new, "gone", |pod| pod.is_none()).await;
}

#[tokio::test]
async fn pods_that_replace_no_sole_writer_start_at_once() {
    let mut reader = spec("db", "once");
    reader["containers"][0]["volumeMounts"][0]["readOnly"] = true.into();
    for (name, claim, has_replica, new) in [
        ("other-application", "once", false, spec("backup", "once")),
        ("other-claim", "once", false, spec("db", "other")),
        ("reader", "once", false, reader),
        ("many-writers", "many", false, spec("db", "many")),
        ("one-of-two-replicas", "once", true, spec("db", "once")),
    ] {
        let node = node().await;
        let old = node.pod("old", spec("db", claim));
        node.running(&old).await;
        if has_replica {
            node.running(&node.pod("replica", spec("db", claim))).await;
        }
        node.api.delete(&old, 30);
        node.running(&node.pod(name, new)).await;
        assert_eq!(phase(node.api.get(&old).as_ref()), "Running", "{name}");
    }
}
