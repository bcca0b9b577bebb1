//! Tests of claim creation and the retention policy.

use super::{settled, world::World};
use crate::{
    common::{controlled_by, seconds},
    testing::{at, stateful_set},
};
use k8s_openapi::{
    api::{apps::v1::StatefulSet, core::v1::PersistentVolumeClaim},
    apimachinery::pkg::apis::meta::v1::OwnerReference,
};
use serde_json::{from_value, json};

fn with_claims(replicas: i32, when_deleted: &str, when_scaled: &str) -> StatefulSet {
    let mut set = stateful_set(replicas);
    set.spec.volume_claim_templates = from_value(json!([{"metadata": {"name": "data"}}])).unwrap();
    let policy = json!({"whenDeleted": when_deleted, "whenScaled": when_scaled});
    set.spec.persistent_volume_claim_retention_policy = from_value(policy).unwrap();
    set
}

#[test]
fn claims_are_created_before_the_pod_and_reused_by_its_replacement() {
    let mut world = World::new(with_claims(1, "Retain", "Retain"));
    let first = ["revision 1 is nginx:1", "status", "create web-0 of nginx:1 with data-web-0"];
    assert_eq!(world.sync(), first);
    world.claims.remove("data-web-0");
    assert_eq!(world.sync(), ["status", "claims data-web-0 for web-0"]);
    world.settle();
    world.edit(|set| set.spec.replicas = Some(0));
    world.settle();
    world.edit(|set| set.spec.replicas = Some(1));
    assert_eq!(world.sync(), ["status", "create web-0 of nginx:1"]);
}

#[test]
fn claim_owners_follow_the_retention_policy() {
    for (deleted, scaled, kept, taken) in [
        ("Retain", "Retain", "", None),
        ("Delete", "Retain", "StatefulSet web", None),
        ("Retain", "Delete", "", Some("data-web-1 belongs to [Pod web-1]")),
        ("Delete", "Delete", "StatefulSet web", Some("data-web-1 belongs to [Pod web-1]")),
    ] {
        let mut world = settled(with_claims(2, deleted, scaled));
        let owners = world.claims.now["data-web-0"].metadata.owner_references.clone();
        let owners = owners.into_iter().flatten().map(|o| format!("{} {}", o.kind, o.name));
        assert_eq!(owners.collect::<String>(), kept);
        world.edit(|set| set.spec.replicas = Some(1));
        let expected: Vec<_> =
            ["status"].into_iter().chain(taken).chain(["delete web-1"]).collect();
        assert_eq!(world.sync(), expected, "{deleted} {scaled}");
        // Scaling up again before the pod has terminated keeps the claim.
        world.edit(|set| set.spec.replicas = Some(2));
        let back = taken.map(|_| format!("data-web-1 belongs to [{kept}]"));
        let expected: Vec<_> = ["status".to_owned()].into_iter().chain(back).collect();
        assert_eq!(world.sync(), expected, "{deleted} {scaled}");
    }
}

#[test]
fn new_pod_waits_for_deletion_of_claim_owned_by_previous_pod() {
    let mut world = settled(with_claims(1, "Retain", "Delete"));
    world.edit(|set| set.spec.replicas = Some(0));
    world.sync();
    world.pods.remove("web-0");
    world.edit(|set| set.spec.replicas = Some(1));
    assert_eq!(world.sync(), ["status"]);
    let mut claim = world.claims.now["data-web-0"].clone();
    claim.metadata.deletion_timestamp = Some(seconds(at(1)));
    world.claims.put(claim);
    let message = "FailedCreate: create Pod web-0 in StatefulSet web failed error: pvc data-web-0 is being deleted";
    assert_eq!(world.sync(), [message]);
    world.collect();
    assert_eq!(world.sync(), ["create web-0 of nginx:1 with data-web-0"]);
}

#[test]
fn new_set_waits_for_deletion_of_claim_owned_by_former_set() {
    let mut world = World::new(with_claims(1, "Delete", "Retain"));
    let former = controlled_by(&world.set().metadata, "apps/v1", "StatefulSet");
    let mut claim = PersistentVolumeClaim::default();
    claim.metadata.name = Some("data-web-0".into());
    claim.metadata.owner_references = Some(vec![OwnerReference { uid: "former".into(), ..former }]);
    world.claims.put(claim);
    assert_eq!(world.sync(), ["revision 1 is nginx:1", "status"]);
    world.claims.remove("data-web-0");
    assert_eq!(world.sync(), ["create web-0 of nginx:1 with data-web-0"]);
}

#[test]
fn claim_with_another_controller_ignores_retention_policy() {
    let mut world = World::new(with_claims(1, "Delete", "Delete"));
    let other = controlled_by(&world.set().metadata, "example.com/v1", "Backup");
    let other = OwnerReference { uid: "other".into(), ..other };
    let mut claim = PersistentVolumeClaim::default();
    claim.metadata.name = Some("data-web-0".into());
    claim.metadata.owner_references = Some(vec![other]);
    world.claims.put(claim);
    let look = world.sync();
    assert!(look[2].starts_with("ConflictingController: "), "{look:?}");
    assert_eq!(
        [&look[0], &look[1], &look[3]],
        ["revision 1 is nginx:1", "status", "create web-0 of nginx:1"]
    );
    assert_eq!(world.sync(), ["status"]);
}

#[test]
fn a_missing_claim_does_not_keep_a_pod_from_being_replaced() {
    let mut world = World::new(with_claims(1, "Retain", "Retain"));
    world.sync();
    world.claims.remove("data-web-0");
    world.set_image("nginx:2");
    assert_eq!(world.sync(), ["revision 2 is nginx:2", "status", "delete web-0"]);
}
