//! Tests of pod creation, deletion and ownership, and of the status.

use super::{parallel, say, settled, world::World};
use crate::{
    common::seconds,
    testing::{at, stateful_set},
};
use serde_json::json;

#[test]
fn pods_come_one_after_the_other_and_go_the_other_way_round() {
    let mut world = World::new(stateful_set(2));
    assert_eq!(world.look(), ["revision 1 is nginx:1", "status", "create web-0 of nginx:1"]);
    assert_eq!(world.look(), ["status"], "the second waits for the first");
    world.report("web-0", "Running", false);
    assert_eq!(world.look(), [""; 0]);
    world.report("web-0", "Running", true);
    assert_eq!(world.look(), ["status", "create web-1 of nginx:1"]);
    world.settle();
    world.edit(|set| set.spec.replicas = Some(0));
    assert_eq!(world.look(), ["status", "delete web-1"]);
    assert_eq!(world.look(), ["status"], "the first waits for the second");
    world.pods.remove("web-1");
    assert_eq!(world.look(), ["status", "delete web-0"]);
}

#[test]
fn the_status_counts_and_names_revisions() {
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
    world.look();
    world.look();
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
fn a_parallel_set_waits_for_nobody() {
    let mut world = World::new(parallel(3));
    let first = ["revision 1 is nginx:1", "status", "create web-0 web-1 web-2 of nginx:1"];
    assert_eq!(world.look(), first);
    world.edit(|set| set.spec.replicas = Some(1));
    assert_eq!(world.look(), ["status", "delete web-2 web-1"]);
}

#[test]
fn a_set_waits_for_a_pod_that_nobody_has_seen_end() {
    for set in [stateful_set(2), parallel(2)] {
        let mut world = settled(set);
        // Its node is unreachable: the pod is terminating, and no kubelet confirms that it has stopped.
        world.change("web-0", |pod| pod.metadata.deletion_timestamp = Some(seconds(at(1))));
        assert_eq!(world.look(), ["status"]);
        world.time += 1_000_000;
        assert_eq!(world.look(), [""; 0]);
        world.pods.remove("web-0");
        assert_eq!(world.look(), ["status", "create web-0 of nginx:1"]);
    }
}

#[test]
fn ended_pods_are_made_again() {
    for phase in ["Failed", "Succeeded"] {
        let mut world = settled(stateful_set(2));
        world.report("web-0", phase, false);
        assert_eq!(world.look(), ["status", "delete web-0"]);
        assert_eq!(world.look(), ["status", "create web-0 of nginx:1"]);
    }
}

#[test]
fn a_pod_must_be_ready_for_long_enough() {
    let mut set = stateful_set(2);
    set.spec.min_ready_seconds = Some(10);
    let mut world = World::new(set);
    world.look();
    world.report("web-0", "Running", true);
    world.tell_all();
    let plan = world.reconcile();
    assert_eq!(plan.actions.iter().map(say).collect::<Vec<_>>(), ["status"]);
    assert_eq!(plan.recheck_after, Some(std::time::Duration::from_secs(10)));
    world.time += 10;
    assert_eq!(world.look(), ["status", "create web-1 of nginx:1"]);
}

#[test]
fn pods_are_adopted_by_name_and_let_go_by_label() {
    let mut world = settled(stateful_set(1));
    world.change("web-0", |pod| pod.metadata.owner_references = None);
    assert_eq!(world.look(), ["adopt web-0"]);
    let label = "statefulset.kubernetes.io/pod-name";
    world.change("web-0", |pod| drop(pod.metadata.labels.as_mut().unwrap().remove(label)));
    let labels = json!({"apps.kubernetes.io/pod-index": "0", label: "web-0"});
    assert_eq!(world.look(), [format!("label web-0 {labels}")]);
    world.settle();
    world.change("web-0", |pod| pod.metadata.labels = None);
    assert_eq!(world.look(), ["release web-0"]);
    let taken = "FailedCreate: create Pod web-0 in StatefulSet web failed error: a pod with this name exists \
         and is not owned by the StatefulSet";
    assert_eq!(world.look(), ["status", taken]);
    world.pods.remove("web-0");
    assert_eq!(world.look(), ["create web-0 of nginx:1"]);
}

#[test]
fn a_set_that_goes_away_does_nothing_more() {
    let mut world = settled(stateful_set(2));
    world.edit(|set| set.metadata.deletion_timestamp = Some(seconds(at(1))));
    world.set_image("nginx:2");
    world.pods.remove("web-1");
    assert_eq!(world.look(), ["status"]);
    assert_eq!(world.revisions.now.len(), 1);
}
