//! Tests of ResourceClaims, including restarts of the driver and the agent. The test plays the scheduler.

use crate::devices::{wait_for_event, waits};
use crate::eviction::pairs;
use crate::support::eventually;
use crate::{Node, container, phase};
use rkube_cri::Call;
use rkube_device_driver::Serving;
use rkube_device_driver::dra::{DRIVER, Gadgets, Mode};
use rkube_kubelet::KubeletConfig;
use serde_json::{Value, json};

const CLAIM: &str = "/apis/resource.k8s.io/v1/namespaces/default/resourceclaims/c";

/// A node whose runtime uses CDI, and a claim that is reserved for the pods `first` and `second`.
async fn start() -> (Node, Gadgets) {
    let node = Node::start().await;
    node.runtime.script(|script| script.features.cdi = true);
    let status = json!({"reservedFor": [{"uid": "first"}, {"uid": "second"}],
        "allocation": {"devices": {"results": [{"driver": DRIVER}]}}});
    node.api.put(CLAIM, json!({"metadata": {"uid": "c1"}, "status": status}));
    let gadgets = Gadgets::new(node.dir.join("cdi"));
    (node, gadgets)
}

fn plug(node: &Node, gadgets: &Gadgets) -> Serving {
    gadgets.serve(&node.dir.join("kubelet"))
}

fn claiming(node: &Node, name: &str) -> String {
    let path = format!("/api/v1/namespaces/default/pods/{name}");
    let spec = json!({"nodeName": "n1", "restartPolicy": "OnFailure",
        "resourceClaims": [{"name": "g", "resourceClaimName": "c"}],
        "containers": [{"name": "app", "image": "web:1", "resources": {"claims": [{"name": "g"}]}}]});
    let pod = json!({"metadata": {"uid": name}, "spec": spec, "status": {"phase": "Pending"}});
    node.api.put(&path, pod);
    path
}

async fn has_device(node: &Node, pod: &str) {
    let names = node.container_config(pod).await.cdi_devices.into_iter().map(|device| device.name);
    assert_eq!(Vec::from_iter(names), [format!("{DRIVER}/gadget=c1")]);
}

async fn delete(node: &Node, pod: &str) {
    node.api.delete(pod, 30);
    node.api.until(pod, "gone", |pod| pod.is_none()).await;
}

#[tokio::test]
async fn a_shared_claim_outlives_restarts_and_is_unprepared_after_its_last_pod() {
    let (mut node, gadgets) = start().await;
    let serving = plug(&node, &gadgets);
    let [first, second] = ["first", "second"].map(|name| claiming(&node, name));
    has_device(&node, &first).await;
    has_device(&node, &second).await;

    drop(serving);
    node.restart().await;
    delete(&node, &first).await;
    node.runtime.exit(&node.running(&second).await, 1, "Error");
    node.api.until(&second, "restarted", |pod| container(pod, 0)["restartCount"] == 1).await;
    has_device(&node, &second).await;

    let _serving = plug(&node, &gadgets);
    delete(&node, &second).await;
    assert_eq!(gadgets.calls(), ["Prepare c", "Prepare c", "Unprepare c"]);
}

#[tokio::test]
async fn a_recreated_claim_is_prepared_after_the_old_one_is_unprepared() {
    let (node, gadgets) = start().await;
    let _serving = plug(&node, &gadgets);
    let first = claiming(&node, "first");
    has_device(&node, &first).await;
    let mut claim = node.api.get(CLAIM).unwrap();
    claim["metadata"]["uid"] = "c2".into();
    node.api.put(CLAIM, claim);
    let second = claiming(&node, "second");
    waits(&node, &second, "same name c and different UID c1 still exists").await;
    delete(&node, &first).await;
    node.running(&second).await;
    assert_eq!(gadgets.calls(), ["Prepare c", "Unprepare c", "Prepare c"]);
}

#[tokio::test]
async fn pod_start_and_completion_wait_for_the_driver() {
    let (node, gadgets) = start().await;
    gadgets.set(Mode::Fails);
    let _serving = plug(&node, &gadgets.clone().beta());
    let pod = claiming(&node, "first");
    waits(&node, &pod, "Prepare is jammed").await;
    assert!(!node.runtime.calls().iter().any(|call| matches!(call, Call::RunSandbox(..))));
    gadgets.set(Mode::Works);
    has_device(&node, &pod).await;

    gadgets.set(Mode::Fails);
    node.runtime.exit(&node.running(&pod).await, 0, "Completed");
    wait_for_event(&node, "Unprepare is jammed").await;
    let has_exited = |pod: Option<&Value>| container(pod, 0)["state"]["terminated"].is_object();
    assert_eq!(phase(Some(&node.api.until(&pod, "exited", has_exited).await)), "Running");
    gadgets.set(Mode::Works);
    node.api.until(&pod, "ended", |pod| phase(pod) == "Succeeded").await;
}

#[tokio::test]
async fn restarted_agent_unprepares_a_claim_whose_prepare_call_hung() {
    let (mut node, gadgets) = start().await;
    gadgets.set(Mode::Hangs);
    let _serving = plug(&node, &gadgets);
    let pod = claiming(&node, "first");
    eventually("the driver is called", || !gadgets.calls().is_empty()).await;
    node.stop().await;
    gadgets.set(Mode::Works);
    node.api.delete(CLAIM, 0);
    node.run();
    delete(&node, &pod).await;
    assert_eq!(gadgets.calls(), ["Prepare c", "Unprepare c"]);
}

#[tokio::test]
async fn pod_whose_driver_never_registered_can_be_deleted() {
    let (node, _) = start().await;
    let pod = claiming(&node, "first");
    waits(&node, &pod, &format!("DRA driver {DRIVER} is not registered")).await;
    delete(&node, &pod).await;
}

#[tokio::test]
async fn container_does_not_start_if_the_runtime_would_ignore_its_cdi_device() {
    let (node, gadgets) = start().await;
    node.runtime.script(|script| script.features.cdi = false);
    let _serving = plug(&node, &gadgets);
    waits(&node, &claiming(&node, "first"), "container runtime, and no CDI spec in").await;
}

#[tokio::test]
async fn evicted_pod_waiting_for_its_driver_does_not_block_further_evictions() {
    let (mut node, gadgets) = start().await;
    let serving = plug(&node, &gadgets);
    let first = claiming(&node, "first");
    let spec = json!({"priority": 1, "containers": [{"name": "other", "image": "web:1"}]});
    let next = node.pod("next", spec);
    has_device(&node, &first).await;
    node.running(&next).await;
    drop(serving);
    node.settings =
        |config| KubeletConfig { eviction_hard: pairs("pid.available", "1Ei"), ..config };
    node.restart().await;
    node.api.until(&next, "evicted", |pod| phase(pod) == "Failed").await;
    assert_eq!(phase(node.api.get(&first).as_ref()), "Running");
    let _serving = plug(&node, &gadgets);
    node.api.until(&first, "evicted", |pod| phase(pod) == "Failed").await;
}
