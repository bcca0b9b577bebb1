//! Tests of stopping the agent, with and without a host shutdown.

use crate::support::eventually;
use crate::{Node, condition, phase};
use rkube_cri::Call;
use rkube_kubelet::KubeletConfig;
use rkube_kubelet::shutdown::HaltRequest;
use serde_json::json;

/// The host counts as shutting down once the file `down` exists.
fn settings(config: KubeletConfig) -> KubeletConfig {
    KubeletConfig {
        shutdown_check: Some(format!("test -e {}/down", config.data_dir.display())),
        shutdown_grace: vec![(0, 600), (1000, 100)],
        ..config
    }
}

fn pod(node: &Node, name: &str, priority: i32) -> String {
    let containers = json!([{"name": name, "image": "web:1"}]);
    node.pod(name, json!({"priority": priority, "terminationGracePeriodSeconds": 300, "containers": containers}))
}

/// The stopped containers, each with its remaining grace period rounded up to hundreds of seconds.
fn stops(node: &Node) -> Vec<String> {
    let stop = |call| match call {
        Call::Stop(name, left) => Some(format!("{name} {}", (left + 99) / 100 * 100)),
        _ => None,
    };
    node.runtime.calls().into_iter().filter_map(stop).collect()
}

#[tokio::test]
async fn pods_survive_an_agent_restart_and_terminate_by_priority_on_shutdown() {
    let mut node = Node::start_with(settings).await;
    let low = pod(&node, "low", 0);
    let high = pod(&node, "high", 1000);
    let slow = node.running(&low).await;
    node.running(&high).await;
    node.restart().await;
    assert_eq!(stops(&node), [""; 0]);

    let deleted = pod(&node, "deleted", 1000);
    let lingering = node.running(&deleted).await;
    node.runtime.script(|script| script.slow_to_stop = ["low".into(), "deleted".into()].into());
    node.api.delete(&deleted, 900);
    eventually("the deleted pod is being stopped", || stops(&node) == ["deleted 900"]).await;

    std::fs::write(node.dir.join("down"), "").unwrap();
    node.stop.cancel();
    let has_message = |node: &serde_json::Value| node.to_string().contains("node is shutting down");
    node.api.until("/api/v1/nodes/n1", "shutting down", |node| node.is_some_and(has_message)).await;
    let ending = node.api.until(&low, "not ready", |pod| condition(pod, "Ready") == "False").await;
    assert_eq!(phase(Some(&ending)), "Running", "the phase is not terminal while a container runs");
    let late = pod(&node, "late", 1000);
    let rejected = node.api.until(&late, "rejected", |pod| phase(pod) == "Failed").await;
    assert_eq!(rejected["status"]["reason"], "NodeShutdown");
    assert_eq!(stops(&node), ["deleted 900", "low 300"]);

    node.runtime.exit(&slow, 0, "Completed");
    let was_stopped = |stop: &str| stops(&node).contains(&stop.to_owned());
    eventually("the second stage", || was_stopped("high 100") && was_stopped("deleted 100")).await;
    node.runtime.exit(&lingering, 137, "Error");
    node.stop().await;
    assert_eq!(node.api.get(&deleted), None);
    for pod in [low, high].map(|path| node.api.get(&path).unwrap()) {
        let message = "Pod was terminated in response to imminent node shutdown.";
        let reported = ["phase", "reason", "message"].map(|field| pod["status"][field].clone());
        assert_eq!(reported, ["Failed", "Terminated", message]);
        assert_eq!(condition(Some(&pod), "DisruptionTarget"), "True");
    }
}

#[tokio::test]
async fn halted_pods_get_their_whole_grace_period_and_continue_with_the_next_agent() {
    let mut node = Node::start_with(settings).await;
    let high = pod(&node, "high", 1000);
    let halted = node.running(&high).await;
    drop(HaltRequest::create(&node.dir).unwrap());
    node.restart().await;
    assert_eq!(stops(&node), [""; 0], "a request ends with its holder");

    // A further pod shows that the new agent has listed the pods.
    node.running(&pod(&node, "low", 0)).await;
    let request = HaltRequest::create(&node.dir).unwrap();
    node.stop().await;
    drop(request);
    assert_eq!(stops(&node), ["low 300", "high 300"]);
    assert_eq!(phase(node.api.get(&high).as_ref()), "Running");

    node.run();
    let restarts =
        |pod: &serde_json::Value| pod["status"]["containerStatuses"][0]["restartCount"] == 1;
    node.api.until(&high, "restarted", |pod| pod.is_some_and(restarts)).await;
    assert_ne!(node.running(&high).await, halted);
}

/// The unit that `rkube install` writes waits 660 seconds.
#[tokio::test]
async fn stop_time_is_needed_only_during_a_host_shutdown() {
    for (check, seconds) in [("true", 644), ("false", 0), ("", 0)] {
        let config = KubeletConfig { shutdown_check: Some(check.into()), ..Default::default() };
        assert_eq!(rkube_kubelet::shutdown::time_needed(&config).await.as_secs(), seconds);
    }
}
