//! Tests of node-pressure eviction and ephemeral storage limits.

use crate::support::Api;
use crate::{Node, condition, phase};
use nix::mount::{MsFlags, mount};
use rkube_kubelet::KubeletConfig;
use serde_json::{Value, json};

pub fn pairs(name: &str, value: &str) -> Vec<(String, String)> {
    vec![(name.to_owned(), value.to_owned())]
}

fn spec(priority: i64) -> Value {
    let resources = json!({"requests": {"memory": "1Mi"}});
    json!({"priority": priority,
        "containers": [{"name": "app", "image": "web:1", "resources": resources}]})
}

async fn running(api: &Api, pod: &str) {
    api.until(pod, "running", |pod| phase(pod) == "Running").await;
}

#[tokio::test]
async fn lowest_priority_pod_is_evicted_under_memory_pressure() {
    let soft = |config: KubeletConfig| KubeletConfig {
        eviction_soft: pairs("memory.available", "1Ei"),
        eviction_soft_grace_period: pairs("memory.available", "2s"),
        ..config
    };
    let node = Node::start_with(soft).await;
    node.runtime.add_image("web:1");
    let kept = node.pod("kept", spec(2_000_000_000));
    let gone = node.pod("gone", spec(0));
    running(&node.api, &kept).await;
    running(&node.api, &gone).await;
    let evicted = node.api.until(&gone, "evicted", |pod| phase(pod) == "Failed").await;
    assert_eq!(evicted["status"]["reason"], "Evicted");
    let message = evicted["status"]["message"].as_str().unwrap();
    let begin = "The node was low on resource: memory. Threshold quantity: 1Ei, available: ";
    let end = "Container app was using 3Mi, request is 1Mi, has larger consumption of memory. ";
    assert!(message.starts_with(begin) && message.ends_with(end), "{message}");
    let conditions = evicted["status"]["conditions"].as_array().unwrap();
    let target = conditions.iter().find(|c| c["type"] == "DisruptionTarget").unwrap();
    assert_eq!(
        (&target["status"], &target["reason"]),
        (&json!("True"), &json!("TerminationByKubelet"))
    );
    let pressed = |node: Option<&Value>| condition(node, "MemoryPressure") == "True";
    node.api.until("/api/v1/nodes/n1", "under pressure", pressed).await;
    assert_eq!(phase(node.api.get(&kept).as_ref()), "Running");
    let reasons = node.api.reasons();
    assert!(["Evicted", "EvictionThresholdMet"].iter().all(|r| reasons.contains(&(*r).into())));
}

#[tokio::test]
async fn unknown_memory_causes_no_eviction() {
    // Checks are frequent under pressure; the soft threshold's grace period never expires.
    let soft = |config: KubeletConfig| KubeletConfig {
        eviction_hard: pairs("memory.available", "1Mi"),
        eviction_soft: pairs("memory.available", "1Ei"),
        eviction_soft_grace_period: pairs("memory.available", "1h"),
        eviction_transition_seconds: Some(1),
        ..config
    };
    let node = Node::start_with(soft).await;
    node.runtime.add_image("web:1");
    let pod = node.pod("calm", spec(0));
    running(&node.api, &pod).await;
    let pressed = |node: Option<&Value>| condition(node, "MemoryPressure") == "True";
    node.api.until("/api/v1/nodes/n1", "under pressure", pressed).await;
    // The node has a mount namespace of its own.
    let none = None::<&str>;
    mount(Some("/dev/null"), "/proc/meminfo", none, MsFlags::MS_BIND, none).unwrap();
    let relieved = |node: Option<&Value>| condition(node, "MemoryPressure") == "False";
    node.api.until("/api/v1/nodes/n1", "without pressure", relieved).await;
    assert_eq!(phase(node.api.get(&pod).as_ref()), "Running");
    assert!(!node.api.reasons().contains(&"EvictionThresholdMet".into()));
}

#[tokio::test]
async fn pod_exceeding_its_empty_dir_limit_is_evicted() {
    // Checks are frequent under pressure; the soft threshold's grace period never expires.
    let soft = |config: KubeletConfig| KubeletConfig {
        eviction_soft: pairs("memory.available", "1Ei"),
        eviction_soft_grace_period: pairs("memory.available", "1h"),
        ..config
    };
    let node = Node::start_with(soft).await;
    node.runtime.add_image("web:1");
    let mut limited = spec(0);
    limited["volumes"] = json!([{"name": "cache", "emptyDir": {"sizeLimit": "1Mi"}}]);
    limited["containers"][0]["volumeMounts"] = json!([{"name": "cache", "mountPath": "/cache"}]);
    let pod = node.pod("writer", limited);
    running(&node.api, &pod).await;
    let uid = node.api.get(&pod).unwrap()["metadata"]["uid"].as_str().unwrap().to_owned();
    let cache = node.dir.join("pods").join(uid).join("volumes/cache");
    std::fs::write(cache.join("file"), vec![1; 2 << 20]).unwrap();
    let evicted = node.api.until(&pod, "evicted", |pod| phase(pod) == "Failed").await;
    let expected = "Usage of EmptyDir volume \"cache\" exceeds the limit \"1Mi\". ";
    assert_eq!(
        (&evicted["status"]["reason"], &evicted["status"]["message"]),
        (&json!("Evicted"), &json!(expected))
    );
    assert_eq!(
        condition(Some(&evicted), "DisruptionTarget"),
        "",
        "exceeding its own limit is not a disruption"
    );
}
