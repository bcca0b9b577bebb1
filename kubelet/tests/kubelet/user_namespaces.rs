//! Pods with `hostUsers: false`: the runtime's support, the ID ranges, and what the runtime receives.

use super::support::eventually;
use super::{Node, container, phase};
use nix::mount::{MsFlags, mount};
use rkube_cri::config::{IdMapping, NamespaceMode, NamespaceOption, UserNamespace};
use rkube_cri::{Call, HandlerFeatures, Runtime};
use rkube_kubelet::KubeletConfig;
use serde_json::{Value, json};

/// A node whose default handler supports user namespaces, and whose user `kubelet` has `ranges` ranges from 65536.
async fn node(ranges: u32) -> Node {
    let node = Node::start().await;
    let ids = node.dir.join("subids");
    std::fs::write(&ids, format!("kubelet:65536:{}\n", ranges << 16)).unwrap();
    for file in ["/etc/subuid", "/etc/subgid"] {
        mount(Some(&ids), file, None::<&str>, MsFlags::MS_BIND, None::<&str>).expect(file);
    }
    node.runtime.add_image("web:1");
    set_support(&node, "", true);
    node
}

fn set_support(node: &Node, handler: &str, user_namespaces: bool) {
    node.runtime.script(|script| {
        script.handlers.insert(handler.into());
        let features = HandlerFeatures { user_namespaces, recursive_read_only: false };
        script.handler_features.insert(handler.into(), features);
    });
}

fn pod(node: &Node, name: &str, mut spec: Value) -> String {
    spec["hostUsers"] = false.into();
    spec["volumes"] = json!([{"name": "v", "emptyDir": {}}]);
    let mounts = json!([{"name": "v", "mountPath": "/v"}]);
    spec["containers"] = json!([{"name": "app", "image": "web:1", "volumeMounts": mounts}]);
    node.pod(name, spec)
}

/// The host ID of the root of a pod's container, once it runs.
async fn host_root(node: &Node, pod: &str) -> u32 {
    let security = node.container_config(pod).await.linux.unwrap().security_context.unwrap();
    security.namespace_options.unwrap().userns_options.unwrap().uids[0].host_id
}

async fn await_event(node: &Node, words: &str) {
    let has_words = |event: &Value| event["message"].as_str().is_some_and(|m| m.contains(words));
    eventually(words, || node.api.writes("/events").iter().any(has_words)).await;
}

#[tokio::test]
async fn sandbox_container_and_mounts_get_the_same_mapping() {
    let node = node(1).await;
    let id = node.running(&pod(&node, "web", json!({}))).await;
    let ids = vec![IdMapping { host_id: 65536, container_id: 0, length: 65536 }];
    let mode = NamespaceMode::Pod.into();
    let expected = Some(UserNamespace { mode, uids: ids.clone(), gids: ids.clone() });
    let users = |namespaces: Option<NamespaceOption>| namespaces.unwrap().userns_options;
    for id in [&node.runtime.list_sandboxes().await.unwrap()[0].id, &id] {
        let linux = node.runtime.sandbox_config_of(id).unwrap().linux.unwrap();
        assert_eq!(users(linux.security_context.unwrap().namespace_options), expected);
    }
    let config = node.runtime.config_of(&id).unwrap();
    assert_eq!(users(config.linux.unwrap().security_context.unwrap().namespace_options), expected);
    let mapped = config.mounts.iter().filter(|m| m.uid_mappings == ids && m.gid_mappings == ids);
    let paths = Vec::from_iter(mapped.map(|mount| &mount.container_path));
    assert_eq!(paths, ["/v", "/etc/hosts", "/dev/termination-log"]);

    let plain = node.pod("plain", json!({"containers": [{"name": "app", "image": "web:1"}]}));
    let config = node.container_config(&plain).await;
    assert_eq!(users(config.linux.unwrap().security_context.unwrap().namespace_options), None);
    assert!(config.mounts.iter().all(|mount| mount.uid_mappings.is_empty()));
}

#[tokio::test]
async fn ranges_survive_a_restart_and_are_released_with_their_pods() {
    let mut node = node(2).await;
    let job = pod(&node, "job", json!({"restartPolicy": "Never"}));
    let web = pod(&node, "web", json!({}));
    let of_job = host_root(&node, &job).await;
    let of_web = host_root(&node, &web).await;
    assert_eq!([of_job.min(of_web), of_job.max(of_web)], [1 << 16, 2 << 16]);

    node.restart().await;
    let third = pod(&node, "third", json!({}));
    await_event(&node, "spec.hostUsers cannot be applied: all 2 ID ranges").await;
    let before = node.running(&web).await;
    let sandboxes = node.runtime.list_sandboxes().await.unwrap();
    node.runtime.kill_sandbox(&sandboxes.iter().find(|s| s.name == "web").unwrap().id);
    let is_new = |pod: Option<&Value>| {
        let status = container(pod, 0);
        status["state"]["running"].is_object()
            && status["containerID"] != format!("containerd://{before}")
    };
    node.api.until(&web, "restarted", is_new).await;
    assert_eq!(host_root(&node, &web).await, of_web);

    node.runtime.exit(&node.running(&job).await, 0, "Completed");
    node.api.until(&job, "finished", |pod| phase(pod) == "Succeeded").await;
    assert_eq!(host_root(&node, &third).await, of_job);
    node.api.delete(&web, 30);
    assert_eq!(host_root(&node, &pod(&node, "fourth", json!({}))).await, of_web);
}

#[tokio::test]
async fn support_is_reported_and_required_for_each_handler() {
    let node = node(1).await;
    set_support(&node, "vm", false);
    node.api.put("/apis/node.k8s.io/v1/runtimeclasses/vm", json!({"handler": "vm"}));
    pod(&node, "web", json!({"runtimeClassName": "vm"}));
    await_event(&node, "spec.hostUsers cannot be applied: the pod's runtime handler").await;
    assert!(!node.runtime.calls().iter().any(|call| matches!(call, Call::RunSandbox(..))));
    let handler = |name: &str, users: bool| {
        let features = json!({"recursiveReadOnlyMounts": false, "userNamespaces": users});
        json!({"name": name, "features": features})
    };
    for expected in [json!([handler("", true), handler("vm", false)]), json!([])] {
        let reports = |node: &Value| node["status"]["runtimeHandlers"] == expected;
        node.api.until("/api/v1/nodes/n1", "current", |node| node.is_some_and(reports)).await;
        node.runtime.script(|script| script.handler_features.clear());
    }
}

#[tokio::test]
async fn managed_containerd_uses_runc_instead_of_its_default_handler() {
    let mut node = node(1).await;
    std::fs::create_dir(node.dir.join("containerd")).unwrap();
    node.settings = |config| KubeletConfig { managed_runtime_cni_dir: Some("/".into()), ..config };
    node.restart().await;
    set_support(&node, "runc", true);
    node.running(&pod(&node, "web", json!({}))).await;
    assert_eq!(node.runtime.list_sandboxes().await.unwrap()[0].handler, "runc");
}

#[tokio::test]
async fn container_is_not_restarted_by_a_runtime_that_lost_its_support() {
    let node = node(1).await;
    let id = node.running(&pod(&node, "web", json!({}))).await;
    set_support(&node, "", false);
    node.runtime.exit(&id, 1, "Error");
    await_event(&node, "Error: spec.hostUsers cannot be applied").await;
    assert_eq!(node.runtime.call_count("CreateContainer"), 1);
}
