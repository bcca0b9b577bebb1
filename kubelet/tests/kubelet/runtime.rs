//! Tests of the kubelet while its runtime is unavailable, slow, or returns errors.

use super::*;
use crate::support::eventually;
use rkube_cri::config::{PodSandboxConfig, PodSandboxMetadata};
use rkube_cri::{Code, CriError};
use std::time::Instant;

const APP: &str = "/api/v1/namespaces/default/pods/web";

/// A node with a running pod of one container, and the container's ID.
async fn running(app: Value) -> (Node, String) {
    let node = Node::start().await;
    node.runtime.add_image("web:1");
    let mut app = app;
    app["name"] = "app".into();
    app["image"] = "web:1".into();
    node.pod("web", json!({"containers": [app]}));
    let pod = node.api.until(APP, "running", |pod| phase(pod) == "Running").await;
    let id = pod["status"]["containerStatuses"][0]["containerID"].as_str().unwrap();
    (node, id.trim_start_matches("containerd://").to_owned())
}

fn restarts(pod: Option<&Value>) -> i64 {
    container(pod, 0)["restartCount"].as_i64().unwrap_or_default()
}

/// The create, start and stop calls for containers, in order.
fn changes(node: &Node) -> Vec<&'static str> {
    let word = |call: &Call| match call {
        Call::Create(..) => Some("create"),
        Call::Start(_) => Some("start"),
        Call::Stop(..) => Some("stop"),
        _ => None,
    };
    node.runtime.calls().iter().filter_map(word).collect()
}

#[tokio::test]
async fn pod_marked_unready_by_another_writer_is_ready_again() {
    let (node, _) = running(json!({})).await;
    let mut marked = node.api.get(APP).unwrap();
    let conditions = marked["status"]["conditions"].as_array_mut().unwrap();
    conditions.iter_mut().find(|c| c["type"] == "Ready").unwrap()["status"] = "False".into();
    node.api.put(APP, marked);
    node.api.until(APP, "ready", |pod| condition(pod, "Ready") == "True").await;
    assert_eq!(node.running_reports("web"), 2);
}

#[tokio::test]
async fn stopping_container_is_not_assumed_dead_while_the_runtime_is_down() {
    let probe = json!({"exec": {"command": ["check"]}, "periodSeconds": 1, "failureThreshold": 1});
    let (node, _) = running(json!({"livenessProbe": probe})).await;
    node.runtime.script(|script| {
        script.exec_codes.insert("check".into(), 1);
        script.delays.insert("StopContainer", Duration::from_secs(60));
    });
    eventually("it is stopped", || changes(&node).contains(&"stop")).await;
    let looks = node.runtime.call_count("ContainerStatus");
    node.runtime.go_down();
    eventually("the kubelet queries the status", || {
        node.runtime.call_count("ContainerStatus") > looks
    })
    .await;
    node.runtime.script(|script| {
        script.exec_codes.clear();
        script.delays.clear();
    });
    node.runtime.come_up();
    let pod = node.api.until(APP, "restarted", |pod| restarts(pod) == 1).await;
    let last = &pod["status"]["containerStatuses"][0]["lastState"]["terminated"];
    assert_eq!(last["exitCode"], 143, "{last}");
    let all = changes(&node);
    assert_eq!(all, ["create", "start", "stop", "stop", "create", "start"]);
}

#[tokio::test]
async fn container_exit_during_kubelet_startup_is_not_missed() {
    let (mut node, id) = running(json!({})).await;
    node.api.serve_lists(false);
    let before = ["Subscribe", "ContainerStatus"].map(|name| (name, node.runtime.call_count(name)));
    node.restart().await;
    eventually("the kubelet has listed the containers", || {
        before.iter().all(|(name, count)| node.runtime.call_count(name) > *count)
    })
    .await;
    node.runtime.exit(&id, 1, "Error");
    node.api.serve_lists(true);
    node.api.until(APP, "restarted", |pod| restarts(pod) == 1).await;
}

#[tokio::test]
async fn exit_status_is_polled_until_the_runtime_reports_it() {
    let (node, id) = running(json!({})).await;
    node.runtime.send_exit_event(&id);
    let event_sent_at = Instant::now();
    let looks = || node.runtime.call_count("ContainerStatus");
    eventually("the kubelet polls", || event_sent_at.elapsed() > Duration::from_millis(1200)).await;
    let so_far = looks();
    eventually("the kubelet keeps polling", || looks() > so_far).await;
    assert!(so_far < 40, "{so_far} status calls in a second");
    assert!(node.runtime.exit_without_event(&id, 7, "Error"));
    let pod = node.api.until(APP, "restarted", |pod| restarts(pod) == 1).await;
    let last = &pod["status"]["containerStatuses"][0]["lastState"]["terminated"];
    assert_eq!(last["exitCode"], 7);
}

#[tokio::test]
async fn a_probe_that_could_not_be_run_restarts_nothing() {
    let probe = json!({"exec": {"command": ["check"]}, "periodSeconds": 1, "failureThreshold": 1});
    let (node, _) = running(json!({"livenessProbe": probe.clone(), "readinessProbe": probe})).await;
    node.api.until(APP, "ready", |pod| condition(pod, "Ready") == "True").await;
    let exec_error = CriError::new("ExecSync", "app", Code::Other, "no such file");
    node.runtime.script(|script| {
        script.failures.insert("ExecSync", vec![exec_error; 4]);
    });
    let is_left = |script: &mut rkube_cri::Script| !script.failures["ExecSync"].is_empty();
    eventually("all scripted errors are returned", || {
        let mut left = true;
        node.runtime.script(|script| left = is_left(script));
        !left
    })
    .await;
    // The next probes run a second later, by when all errors have been processed.
    let execs = node.runtime.call_count("ExecSync");
    eventually("the probes run again", || node.runtime.call_count("ExecSync") > execs).await;
    assert_eq!(condition(node.api.get(APP).as_ref(), "Ready"), "True");
    assert_eq!(changes(&node), ["create", "start"]);
    assert!(node.api.reasons().iter().any(|reason| reason == "Unhealthy"));
}

#[tokio::test]
async fn container_is_reused_after_a_start_call_without_a_response() {
    let node = Node::start().await;
    node.runtime.add_image("web:1");
    node.runtime.script(|script| {
        script.delays.insert("StartContainer", Duration::from_secs(60));
    });
    node.pod("web", json!({"containers": [{"name": "app", "image": "web:1"}]}));
    eventually("it is started", || changes(&node) == ["create", "start"]).await;
    node.runtime.go_down();
    node.runtime.script(|script| script.delays.clear());
    let looks = node.runtime.call_count("ContainerStatus");
    eventually("the kubelet queries the status", || {
        node.runtime.call_count("ContainerStatus") > looks
    })
    .await;
    node.runtime.come_up();
    let pod = node.api.until(APP, "running", |pod| phase(pod) == "Running").await;
    assert_eq!(restarts(Some(&pod)), 0);
    assert_eq!(changes(&node), ["create", "start", "start"]);
}

/// A containerd that crashes while it creates a sandbox may come back with one whose pod is gone.
#[tokio::test]
async fn sandbox_that_reappears_after_its_pod_was_deleted_is_removed() {
    let (node, _) = running(json!({})).await;
    let uid = node.api.get(APP).unwrap()["metadata"]["uid"].as_str().unwrap().to_owned();
    node.api.lose_deletions();
    node.api.serve_lists(false);
    node.api.delete(APP, 1);
    node.api.until(APP, "gone", |pod| pod.is_none()).await;
    let pod_dir = node.dir.join("pods").join(&uid);
    eventually("its worker has cleaned up", || !pod_dir.exists()).await;
    node.api.serve_lists(true);
    let labels = [("io.kubernetes.pod.uid", uid.as_str()), ("rkube.io/cluster-id", "c1")];
    let late = PodSandboxConfig {
        metadata: Some(PodSandboxMetadata { uid: uid.clone(), ..PodSandboxMetadata::default() }),
        labels: labels.map(|(key, value)| (key.to_owned(), value.to_owned())).into(),
        ..PodSandboxConfig::default()
    };
    node.runtime.run_sandbox(&late, "").await.unwrap();
    tokio::time::timeout(Duration::from_secs(20), async {
        while !node.runtime.list_sandboxes().await.unwrap_or_default().is_empty() {
            // The kubelet relists whenever the runtime reconnects.
            node.runtime.go_down();
            node.runtime.come_up();
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    })
    .await
    .expect("the sandbox is removed");
}

#[tokio::test]
async fn interrupted_log_rotation_is_completed() {
    let (mut node, id) = running(json!({})).await;
    node.stop().await;
    let uid = node.api.get(APP).unwrap()["metadata"]["uid"].as_str().unwrap().to_owned();
    let log = node.runtime.config_of(&id).unwrap().log_path;
    let renamed = node.dir.join(format!("logs/default_web_{uid}/{log}.20260101-000000.000"));
    std::fs::create_dir_all(renamed.parent().unwrap()).unwrap();
    std::fs::write(renamed, "t stdout F hello\n").unwrap();
    assert_eq!(node.runtime.call_count("ReopenContainerLog"), 0);
    node.run();
    eventually("the log is reopened", || node.runtime.call_count("ReopenContainerLog") > 0).await;
}

#[tokio::test]
async fn pod_that_cannot_be_decoded_keeps_running_until_it_is_deleted() {
    let (mut node, _) = running(json!({})).await;
    let decodable = node.api.get(APP).unwrap();
    let mut undecodable = decodable.clone();
    undecodable["spec"]["priority"] = "high".into();
    node.api.put(APP, undecodable.clone());
    // Other pods start, also after a restart, whose list contains the undecodable pod.
    let other = json!({"containers": [{"name": "other", "image": "web:1"}]});
    node.running(&node.pod("before-restart", other.clone())).await;
    node.restart().await;
    node.running(&node.pod("after-restart", other.clone())).await;
    node.api.put(APP, decodable);
    node.running(&node.pod("after-repair", other)).await;
    assert_eq!(changes(&node), ["create", "start"].repeat(4));

    node.api.put(APP, undecodable);
    node.api.delete(APP, 0);
    let is_stopped =
        || node.runtime.calls().iter().any(|c| matches!(c, Call::Stop(n, _) if n == "app"));
    eventually("the container is stopped", is_stopped).await;
}
