//! Tests of where pods with claims are scheduled, and of the unschedulable messages.

use crate::plan::{Decision, Planner};
use crate::pod::info;
use crate::reason::ClusterEvents;
use crate::snapshot::{Snapshot, tests as fixture};
use crate::volumes::tests::{bound, claim, class, set_claim, set_volume, using, volume, volume_on};
use serde_json::{Value, json};

const GIB: i64 = 1 << 30;

/// A cluster with a class for static volumes and the built-in local class. Each node has the given GiB free for local
/// volumes.
fn cluster(nodes: &[(&str, i64)]) -> Snapshot {
    let mut s = Snapshot::default();
    for (name, free) in nodes {
        let mut node = fixture::node(name, "4");
        let free = (free * GIB).to_string();
        node["metadata"]["annotations"] = json!({"local.rkube.io/free-bytes": free});
        let node = serde_json::from_value(node).unwrap();
        s.set_node(&node);
        assert!(s.set_volume_capacity(&node));
    }
    class(&mut s, "disks", json!({}));
    class(&mut s, "local", json!({"provisioner": "local.rkube.io"}));
    s
}

/// Schedules a pod. Returns its node and the volumes chosen for its claims, or the reason why it is unschedulable.
fn decide(s: &mut Snapshot, pod: Value) -> Result<(String, Vec<(String, String)>), String> {
    match Planner::default().cycle(s, &[info(pod)]).remove(0) {
        Decision::Unschedulable { fit_error, .. } => Err(fit_error.message()),
        Decision::Bind { pod, node } => {
            let promised = s.volumes().promised(&pod.uid).iter().map(|choice| {
                let volume = choice.volume.as_deref().unwrap_or("new");
                (choice.claim.name.clone(), volume.to_owned())
            });
            Ok((node.to_string(), promised.collect()))
        }
    }
}

fn gets(node: &str, promised: &[(&str, &str)]) -> Result<(String, Vec<(String, String)>), String> {
    let owned = promised.iter().map(|(claim, volume)| ((*claim).into(), (*volume).into()));
    Ok((node.into(), owned.collect()))
}

#[test]
fn a_bound_claim_restricts_the_pod_to_the_nodes_of_its_volume() {
    let mut s = cluster(&[("a", 0), ("b", 0), ("c", 0)]);
    set_volume(&mut s, volume_on("b", "v", "1Gi", "local"));
    set_claim(&mut s, bound("data", "1Gi", "local", "v"));
    assert_eq!(decide(&mut s, using("p", &["data"])), gets("b", &[]));
    s.remove_node("b");
    let why = decide(&mut s, using("q", &["data"])).unwrap_err();
    assert_eq!(
        why,
        "0/2 nodes are available: 2 node(s) didn't match PersistentVolume's node affinity. a: volume v of \
         claim data is not accessible from this node, c: volume v of claim data is not accessible from \
         this node"
    );
    s.volumes_mut().set_volume("v", None);
    let why = decide(&mut s, using("q", &["data"])).unwrap_err();
    assert!(why.contains("bound to non-existent pv(s)"), "{why}");
}

#[test]
fn smallest_matching_volume_is_reserved_for_one_claim() {
    let mut s = cluster(&[("a", 0), ("b", 0)]);
    for (node, name, size) in [("a", "small", "1Gi"), ("a", "large", "9Gi"), ("b", "other", "5Gi")]
    {
        set_volume(&mut s, volume_on(node, name, size, "disks"));
    }
    for (name, size) in [("x", "2Gi"), ("y", "1Gi"), ("z", "1Gi")] {
        set_claim(&mut s, claim(name, size, "disks"));
    }
    // Only node `a` has two volumes.
    assert_eq!(
        decide(&mut s, using("p", &["x", "y"])),
        gets("a", &[("y", "small"), ("x", "large")])
    );
    assert_eq!(decide(&mut s, using("q", &["z"])), gets("b", &[("z", "other")]));
    set_claim(&mut s, claim("more", "1Gi", "disks"));
    let why = decide(&mut s, using("r", &["more"])).unwrap_err();
    assert!(
        why.starts_with(
            "0/2 nodes are available: 2 node(s) didn't find available persistent volumes to bind. a: no \
             available volume matches claim more, and class disks has no provisioner"
        ),
        "{why}"
    );
    assert!(s.forget("q"), "its binding was abandoned");
    assert_eq!(decide(&mut s, using("r", &["more"])), gets("b", &[("more", "other")]));
}

#[test]
fn pods_that_share_a_claim_use_the_same_assumed_volume() {
    let mut s = cluster(&[("a", 9), ("b", 9)]);
    set_claim(&mut s, claim("data", "1Gi", "local"));
    let first = decide(&mut s, using("p", &["data"]));
    assert_eq!(decide(&mut s, using("q", &["data"])), first);
    s.forget("p");
    assert_eq!(decide(&mut s, using("r", &["data"])), first, "one still counts on it");
}

#[test]
fn local_capacity_is_not_overcommitted() {
    let mut s = cluster(&[("n1", 10)]);
    for (name, size) in [("a", "6Gi"), ("b", "6Gi"), ("c", "4Gi")] {
        set_claim(&mut s, claim(name, size, "local"));
    }
    assert_eq!(decide(&mut s, using("p", &["a"])), gets("n1", &[("a", "new")]));
    let why = decide(&mut s, using("q", &["b"])).unwrap_err();
    assert_eq!(
        why,
        "0/1 nodes are available: 1 node(s) did not have enough free storage. n1: 4 GiB free for volumes, \
         claim b requests 6 GiB"
    );
    assert_eq!(decide(&mut s, using("r", &["c"])), gets("n1", &[("c", "new")]));
    // Provisioning that an earlier scheduler requested counts too, and a bound claim no longer does.
    for name in ["p", "r"] {
        s.forget(name);
    }
    let mut selected = claim("a", "6Gi", "local");
    selected["metadata"]["annotations"] = json!({"volume.kubernetes.io/selected-node": "n1"});
    set_claim(&mut s, selected);
    assert!(decide(&mut s, using("q", &["b"])).is_err());
    set_claim(&mut s, bound("a", "6Gi", "local", "v"));
    assert_eq!(decide(&mut s, using("q", &["b"])), gets("n1", &[("b", "new")]));
    s.forget("q");
    set_claim(&mut s, claim("d", "1Gi", "local"));
    let why = decide(&mut s, using("t", &["b", "c", "d"])).unwrap_err();
    assert!(why.ends_with("n1: 5 GiB free for volumes, claim b requests 6 GiB"), "{why}");
}

#[test]
fn provisioning_in_progress_pins_pod_to_selected_node() {
    let mut s = cluster(&[("a", 9), ("b", 0)]);
    let mut selected = claim("data", "1Gi", "local");
    selected["metadata"]["annotations"] = json!({"volume.kubernetes.io/selected-node": "b"});
    set_claim(&mut s, selected.clone());
    assert_eq!(decide(&mut s, using("p", &["data"])), gets("b", &[("data", "new")]));
    s.forget("p");
    s.remove_node("b");
    assert_eq!(decide(&mut s, using("p", &["data"])), gets("a", &[("data", "new")]));
}

#[test]
fn a_pre_bound_volume_is_chosen_for_its_claim() {
    let mut s = cluster(&[("a", 9), ("b", 9)]);
    let mut meant = volume_on("b", "v", "5Gi", "local");
    meant["spec"]["claimRef"] = json!({"namespace": "default", "name": "data", "uid": "data-uid"});
    set_volume(&mut s, meant);
    set_claim(&mut s, claim("data", "1Gi", "local"));
    assert_eq!(decide(&mut s, using("p", &["data"])), gets("b", &[("data", "v")]));
}

#[test]
fn csi_storage_capacity_is_respected() {
    let mut s = cluster(&[("a", 0), ("b", 0)]);
    class(&mut s, "csi", json!({"provisioner": "csi.example.com"}));
    set_claim(&mut s, claim("data", "5Gi", "csi"));
    assert!(decide(&mut s, using("p", &["data"])).is_ok(), "nothing is known of the driver");
    s.forget("p");
    let driver =
        json!({"metadata": {"name": "csi.example.com"}, "spec": {"storageCapacity": true}});
    let driver = serde_json::from_value(driver).unwrap();
    s.volumes_mut().set_driver("csi.example.com", Some(driver));
    let why = decide(&mut s, using("p", &["data"])).unwrap_err();
    assert!(why.contains("a: reports no storage capacity, claim data requests 5 GiB"), "{why}");
    for (node, size) in [("a", "1Gi"), ("b", "6Gi")] {
        let capacity = json!({"metadata": {"name": node, "namespace": "x"}, "storageClassName": "csi",
            "capacity": size, "nodeTopology": {"matchLabels": {"kubernetes.io/hostname": node}}});
        let key = rkube_runtime::ObjectKey::new("x", node);
        let capacity = serde_json::from_value(capacity).unwrap();
        s.volumes_mut().set_capacity(&key, Some(capacity));
    }
    assert_eq!(decide(&mut s, using("p", &["data"])), gets("b", &[("data", "new")]));
}

#[test]
fn a_storage_class_can_restrict_the_nodes() {
    let mut s = cluster(&[("a", 0), ("b", 0)]);
    let here = json!([{"key": "kubernetes.io/hostname", "values": ["b"]}]);
    let allowed = json!([{"matchLabelExpressions": here}]);
    class(&mut s, "csi", json!({"provisioner": "x", "allowedTopologies": allowed}));
    set_claim(&mut s, claim("data", "5Gi", "csi"));
    assert_eq!(decide(&mut s, using("p", &["data"])), gets("b", &[("data", "new")]));
}

#[test]
fn unusable_claims_make_pod_unschedulable_on_all_nodes() {
    let mut s = cluster(&[("a", 9), ("b", 9)]);
    class(&mut s, "now", json!({"volumeBindingMode": "Immediate"}));
    set_claim(&mut s, claim("soon", "1Gi", "now"));
    set_claim(&mut s, claim("odd", "1Gi", "none-such"));
    let mut lost = bound("lost", "1Gi", "local", "v");
    lost["status"]["phase"] = "Lost".into();
    set_claim(&mut s, lost);
    let mut going = claim("going", "1Gi", "local");
    going["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
    set_claim(&mut s, going);
    let unbound = "pod has unbound immediate PersistentVolumeClaims";
    for (claims, why) in [
        (vec!["none"], "persistentvolumeclaim \"none\" not found".to_owned()),
        (vec!["soon"], format!("{unbound} (soon)")),
        (vec!["odd", "soon"], format!("{unbound} (odd: storage class none-such not found, soon)")),
        (
            vec!["lost"],
            "persistentvolumeclaim \"lost\" bound to non-existent persistentvolume \"v\"".into(),
        ),
        (vec!["going"], "persistentvolumeclaim \"going\" is being deleted".into()),
    ] {
        let result = decide(&mut s, using("p", &claims));
        assert_eq!(result, Err(format!("0/2 nodes are available: {why}.")));
    }
    let pod = info(using("p", &["none"]));
    let Decision::Unschedulable { fit_error, .. } =
        Planner::default().cycle(&mut s, &[pod]).remove(0)
    else {
        panic!("there is no such claim")
    };
    assert_eq!(fit_error.helped_by(), ClusterEvents::VOLUMES_CHANGED);
}

#[test]
fn an_ephemeral_claim_must_be_owned_by_the_pod() {
    let mut s = cluster(&[("a", 9)]);
    let mut pod = fixture::pod("p", "100m");
    pod["spec"]["volumes"] = json!([{"name": "v", "ephemeral": {}}]);
    let waiting = "0/1 nodes are available: waiting for ephemeral volume controller to create the \
                   persistentvolumeclaim \"p-v\".";
    assert_eq!(decide(&mut s, pod.clone()), Err(waiting.into()));
    let mut own = claim("p-v", "1Gi", "local");
    set_claim(&mut s, own.clone());
    assert!(decide(&mut s, pod.clone()).unwrap_err().contains("was not created for pod default/p"));
    own["metadata"]["ownerReferences"] =
        json!([{"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": "p", "controller": true}]);
    set_claim(&mut s, own);
    assert_eq!(decide(&mut s, pod), gets("a", &[("p-v", "new")]));
}

#[test]
fn volume_choice_matches_the_binder() {
    let mut s = cluster(&[("a", 0)]);
    let mut shared = volume("b", "2Gi", "disks");
    shared["spec"]["accessModes"] = json!(["ReadWriteOnce", "ReadOnlyMany"]);
    let all = [
        shared,
        volume("d", "2Gi", "disks"),
        volume("c", "2Gi", "disks"),
        volume("a", "3Gi", "disks"),
    ];
    let typed: Vec<_> = all.iter().map(|v| serde_json::from_value(v.clone()).unwrap()).collect();
    all.into_iter().for_each(|volume| set_volume(&mut s, volume));
    let wanted = claim("data", "1Gi", "disks");
    set_claim(&mut s, wanted.clone());
    let wanted = serde_json::from_value(wanted).unwrap();
    let smallest = rkube_api::claims::smallest(&typed, &wanted).unwrap();
    let smallest = smallest.metadata.name.as_deref().unwrap();
    assert_eq!(decide(&mut s, using("p", &["data"])), gets("a", &[("data", smallest)]));
}
