//! Tests of pod creation, deletion and ownership, and of the status.

use super::{describe, parallel, settled, world::World};
use crate::{
    common::seconds,
    testing::{at, stateful_set},
};
use serde_json::json;

#[test]
fn pods_are_created_in_order_and_deleted_in_reverse() {
    let mut world = World::new(stateful_set(2));
    assert_eq!(world.sync(), ["revision 1 is nginx:1", "status", "create web-0 of nginx:1"]);
    assert_eq!(world.sync(), ["status"], "the second waits for the first");
    world.report("web-0", "Running", false);
    assert_eq!(world.sync(), [""; 0]);
    world.report("web-0", "Running", true);
    assert_eq!(world.sync(), ["status", "create web-1 of nginx:1"]);
    world.settle();
    world.edit(|set| set.spec.replicas = Some(0));
    assert_eq!(world.sync(), ["status", "delete web-1"]);
    assert_eq!(world.sync(), ["status"], "the first waits for the second");
    world.pods.remove("web-1");
    assert_eq!(world.sync(), ["status", "delete web-0"]);
}

#[test]
fn status_reports_replica_counts_and_revisions() {
    let mut world = settled(stateful_set(2));
    let status = |world: &World| json!(world.set().status);
    let first = world.revisions.now.keys().next().unwrap().clone();
    let expected = json!({
        "availableReplicas": 2, "collisionCount": 0, "currentReplicas": 2, "currentRevision": first,
        "observedGeneration": 1, "readyReplicas": 2, "replicas": 2, "updateRevision": first,
        "updatedReplicas": 2,
    });
    assert_eq!(status(&world), expected);
    world.set_image("nginx:2");
    world.sync();
    world.sync();
    let second = world.revisions.now.keys().find(|name| **name != first).unwrap().clone();
    let expected = json!({
        "availableReplicas": 2, "collisionCount": 0, "currentReplicas": 1, "currentRevision": first,
        "observedGeneration": 2, "readyReplicas": 2, "replicas": 2, "updateRevision": second,
    });
    assert_eq!(status(&world), expected);
    world.settle();
    assert_eq!(status(&world)["currentRevision"], second.as_str());
}

#[test]
fn parallel_set_does_not_wait_between_pods() {
    let mut world = World::new(parallel(3));
    let first = ["revision 1 is nginx:1", "status", "create web-0 web-1 web-2 of nginx:1"];
    assert_eq!(world.sync(), first);
    world.edit(|set| set.spec.replicas = Some(1));
    assert_eq!(world.sync(), ["status", "delete web-2 web-1"]);
}

#[test]
fn terminating_pod_on_unreachable_node_is_not_replaced() {
    for set in [stateful_set(2), parallel(2)] {
        let mut world = settled(set);
        // Its node is unreachable: the pod is terminating, and no kubelet confirms that it has stopped.
        world.change("web-0", |pod| pod.metadata.deletion_timestamp = Some(seconds(at(1))));
        assert_eq!(world.sync(), ["status"]);
        world.time += 1_000_000;
        assert_eq!(world.sync(), [""; 0]);
        world.pods.remove("web-0");
        assert_eq!(world.sync(), ["status", "create web-0 of nginx:1"]);
    }
}

#[test]
fn terminal_pods_are_recreated() {
    for phase in ["Failed", "Succeeded"] {
        let mut world = settled(stateful_set(2));
        world.report("web-0", phase, false);
        assert_eq!(world.sync(), ["status", "delete web-0"]);
        assert_eq!(world.sync(), ["status", "create web-0 of nginx:1"]);
    }
}

#[test]
fn pod_must_be_ready_for_min_ready_seconds() {
    let mut set = stateful_set(2);
    set.spec.min_ready_seconds = Some(10);
    let mut world = World::new(set);
    world.sync();
    world.report("web-0", "Running", true);
    world.deliver_all();
    let plan = world.reconcile();
    assert_eq!(plan.actions.iter().map(describe).collect::<Vec<_>>(), ["status"]);
    assert_eq!(plan.recheck_after, Some(std::time::Duration::from_secs(10)));
    world.time += 10;
    assert_eq!(world.sync(), ["status", "create web-1 of nginx:1"]);
}

#[test]
fn pods_are_adopted_by_name_and_released_by_label() {
    let mut world = settled(stateful_set(1));
    world.change("web-0", |pod| pod.metadata.owner_references = None);
    assert_eq!(world.sync(), ["adopt web-0"]);
    let label = "statefulset.kubernetes.io/pod-name";
    world.change("web-0", |pod| drop(pod.metadata.labels.as_mut().unwrap().remove(label)));
    let labels = json!({"apps.kubernetes.io/pod-index": "0", label: "web-0"});
    assert_eq!(world.sync(), [format!("label web-0 {labels}")]);
    world.settle();
    world.change("web-0", |pod| pod.metadata.labels = None);
    assert_eq!(world.sync(), ["release web-0"]);
    let taken = "FailedCreate: create Pod web-0 in StatefulSet web failed error: a pod with this name exists \
         and is not owned by the StatefulSet";
    assert_eq!(world.sync(), ["status", taken]);
    world.pods.remove("web-0");
    assert_eq!(world.sync(), ["create web-0 of nginx:1"]);
}

#[test]
fn terminating_set_only_updates_status() {
    let mut world = settled(stateful_set(2));
    world.edit(|set| set.metadata.deletion_timestamp = Some(seconds(at(1))));
    world.set_image("nginx:2");
    world.pods.remove("web-1");
    assert_eq!(world.sync(), ["status"]);
    assert_eq!(world.revisions.now.len(), 1);
}
