//! Tests of the start queues: no pod blocks the starts of other pods, and a stall is reported.

use super::*;
use crate::support::eventually;

const NODE: &str = "/api/v1/nodes/n1";
/// Twice the number of concurrent starts.
const PODS: usize = 8;
const HOUR: Duration = Duration::from_secs(3600);

/// A node whose permits never time out, so that a permit that is held wrongly fails the test.
async fn node() -> Node {
    let node =
        Node::start_with(|config| KubeletConfig { start_stall_timeout: HOUR, ..config }).await;
    node.runtime.add_image("web:1");
    node
}

fn one_container() -> Value {
    json!({"containers": [{"name": "app", "image": "web:1"}]})
}

fn create_pods(node: &Node, spec: &Value) -> Vec<String> {
    (0..PODS).map(|n| node.pod(&format!("p{n}"), spec.clone())).collect()
}

async fn until_both_run(node: &Node, pods: &[String], restarts: i64) {
    let runs = |status: &Value| {
        status["state"]["running"].is_object() && status["restartCount"] == restarts
    };
    for pod in pods {
        let both = |pod: Option<&Value>| runs(container(pod, 0)) && runs(container(pod, 1));
        node.api.until(pod, "running both containers", both).await;
    }
}

#[tokio::test]
async fn containers_that_exit_together_all_restart() {
    let node = node().await;
    let containers = ["a", "b"].map(|name| json!({"name": name, "image": "web:1"}));
    let pods = create_pods(&node, &json!({"containers": containers}));
    until_both_run(&node, &pods, 0).await;
    // The second container of each pod is queued while the first one starts.
    node.delay("StartContainer", Duration::from_millis(300));
    let all = node.runtime.list_containers().await.unwrap();
    for name in ["a", "b"] {
        let starts = node.runtime.call_count("StartContainer");
        all.iter().filter(|c| c.name == name).for_each(|c| node.runtime.exit(&c.id, 1, "Error"));
        eventually("a restart begins", || node.runtime.call_count("StartContainer") > starts).await;
    }
    until_both_run(&node, &pods, 1).await;
    node.running(&node.pod("new", one_container())).await;
}

#[tokio::test]
async fn queued_starts_of_deleted_pods_are_cancelled() {
    for operation in ["RunPodSandbox", "CreateContainer"] {
        let node = node().await;
        node.delay(operation, HOUR);
        let pods = create_pods(&node, &one_container());
        eventually("all permits are taken", || node.runtime.call_count(operation) == PODS / 2)
            .await;
        for pod in &pods {
            node.api.until(pod, "reported", |pod| container(pod, 0).is_object()).await;
            node.api.delete(pod, 1);
        }
        let left = || pods.iter().filter(|pod| node.api.get(pod).is_some()).count();
        eventually("the queued pods are gone", || left() == PODS / 2).await;
        assert_eq!(node.runtime.call_count(operation), PODS / 2);
    }
}

#[tokio::test]
async fn post_start_hook_blocks_neither_other_pods_nor_deletion() {
    let node = node().await;
    let mut spec = one_container();
    spec["containers"][0]["lifecycle"] = json!({"postStart": {"sleep": {"seconds": 3600}}});
    let pods = create_pods(&node, &spec);
    eventually("all hooks run", || node.runtime.call_count("StartContainer") == PODS).await;
    node.running(&node.pod("new", one_container())).await;
    node.api.delete(&pods[0], 1);
    node.api.until(&pods[0], "gone", |pod| pod.is_none()).await;
    assert_eq!(node.runtime.call_count("StopContainer"), 1);
}

#[tokio::test]
async fn node_reports_a_stall_until_a_start_completes() {
    let start = |config| KubeletConfig { start_stall_timeout: Duration::from_millis(50), ..config };
    let node = Node::start_with(start).await;
    node.runtime.add_image("web:1");
    let registered = node.api.until(NODE, "registered", |node| node.is_some()).await;
    assert_eq!(condition(Some(&registered), "PodStartStalled"), "");

    node.delay("RunPodSandbox", HOUR);
    let pod = node.pod("web", one_container());
    let is = |status| move |node: Option<&Value>| condition(node, "PodStartStalled") == status;
    let stalled = node.api.until(NODE, "stalled", is("True")).await;
    let conditions = stalled["status"]["conditions"].as_array().unwrap();
    let message = "the container runtime has not completed any pod sandbox start for more than \
        50ms; check the log of containerd";
    assert_eq!(
        (&conditions[3]["message"], &conditions[4]["type"]),
        (&json!(message), &json!("Ready"))
    );
    eventually("the event", || node.api.reasons().iter().any(|r| r == "PodStartStalled")).await;

    node.runtime.go_down();
    node.runtime.script(|script| script.delays.clear());
    node.runtime.come_up();
    node.running(&pod).await;
    node.api.until(NODE, "progressing", is("False")).await;
}
