//! Admission, phase, readiness and restarts of a pod, as upstream's kubelet reports them.

use super::*;
use crate::support::eventually;

fn app(name: &str) -> Value {
    json!({"name": name, "image": "web:1"})
}

async fn running_id(node: &Node, name: &str) -> String {
    let all = node.runtime.list_containers().await.unwrap();
    let is_it =
        |c: &rkube_cri::Container| c.name == name && c.state == rkube_cri::ContainerState::Running;
    all.into_iter().find(is_it).unwrap().id
}

#[tokio::test]
async fn a_terminating_pod_is_ready_while_its_probe_passes() {
    let node = Node::start().await;
    node.runtime.script(|script| _ = script.slow_to_stop.insert("app".into()));
    let mut app = app("app");
    app["readinessProbe"] =
        json!({"exec": {"command": ["check"]}, "periodSeconds": 1, "failureThreshold": 1});
    let path = node.pod("p", json!({"containers": [app]}));
    node.api.until(&path, "ready", |pod| condition(pod, "Ready") == "True").await;
    node.api.delete(&path, 3600);
    eventually("it is being stopped", || node.runtime.call_count("StopContainer") > 0).await;
    let probes = node.runtime.call_count("ExecSync");
    eventually("it is still probed", || node.runtime.call_count("ExecSync") > probes + 1).await;
    assert_eq!(condition(node.api.get(&path).as_ref(), "Ready"), "True");
    node.runtime.script(|script| _ = script.exec_codes.insert("check".into(), 1));
    node.api.until(&path, "unready", |pod| condition(pod, "Ready") == "False").await;
}

#[tokio::test]
async fn a_pod_is_pending_until_every_container_has_started() {
    let node = Node::start().await;
    node.runtime.script(|script| _ = script.missing_images.insert("none:1".into()));
    let path = node.pod("p", json!({"containers": [app("a"), {"name": "b", "image": "none:1"}]}));
    node.running(&path).await;
    let mut pod = node.api.get(&path).unwrap();
    assert_eq!(phase(Some(&pod)), "Pending");
    pod["spec"]["containers"][1] = app("b");
    node.api.put(&path, pod);
    node.api.until(&path, "running", |pod| phase(pod) == "Running").await;
}

#[tokio::test]
async fn new_pods_with_unsafe_sysctls_or_another_os_are_rejected() {
    let allow = |config| KubeletConfig {
        allowed_unsafe_sysctls: vec!["kernel.msg*".parse().unwrap()],
        ..config
    };
    let mut node = Node::start_with(allow).await;
    let sysctls = json!({"sysctls": [{"name": "kernel.msgmni", "value": "100"}]});
    let spec = json!({"securityContext": sysctls, "containers": [app("app")]});
    let allowed = node.pod("allowed", spec.clone());
    let id = node.running(&allowed).await;
    node.settings = |config| config;
    node.restart().await;
    let windows = json!({"os": {"name": "windows"}, "containers": [app("app")]});
    for (name, spec, reason) in
        [("a", spec, "SysctlForbidden"), ("b", windows, "PodOSNotSupported")]
    {
        let pod =
            node.api.until(&node.pod(name, spec), "failed", |pod| phase(pod) == "Failed").await;
        assert_eq!(pod["status"]["reason"], reason);
        assert_eq!(container(Some(&pod), 0), &Value::Null);
    }
    assert_eq!((node.running(&allowed).await, node.runtime.call_count("StopContainer")), (id, 0));
}

#[tokio::test]
async fn a_new_image_resets_the_back_off() {
    let node = Node::start().await;
    node.runtime.script(|script| _ = script.exits.insert("app".into(), 1));
    let path = node.pod("p", json!({"containers": [app("app")]}));
    let backs_off = |restarts: i64| {
        move |pod: Option<&Value>| {
            let status = container(pod, 0);
            status["state"]["waiting"]["reason"] == "CrashLoopBackOff"
                && status["restartCount"].as_i64() >= Some(restarts)
        }
    };
    let mut pod = node.api.until(&path, "backing off", backs_off(1)).await;
    let restarts = container(Some(&pod), 0)["restartCount"].as_i64().unwrap();
    pod["spec"]["containers"][0]["image"] = "web:2".into();
    node.api.put(&path, pod);
    let pod = node.api.until(&path, "backing off again", backs_off(restarts + 2)).await;
    let message = container(Some(&pod), 0)["state"]["waiting"]["message"].as_str().unwrap();
    assert!(message.starts_with("back-off 10s"), "{message}");
}

#[tokio::test]
async fn a_rule_restarts_all_containers_in_order() {
    let mut node = Node::start().await;
    node.runtime.script(|script| _ = script.exits.insert("init".into(), 0));
    let rule = json!({"action": "RestartAllContainers", "exitCodes": {"operator": "NotIn", "values": [0]}});
    let sidecar = json!({"name": "sidecar", "image": "web:1", "restartPolicy": "Always", "restartPolicyRules": [rule]});
    let trigger = json!({"name": "trigger", "image": "web:1", "restartPolicy": "Never", "restartPolicyRules": [rule]});
    let spec = json!({"restartPolicy": "Never", "initContainers": [app("init"), sidecar], "containers": [trigger, app("other")]});
    let path = node.pod("p", spec);
    let restarts = |pod: Option<&Value>| -> Vec<Value> {
        let lists = ["initContainerStatuses", "containerStatuses"]
            .map(|list| pod?["status"][list].as_array());
        lists.into_iter().flatten().flatten().map(|status| status["restartCount"].clone()).collect()
    };
    let is_ready = |count: i64| {
        move |pod: Option<&Value>| condition(pod, "Ready") == "True" && restarts(pod) == [count; 4]
    };
    node.api.until(&path, "ready", is_ready(0)).await;

    node.runtime.script(|script| _ = script.slow_to_stop.insert("other".into()));
    node.runtime.exit(&running_id(&node, "trigger").await, 42, "Error");
    node.api
        .until(&path, "restarting", |pod| condition(pod, "AllContainersRestarting") == "True")
        .await;
    node.restart().await;
    assert_eq!(node.runtime.call_count("StartContainer"), 4, "nothing starts while `other` runs");
    node.runtime.script(|script| script.slow_to_stop.clear());
    node.runtime.exit(&running_id(&node, "other").await, 137, "Error");
    let pod = node.api.until(&path, "ready again", is_ready(1)).await;
    assert_eq!(condition(Some(&pod), "AllContainersRestarting"), "False");

    // The sidecar is killed at the end, which matches its rule but must not restart the pod.
    for name in ["trigger", "other"] {
        node.runtime.exit(&running_id(&node, name).await, 0, "Completed");
    }
    eventually("the sandbox stops", || node.runtime.call_count("StopPodSandbox") > 0).await;
    node.api.until(&path, "succeeded", |pod| phase(pod) == "Succeeded").await;
    assert_eq!(
        (node.runtime.call_count("StartContainer"), node.runtime.call_count("RunPodSandbox")),
        (8, 1)
    );
}
