//! Tests of the default seccomp profile, and of a resize below the current memory usage.

use crate::Node;
use rkube_cri::Call;
use rkube_cri::config::security_profile::ProfileType::{RuntimeDefault, Unconfined};
use rkube_kubelet::KubeletConfig;
use serde_json::{Value, json};

#[tokio::test]
async fn seccomp_default_applies_to_containers_without_a_profile() {
    let mut node = Node::start().await;
    let profile = async |node: &Node, name: &str, security: Value| {
        let app = json!({"name": "app", "image": "web:1", "securityContext": security});
        let made = node.container_config(&node.pod(name, json!({"containers": [app]}))).await;
        made.linux.unwrap().security_context.unwrap().seccomp.unwrap().profile_type()
    };
    assert_eq!(profile(&node, "before", json!({})).await, Unconfined);
    node.settings = |config| KubeletConfig { seccomp_default: true, ..config };
    node.restart().await;
    assert_eq!(profile(&node, "plain", json!({})).await, RuntimeDefault);
    assert_eq!(profile(&node, "privileged", json!({"privileged": true})).await, Unconfined);
    let own = json!({"seccompProfile": {"type": "Unconfined"}});
    assert_eq!(profile(&node, "own", own).await, Unconfined);
}

/// Containers of the fake runtime use 3 MiB.
#[tokio::test]
async fn a_memory_limit_is_not_lowered_below_what_is_in_use() {
    let node = Node::start().await;
    let app = |limit: &str| json!([{"name": "app", "image": "web:1", "resources": {"limits": {"memory": limit}}}]);
    let path = node.pod("p", json!({"containers": app("8Mi")}));
    node.running(&path).await;
    for (limit, expected) in [
        ("2Mi", r#"container \"app\" memory limit (2097152) below current usage (3145728)"#),
        ("4Mi", r#""limits":{"memory":"4Mi"}"#),
    ] {
        let mut pod = node.api.get(&path).unwrap();
        pod["spec"]["containers"] = app(limit);
        node.api.put(&path, pod);
        let has_expected = |pod: &Value| pod["status"].to_string().contains(expected);
        node.api.until(&path, expected, |pod| pod.is_some_and(has_expected)).await;
    }
    let updates = node.runtime.calls().into_iter().filter(|call| matches!(call, Call::Update(..)));
    assert_eq!(Vec::from_iter(updates), [Call::Update("app".into(), 4 << 20)]);
}
