//! Tests of verdicts and their budget.

use super::*;
use crate::plan::{Decision, Planner};
use crate::pod::info;
use crate::snapshot::tests::{node, pod, set};
use rkube_wire::diagnostics::Shortage;
use serde_json::{Value, json};

fn error_of(snapshot: &mut Snapshot, pod: &Arc<PodInfo>) -> FitError {
    match Planner::default().cycle(snapshot, std::slice::from_ref(pod)).remove(0) {
        Decision::Unschedulable { fit_error, .. } => fit_error,
        Decision::Bind { node, .. } => panic!("the pod fits {node}"),
    }
}

fn verdict(snapshot: &mut Snapshot, pod: Value) -> Verdict {
    let pod = info(pod);
    judge(&pod, &error_of(snapshot, &pod), snapshot)
}

fn cpu(requested: i64, free: i64, largest_allocatable: i64) -> Obstacle {
    Obstacle::Insufficient(Shortage {
        resource: "cpu".into(),
        requested,
        free,
        largest_allocatable,
    })
}

#[test]
fn groups_list_every_obstacle_of_their_closest_node() {
    let mut s = Snapshot::default();
    set(&mut s, node("busy", "4"));
    s.place(info(pod("other", "3500m")), "busy");
    set(&mut s, node("small", "2"));
    let mut reserved = node("reserved", "1");
    reserved["spec"] = json!({"unschedulable": true, "taints": [
        {"key": "node.kubernetes.io/unschedulable", "effect": "NoSchedule"},
        {"key": "team", "value": "a", "effect": "NoExecute"}]});
    set(&mut s, reserved);
    let found = verdict(&mut s, pod("p", "3"));
    let taint =
        Obstacle::Taint { key: "team".into(), value: "a".into(), effect: "NoExecute".into() };
    let group = |nodes, name: &str, obstacles| NodeGroup { nodes, closest: name.into(), obstacles };
    let expected = [
        group(2, "small", vec![cpu(3000, 2000, 4000)]),
        group(1, "reserved", vec![Obstacle::Cordoned, taint, cpu(3000, 1000, 1000)]),
    ];
    assert_eq!(found.groups, expected);
    assert_eq!(found.reasons[0], ReasonCount { reason: "Insufficient cpu".into(), nodes: 2 });
    assert_eq!((found.nodes, found.preemption), (3, Preemption::NoVictims));
}

#[test]
fn misspelt_selector_gets_the_nearest_values_and_keys() {
    let mut s = Snapshot::default();
    for (name, disk) in [("a", "nvme"), ("b", "ssd")] {
        let mut labelled = node(name, "1");
        labelled["metadata"]["labels"] = json!({"disk": disk, "example.com/zone": "1", "os": "x"});
        set(&mut s, labelled);
    }
    for (key, existing, similar) in [
        ("disk", vec!["ssd", "nvme"], vec![]),
        ("dsik", vec![], vec!["disk"]),
        ("zone", vec![], vec!["example.com/zone"]),
    ] {
        let mut selecting = pod("p", "1");
        selecting["spec"]["nodeSelector"] = json!({key: "sdd", "os": "x"});
        let found = verdict(&mut s, selecting);
        let expected = json!([{"type": "NodeLabel", "isAffinity": false, "key": key, "operator": "In",
            "values": ["sdd"], "matchingNodes": 0, "existingValues": existing, "similarKeys": similar}]);
        assert_eq!(json!(found.groups[0].obstacles), expected);
        assert_eq!(found.preemption, Preemption::NotHelpful);
    }
}

#[test]
fn preemption_and_nominated_pods_are_reported() {
    let mut s = Snapshot::default();
    set(&mut s, node("n", "2"));
    s.place(info(pod("low", "1")), "n");
    let mut high = pod("high", "2");
    high["spec"]["priority"] = 9.into();
    let mut polite = high.clone();
    polite["spec"]["preemptionPolicy"] = "Never".into();
    assert_eq!(verdict(&mut s, polite).preemption, Preemption::Disabled);
    assert_eq!(verdict(&mut s, high).preemption, Preemption::Nominated { node: "n".into() });
    assert_eq!(verdict(&mut s, pod("late", "500m")).groups[0].obstacles, [cpu(500, 0, 2000)]);
}

#[test]
fn missing_claim_applies_to_all_nodes() {
    let mut s = Snapshot::default();
    set(&mut s, node("n", "1"));
    let mut claiming = pod("p", "1");
    claiming["spec"]["volumes"] =
        json!([{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]);
    let found = verdict(&mut s, claiming);
    let [Obstacle::Volume { message, .. }] = &found.groups[0].obstacles[..] else {
        panic!("{found:?}")
    };
    assert!(message.contains("\"data\" not found"), "{message}");
}

#[test]
fn size_and_work_are_bounded_with_many_nodes() {
    let mut s = Snapshot::default();
    for i in 0..30_000 {
        let mut tainted = node(&format!("n{i}"), "1");
        tainted["spec"] = json!({"taints": [{"key": format!("k{i}"), "effect": "NoSchedule"}]});
        set(&mut s, tainted);
    }
    let replica = |name: &str, owner: &str| {
        let mut replica = pod(name, "2");
        replica["metadata"]["ownerReferences"] = json!([
            {"apiVersion": "v1", "kind": "K", "name": owner, "uid": owner, "controller": true}]);
        info(replica)
    };
    let error = error_of(&mut s, &replica("p", "a"));
    let start = Instant::now();
    let mut verdicts = Verdicts::new(start);
    let mut annotation = |pod, seconds| {
        let attempt = Unschedulable { pod: &pod, error: &error, message: "m" };
        verdicts.annotation(attempt, &s, start + Duration::from_secs(seconds))
    };
    let first = annotation(replica("p", "a"), 0).unwrap();
    assert!(first.len() < 1024 && first.contains("30000"), "{first}");
    assert!((0..100).all(|i| annotation(replica(&format!("r{i}"), "a"), 0).is_some()));
    let computed = (0..20).filter_map(|i| annotation(replica(&format!("q{i}"), &i.to_string()), 0));
    assert_eq!(computed.count(), 9);
    assert!(annotation(replica("later", "b"), 1).is_some());
}

#[test]
fn only_missing_or_changed_verdicts_are_refreshed_at_a_limited_rate() {
    let mut s = Snapshot::default();
    set(&mut s, node("n", "1"));
    let error = error_of(&mut s, &info(pod("p", "2")));
    let now = Instant::now();
    let mut verdicts = Verdicts::new(now);
    let mut refresh = |stored: Option<&str>| {
        let mut annotated = pod("p", "2");
        annotated["metadata"]["annotations"] =
            json!(stored.map(|text| json!({Verdict::ANNOTATION: text})));
        verdicts.refresh(
            Unschedulable { pod: &info(annotated), error: &error, message: "m" },
            &s,
            now,
        )
    };
    let current = refresh(None).unwrap();
    assert_eq!(refresh(Some(&current)), None);
    assert_eq!((0..100).filter_map(|_| refresh(Some("{}"))).count(), 6);
    assert_eq!(refresh(None), Some(current));
}
