//! Tests of the choice of victims and of the node.

use super::*;
use crate::budget::Budget;
use crate::plan::{Decision, Planner};
use crate::pod::info;
use crate::snapshot::tests::{node, pod, set};
use crate::volumes::tests as volumes;
use proptest::prelude::*;
use serde_json::{Value, json};

fn ranked(name: &str, cpu: &str, priority: i32) -> Value {
    let mut p = pod(name, cpu);
    p["spec"]["priority"] = priority.into();
    p["metadata"]["labels"] = json!({ "app": name });
    p
}

fn cluster(nodes: &[&str]) -> Snapshot {
    let mut snapshot = Snapshot::default();
    for name in nodes {
        set(&mut snapshot, node(name, "1"));
    }
    snapshot
}

fn place(snapshot: &mut Snapshot, on: &str, pods: &[Value]) {
    for pod in pods {
        snapshot.place(info(pod.clone()), on);
    }
}

/// Schedules a pod. Returns the node that it is bound or nominated to, and its victims.
fn decide(snapshot: &mut Snapshot, pod: Value) -> (String, Vec<String>) {
    let decision = Planner::default().cycle(snapshot, &[info(pod)]).remove(0);
    match decision {
        Decision::Bind { node, .. } => (format!("bound to {node}"), Vec::new()),
        Decision::Unschedulable { fit_error: failure, evict, .. } => {
            let node = failure.nominated.as_deref().unwrap_or("nowhere");
            (node.to_string(), evict.iter().map(|victim| victim.key.name.clone()).collect())
        }
    }
}

fn waits_for(node: &str, victims: &[&str]) -> (String, Vec<String>) {
    (node.into(), victims.iter().map(ToString::to_string).collect())
}

fn budget(app: &str, allowed: i32) -> Budget {
    let selector = json!({"matchLabels": {"app": app}});
    let budget = json!({
        "metadata": {"name": app, "namespace": "default"},
        "spec": {"selector": selector},
        "status": {"disruptionsAllowed": allowed, "currentHealthy": 1, "desiredHealthy": 1, "expectedPods": 1},
    });
    Budget::of(&serde_json::from_value(budget).unwrap())
}

#[test]
fn fewest_and_lowest_priority_victims_are_chosen() {
    let mut s = cluster(&["n"]);
    place(&mut s, "n", &[ranked("a", "300m", 1), ranked("b", "300m", 3), ranked("c", "300m", 2)]);
    assert_eq!(decide(&mut s, ranked("same", "500m", 1)), waits_for("nowhere", &[]));
    assert_eq!(decide(&mut s, ranked("high", "500m", 9)), waits_for("n", &["c", "a"]));
}

#[test]
fn nominated_node_is_reserved_until_victims_are_gone() {
    let mut s = cluster(&["n"]);
    place(&mut s, "n", &[ranked("low", "1", 0)]);
    assert_eq!(decide(&mut s, ranked("high", "1", 9)), waits_for("n", &["low"]));
    assert_eq!(decide(&mut s, ranked("high", "1", 9)), waits_for("n", &[]), "it waits");
    s.remove_pod("low");
    assert_eq!(decide(&mut s, ranked("again", "1", 0)), waits_for("nowhere", &[]));
    assert_eq!(decide(&mut s, ranked("equal", "1", 9)), waits_for("nowhere", &[]));
    assert_eq!(decide(&mut s, ranked("higher", "1", 10)), ("bound to n".into(), vec![]));
    s.remove_pod("higher");
    assert_eq!(decide(&mut s, ranked("high", "1", 9)), ("bound to n".into(), vec![]));
    assert_eq!(decide(&mut s, ranked("again", "1", 0)), waits_for("nowhere", &[]));
}

#[test]
fn node_with_least_disruption_is_chosen() {
    let mut s = cluster(&["a", "b", "c"]);
    place(&mut s, "a", &[ranked("a1", "1", 5)]);
    place(&mut s, "b", &[ranked("b1", "500m", 2), ranked("b2", "500m", 2)]);
    place(&mut s, "c", &[ranked("c1", "1", 2)]);
    assert_eq!(decide(&mut s, ranked("p", "1", 9)), waits_for("c", &["c1"]));
    assert_eq!(decide(&mut s, ranked("q", "1", 9)), waits_for("b", &["b1", "b2"]));
    assert_eq!(decide(&mut s, ranked("r", "1", 9)), waits_for("a", &["a1"]));
    assert_eq!(decide(&mut s, ranked("s", "1", 9)), waits_for("nowhere", &[]));
}

#[test]
fn disruption_budgets_are_respected_if_possible() {
    let mut s = cluster(&["a", "b"]);
    place(&mut s, "a", &[ranked("held", "1", 0)]);
    place(&mut s, "b", &[ranked("free", "1", 5)]);
    s.set_budget(rkube_runtime::ObjectKey::new("default", "held"), Some(budget("held", 0)));
    assert_eq!(decide(&mut s, ranked("p", "1", 9)), waits_for("b", &["free"]));
    assert_eq!(decide(&mut s, ranked("q", "1", 9)), waits_for("a", &["held"]), "rather than wait");
}

#[test]
fn no_preemption_if_policy_is_never_or_it_would_not_help() {
    let mut s = cluster(&["n"]);
    place(&mut s, "n", &[ranked("low", "1", 0)]);
    let mut non_preempting = ranked("p", "1", 9);
    non_preempting["spec"]["preemptionPolicy"] = "Never".into();
    assert_eq!(decide(&mut s, non_preempting), waits_for("nowhere", &[]));
    assert_eq!(decide(&mut s, ranked("too-big", "2", 9)), waits_for("nowhere", &[]));
    let mut elsewhere = ranked("q", "1", 9);
    elsewhere["spec"]["nodeSelector"] = json!({"disk": "ssd"});
    assert_eq!(decide(&mut s, elsewhere), waits_for("nowhere", &[]));
}

#[test]
fn preemption_resolves_anti_affinity_and_topology_spread() {
    let apart = |app: &str| {
        json!({"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution":
        [{"labelSelector": {"matchLabels": {"app": app}}, "topologyKey": "kubernetes.io/hostname"}]}})
    };
    let mut s = cluster(&["n"]);
    place(&mut s, "n", &[ranked("web", "100m", 0), ranked("db", "100m", 0)]);
    let mut own = ranked("own", "100m", 9);
    own["spec"]["affinity"] = apart("web");
    assert_eq!(decide(&mut s, own), waits_for("n", &["web"]));

    let mut s = cluster(&["n"]);
    let mut alone = ranked("alone", "100m", 0);
    alone["spec"]["affinity"] = apart("p");
    place(&mut s, "n", &[alone, ranked("db", "100m", 0)]);
    assert_eq!(decide(&mut s, ranked("p", "100m", 9)), waits_for("n", &["alone"]));

    let mut s = cluster(&["a", "b"]);
    let mut cordoned = node("b", "1");
    cordoned["spec"] = json!({"unschedulable": true});
    set(&mut s, cordoned);
    place(&mut s, "a", &[ranked("x", "100m", 0)]);
    let mut spread = ranked("p", "100m", 9);
    spread["spec"]["topologySpreadConstraints"] = json!([{"maxSkew": 1,
        "topologyKey": "kubernetes.io/hostname", "whenUnsatisfiable": "DoNotSchedule",
        "labelSelector": {"matchExpressions": [{"key": "app", "operator": "Exists"}]}}]);
    assert_eq!(decide(&mut s, spread), waits_for("a", &["x"]));
}

#[test]
fn user_of_read_write_once_pod_claim_is_preempted() {
    let mut s = cluster(&["a", "b"]);
    let mut alone = volumes::bound("data", "1Gi", "disk", "v");
    alone["spec"]["accessModes"] = json!(["ReadWriteOncePod"]);
    volumes::set_claim(&mut s, alone);
    volumes::set_volume(&mut s, volumes::volume("v", "1Gi", "disk"));
    place(&mut s, "b", &[volumes::using("user", &["data"]), ranked("other", "100m", 0)]);
    place(&mut s, "a", &[ranked("more", "100m", 0)]);
    let high = || {
        let mut high = volumes::using("high", &["data"]);
        high["spec"]["priority"] = 9.into();
        high
    };
    assert_eq!(decide(&mut s, volumes::using("equal", &["data"])), waits_for("nowhere", &[]));
    assert_eq!(decide(&mut s, high()), waits_for("b", &["user"]));
    s.remove_pod("user");
    assert_eq!(decide(&mut s, high()), ("bound to b".into(), vec![]));
}

#[test]
fn message_names_the_victims() {
    let mut s = cluster(&["n"]);
    place(&mut s, "n", &[ranked("low", "1", 0)]);
    let mut planner = Planner::default();
    let mut message = || match planner.cycle(&mut s, &[info(ranked("p", "1", 9))]).remove(0) {
        Decision::Unschedulable { fit_error: failure, .. } => failure.message(),
        bound => panic!("{bound:?}"),
    };
    assert_eq!(
        message(),
        "0/1 nodes are available: 1 Insufficient cpu. Preempting default/low on n. n: cpu short by 1"
    );
    assert_eq!(
        message(),
        "0/1 nodes are available: 1 Insufficient cpu. Waiting for lower-priority pods to terminate on n. n: \
         cpu short by 1"
    );
}

proptest! {
    /// The pod fits once the victims are gone, and does not fit if any one of them stays.
    #[test]
    fn victims_are_enough_and_none_is_too_many(
        running in prop::collection::vec((0..3_usize, 1..8_u32, 0..5_i32), 0..20),
        wanted in 1..10_u32,
        priority in 0..6_i32,
    ) {
        let names = ["a", "b", "c"];
        let mut s = cluster(&names);
        let mut used = [0; 3];
        for (i, (on, tenths, rank)) in running.into_iter().enumerate() {
            if used[on] + tenths <= 10 {
                used[on] += tenths;
                place(&mut s, names[on], &[ranked(&format!("p{i}"), &format!("{tenths}00m"), rank)]);
            }
        }
        let high = info(ranked("high", &format!("{wanted}00m"), priority));
        let decision = Planner::default().cycle(&mut s, std::slice::from_ref(&high)).remove(0);
        let Decision::Unschedulable { fit_error, evict, .. } = decision else { return Ok(()) };
        let fits = |s: &Snapshot, name: &str| {
            Plugins::prepare(&high, s).filter(&high, s.node(name).unwrap()).is_ok()
        };
        let Some(chosen) = fit_error.nominated else {
            for name in names {
                let lower: i64 = s.node(name).unwrap().pods.values()
                    .filter(|p| p.priority < priority).map(|p| p.requests.cpu_milli).sum();
                let state = s.node(name).unwrap();
                let left = state.allocatable.cpu_milli - state.requested.cpu_milli + lower;
                prop_assert!(left < i64::from(wanted) * 100, "{name} could have been emptied");
            }
            return Ok(());
        };
        prop_assert!(evict.iter().all(|victim| victim.priority < priority));
        evict.iter().for_each(|victim| { s.remove_pod(&victim.uid); });
        prop_assert!(fits(&s, &chosen));
        for victim in &evict {
            s.place(Arc::clone(victim), &chosen);
            prop_assert!(!fits(&s, &chosen), "{} could have stayed", victim.key);
            s.remove_pod(&victim.uid);
        }
    }
}
