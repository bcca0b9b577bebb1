//! Tests of rolling updates and the revision history.

use super::{image_of, parallel, settled, world::World};
use crate::testing::stateful_set;
use serde_json::{from_value, json};

#[test]
fn rolling_update_starts_at_highest_ordinal() {
    let mut world = settled(stateful_set(3));
    world.set_image("nginx:2");
    assert_eq!(world.sync(), ["revision 2 is nginx:2", "status", "delete web-2"]);
    assert_eq!(world.sync(), ["status"]);
    world.pods.remove("web-2");
    assert_eq!(world.sync(), ["status", "create web-2 of nginx:2"]);
    world.sync();
    world.report("web-2", "Running", true);
    assert_eq!(world.sync(), ["status", "delete web-1"]);
    world.settle();
    world.set_image("nginx:1");
    assert_eq!(world.sync(), ["revision 3 is nginx:1 again", "status", "delete web-2"]);
}

#[test]
fn ordinals_below_the_partition_are_not_updated() {
    let mut set = stateful_set(3);
    set.spec.ordinals = from_value(json!({"start": 5})).unwrap();
    let mut world = settled(set);
    world.edit(|set| {
        let rolling = json!({"type": "RollingUpdate", "rollingUpdate": {"partition": 2}});
        set.spec.update_strategy = from_value(rolling).unwrap();
    });
    world.set_image("nginx:2");
    assert_eq!(world.sync(), ["revision 2 is nginx:2", "status", "delete web-7"]);
    world.settle();
    let status = world.set().status.unwrap();
    assert_eq!((status.current_replicas, status.updated_replicas), (Some(2), Some(1)));
    world.pods.remove("web-5");
    assert_eq!(world.sync(), ["status", "create web-5 of nginx:1"]);
    world.settle();
    world.pods.remove("web-7");
    assert_eq!(world.sync(), ["status", "create web-7 of nginx:2"]);
}

#[test]
fn on_delete_only_new_pods_have_the_new_template() {
    let mut set = stateful_set(2);
    set.spec.update_strategy = from_value(json!({"type": "OnDelete"})).unwrap();
    let mut world = settled(set);
    world.set_image("nginx:2");
    assert_eq!(world.sync(), ["revision 2 is nginx:2", "status"]);
    world.pods.remove("web-0");
    assert_eq!(world.sync(), ["status", "create web-0 of nginx:2"]);
}

#[test]
fn rolling_update_replaces_up_to_max_unavailable() {
    for (unavailable, gone) in [
        (json!(2), "delete web-4 web-3"),
        (json!("70%"), "delete web-4 web-3 web-2"),
        (json!("1%"), "delete web-4"),
    ] {
        let mut set = parallel(5);
        let rolling = json!({"rollingUpdate": {"partition": 0, "maxUnavailable": unavailable}});
        set.spec.update_strategy = from_value(rolling).unwrap();
        let mut world = settled(set);
        world.set_image("nginx:2");
        assert_eq!(world.sync(), ["revision 2 is nginx:2", "status", gone]);
        assert_eq!(world.sync(), ["status"]);
    }
}

#[test]
fn corrected_template_unblocks_a_stuck_rollout() {
    for (set, fix) in
        [(stateful_set(3), "nginx:3"), (parallel(3), "nginx:3"), (stateful_set(3), "nginx:1")]
    {
        let mut world = settled(set);
        world.set_image("broken");
        world.sync();
        world.pods.remove("web-2");
        world.sync();
        world.report("web-2", "Pending", false);
        assert_eq!(world.sync(), ["status"]);
        world.set_image(fix);
        let now = world.sync();
        assert_eq!(now[1..], ["status", "delete web-2"], "{now:?}");
        world.settle();
        let pods = world.pods.now.values();
        let images =
            pods.map(|pod| pod.spec.as_ref().unwrap().containers[0].image.clone().unwrap());
        assert_eq!(images.collect::<Vec<_>>(), [fix; 3]);
    }
}

#[test]
fn broken_first_template_is_replaced() {
    let mut world = World::new(stateful_set(3));
    world.sync();
    world.report("web-0", "Running", false);
    world.set_image("nginx:2");
    assert_eq!(world.sync(), ["revision 2 is nginx:2", "status", "delete web-0"]);
}

#[test]
fn briefly_unready_pod_does_not_change_the_update_order() {
    let mut world = settled(stateful_set(3));
    world.report("web-1", "Running", false);
    world.set_image("nginx:2");
    assert_eq!(world.sync(), ["revision 2 is nginx:2", "status"]);
    world.report("web-1", "Running", true);
    assert_eq!(world.sync(), ["status", "delete web-2"]);
}

#[test]
fn history_is_kept_within_its_limit() {
    let mut set = stateful_set(1);
    set.spec.revision_history_limit = Some(1);
    let mut world = settled(set);
    for image in ["nginx:2", "nginx:3"] {
        world.set_image(image);
        world.settle();
    }
    let images: Vec<_> = world.revisions.now.values().map(image_of).collect();
    assert_eq!(images.len(), 2);
    assert!(images.contains(&"nginx:2") && images.contains(&"nginx:3"), "{images:?}");
}
