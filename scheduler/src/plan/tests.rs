//! Tests of complete scheduling cycles.

use super::*;
use crate::pod::info;
use crate::snapshot::tests::{node, pod, set};
use proptest::prelude::*;
use serde_json::{Value, json};
use std::collections::HashMap;

fn cluster(nodes: &[(&str, &str)]) -> Snapshot {
    let mut snapshot = Snapshot::default();
    for (name, cpu) in nodes {
        set(&mut snapshot, node(name, cpu));
    }
    snapshot
}

fn zoned(zones: &[(&str, &str)]) -> Snapshot {
    let mut snapshot = Snapshot::default();
    for (name, zone) in zones {
        let mut n = node(name, "4");
        n["metadata"]["labels"]["zone"] = (*zone).into();
        set(&mut snapshot, n);
    }
    snapshot
}

fn run(snapshot: &mut Snapshot, pods: Vec<Value>) -> Vec<String> {
    let batch: Vec<_> = pods.into_iter().map(info).collect();
    let shown = |decision| match decision {
        Decision::Bind { node, .. } => node.to_string(),
        Decision::Unschedulable { fit_error, .. } => fit_error.message(),
    };
    Planner::default().cycle(snapshot, &batch).into_iter().map(shown).collect()
}

fn owned(name: &str) -> Value {
    let mut p = pod(name, "10m");
    p["metadata"]["ownerReferences"] = json!([{"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "rs", "uid": "rs", "controller": true}]);
    p
}

fn labelled(name: &str, app: &str, spec: Value) -> Value {
    let mut p = pod(name, "10m");
    p["metadata"]["labels"] = json!({ "app": app });
    p["spec"].as_object_mut().unwrap().extend(spec.as_object().unwrap().clone());
    p
}

fn term(app: &str, key: &str) -> Value {
    json!([{"labelSelector": {"matchLabels": {"app": app}}, "topologyKey": key}])
}

fn near(app: &str, key: &str) -> Value {
    json!({"affinity": {"podAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": term(app, key)}}})
}

fn away(app: &str, key: &str) -> Value {
    json!({"affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": term(app, key)}}})
}

fn even(app: &str, key: &str, when: &str) -> Value {
    json!({"topologySpreadConstraints": [{"maxSkew": 1, "topologyKey": key, "whenUnsatisfiable": when,
        "labelSelector": {"matchLabels": {"app": app}}}]})
}

#[test]
fn batch_fills_nodes_and_reports_shortages() {
    let mut s = cluster(&[("a", "1"), ("b", "1")]);
    let placed = run(&mut s, (0..3).map(|i| pod(&format!("p{i}"), "800m")).collect());
    assert_eq!(
        placed,
        [
            "a",
            "b",
            "0/2 nodes are available: 2 Insufficient cpu. a: cpu short by 600m, b: cpu short by 600m"
        ]
    );
    assert!(s.forget("p0"), "its binding failed");
    assert_eq!(run(&mut s, vec![pod("p2", "800m")]), ["a"]);
}

#[test]
fn each_node_reports_its_filter_failure() {
    let mut s = cluster(&[("cpu", "1")]);
    let mut tainted = node("tainted", "4");
    tainted["spec"] = json!({"taints": [{"key": "k", "value": "v", "effect": "NoSchedule"}]});
    let mut cordoned = node("cordoned", "4");
    cordoned["spec"] = json!({"unschedulable": true});
    set(&mut s, tainted);
    set(&mut s, cordoned);
    s.place(info(pod("x", "100m")), "gone");
    assert_eq!(
        run(&mut s, vec![pod("p", "1250m")]),
        [
            "0/3 nodes are available: 1 Insufficient cpu, 1 node(s) had untolerated taint(s), 1 node(s) were unschedulable. \
          cordoned: cordoned, cpu: cpu short by 250m, tainted: untolerated taint {k: v}"
        ]
    );
    assert_eq!(
        run(&mut Snapshot::default(), vec![pod("p", "1")]),
        ["no nodes available to schedule pods"]
    );
}

#[test]
fn pods_of_one_controller_are_spread() {
    let mut s = cluster(&[("a", "4"), ("b", "4"), ("c", "4")]);
    let mut count: HashMap<String, usize> = HashMap::new();
    for name in run(&mut s, (0..9).map(|i| owned(&format!("p{i}"))).collect()) {
        *count.entry(name).or_default() += 1;
    }
    assert_eq!(count.values().copied().collect::<Vec<_>>(), [3, 3, 3]);
}

#[test]
fn a_profile_may_pack_pods_of_one_controller() {
    let text = "{apiVersion: kubescheduler.config.k8s.io/v1, kind: KubeSchedulerConfiguration, profiles: [
        {pluginConfig: [{name: NodeResourcesFit, args: {scoringStrategy: {type: MostAllocated}}}]}]}";
    let config = crate::configuration::read(text).unwrap().config;
    let mut s = cluster(&[("a", "2"), ("b", "2"), ("c", "2")]);
    let owned = |i| {
        let mut pod = owned(&format!("p{i}"));
        pod["spec"]["containers"][0]["resources"]["requests"]["cpu"] = "500m".into();
        Arc::new(PodInfo::under(&config.profiles[0], &serde_json::from_value(pod).unwrap()))
    };
    let batch: Vec<_> = (0..8).map(owned).collect();
    Planner::new(config.tuning).cycle(&mut s, &batch);
    let mut counts: Vec<_> = s.nodes().iter().map(|node| node.pods.len()).collect();
    counts.sort();
    assert_eq!(counts, [0, 4, 4]);
}

#[test]
fn default_constraints_and_affinity_of_a_profile_apply() {
    let text = "{apiVersion: kubescheduler.config.k8s.io/v1, kind: KubeSchedulerConfiguration, profiles: [
        {pluginConfig: [
            {name: PodTopologySpread, args: {defaultingType: List, defaultConstraints: [
                {maxSkew: 1, topologyKey: zone, whenUnsatisfiable: DoNotSchedule}]}},
            {name: NodeAffinity, args: {addedAffinity: {requiredDuringSchedulingIgnoredDuringExecution:
                {nodeSelectorTerms: [{matchExpressions: [{key: zone, operator: Exists}]}]}}}}]}]}";
    let config = crate::configuration::read(text).unwrap().config;
    let mut s = zoned(&[("a", "x"), ("b", "x"), ("c", "y")]);
    set(&mut s, node("without", "64"));
    let owned = |i| {
        let mut pod = owned(&format!("p{i}"));
        pod["metadata"]["labels"] = json!({"app": "web", "pod-template-hash": "1"});
        Arc::new(PodInfo::under(&config.profiles[0], &serde_json::from_value(pod).unwrap()))
    };
    let batch: Vec<_> = (0..6).map(owned).collect();
    Planner::new(config.tuning).cycle(&mut s, &batch);
    let count = |name: &str| s.node(name).unwrap().pods.len();
    assert_eq!((count("a") + count("b"), count("c"), count("without")), (3, 3, 0));
}

#[test]
fn hard_pod_affinity_weight_affects_scores() {
    let profile =
        |hard_pod_affinity_weight| Profile { hard_pod_affinity_weight, ..Profile::default() };
    for (hard, expected) in [(1, "b"), (50, "a")] {
        let mut s = zoned(&[("a", "x"), ("b", "y")]);
        let requires = labelled("requires", "web", near("web", "zone"));
        let term = &term("web", "zone")[0];
        let prefers = json!({"affinity": {"podAffinity": {"preferredDuringSchedulingIgnoredDuringExecution":
            [{"weight": 10, "podAffinityTerm": term}]}}});
        s.place(info(requires), "a");
        s.place(info(labelled("prefers", "other", prefers)), "b");
        let pod = labelled("p", "web", json!({}));
        let pod = PodInfo::under(&Arc::new(profile(hard)), &serde_json::from_value(pod).unwrap());
        Planner::default().cycle(&mut s, &[Arc::new(pod)]);
        assert_eq!(s.assumed_on("p").map(|node| &**node), Some(expected), "{hard}");
    }
}

#[test]
fn disabled_filter_rejects_no_node() {
    let text =
        "{apiVersion: kubescheduler.config.k8s.io/v1, kind: KubeSchedulerConfiguration, profiles: [
        {plugins: {filter: {disabled: [{name: NodeUnschedulable}]}}}]}";
    let config = crate::configuration::read(text).unwrap().config;
    let mut s = Snapshot::default();
    let mut cordoned = node("n", "1");
    cordoned["spec"] = json!({"unschedulable": true});
    set(&mut s, cordoned);
    let placed = |name, cpu| {
        let pod = serde_json::from_value(pod(name, cpu)).unwrap();
        Arc::new(PodInfo::under(&config.profiles[0], &pod))
    };
    Planner::new(config.tuning).cycle(&mut s, &[placed("fits", "1"), placed("late", "1")]);
    assert!(s.has_pod("fits") && !s.has_pod("late"), "the other filters hold");
}

#[test]
fn soft_taints_and_preferred_affinity_affect_scores() {
    let mut s = cluster(&[("a", "4"), ("b", "4")]);
    let mut soft = node("a", "4");
    soft["spec"] = json!({"taints": [{"key": "k", "effect": "PreferNoSchedule"}]});
    set(&mut s, soft);
    assert_eq!(run(&mut s, vec![pod("p", "100m"), pod("q", "100m")]), ["b", "b"]);
    let preference = json!({"affinity": {"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": [
        {"weight": 1, "preference": {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": ["b"]}]}}]}}});
    let mut s = cluster(&[("a", "4"), ("b", "4")]);
    assert_eq!(run(&mut s, vec![labelled("r", "r", preference)]), ["b"]);
}

#[test]
fn conflicting_host_ports_do_not_share_a_node() {
    let port = |name: &str| {
        let mut p = pod(name, "10m");
        p["spec"]["containers"][0]["ports"] = json!([{"containerPort": 80, "hostPort": 8080}]);
        p
    };
    let mut s = cluster(&[("a", "4")]);
    assert_eq!(
        run(&mut s, vec![port("p"), port("q")]),
        [
            "a",
            "0/1 nodes are available: 1 node(s) didn't have free ports for the requested pod ports. a: host port 8080 taken"
        ]
    );
}

#[test]
fn required_pod_affinity_and_anti_affinity_are_enforced() {
    let mut s = zoned(&[("a1", "a"), ("a2", "a"), ("b1", "b")]);
    let first = run(&mut s, vec![labelled("p", "web", near("web", "zone"))]);
    assert_eq!(first, ["a1"], "the first of its kind goes anywhere");
    let more = run(
        &mut s,
        (0..3).map(|i| labelled(&format!("q{i}"), "web", near("web", "zone"))).collect(),
    );
    assert!(more.iter().all(|n| n.starts_with('a')), "{more:?}");
    let none = run(&mut s, vec![labelled("r", "x", near("absent", "zone"))]);
    assert!(none[0].contains("3 node(s) didn't match pod affinity rules"), "{none:?}");
    let far = run(
        &mut s,
        vec![
            labelled("s", "lone", away("web", "zone")),
            labelled("t", "lone", away("lone", "zone")),
        ],
    );
    assert_eq!(far[0], "b1");
    assert!(far[1].starts_with('a'), "{far:?}");
    let messages = run(&mut s, vec![labelled("u", "web", json!({"nodeSelector": {"zone": "b"}}))]);
    assert!(
        messages[0].contains("1 node(s) didn't satisfy existing pods anti-affinity rules"),
        "{messages:?}"
    );
}

#[test]
fn affinity_terms_of_running_pods_apply_to_new_pods() {
    let prefers = |kind: &str, app: &str| {
        let terms = json!([{"weight": 100, "podAffinityTerm": term(app, "zone")[0]}]);
        json!({"nodeSelector": {"zone": "b"},
            "affinity": {kind: {"preferredDuringSchedulingIgnoredDuringExecution": terms}}})
    };
    let zones = [("a1", "a"), ("b1", "b")];
    let place = |spec: Value| {
        let mut s = zoned(&zones);
        let alone = run(&mut s, vec![labelled("first", "x", spec)]);
        assert_eq!(alone, ["b1"]);
        run(&mut s, vec![labelled("second", "web", json!({}))]).remove(0)
    };
    assert_eq!(place(prefers("podAffinity", "web")), "b1");
    assert_eq!(place(prefers("podAntiAffinity", "web")), "a1");
    let mut needs = near("web", "zone");
    needs["nodeSelector"] = json!({"zone": "b"});
    let mut s = zoned(&zones);
    assert_eq!(run(&mut s, vec![labelled("first", "web", needs)]), ["b1"]);
    assert_eq!(run(&mut s, vec![labelled("second", "web", json!({}))]), ["b1"]);
}

#[test]
fn topology_spread_keeps_domains_balanced() {
    let mut s = zoned(&[("a1", "a"), ("a2", "a"), ("b1", "b")]);
    let pods = (0..4)
        .map(|i| labelled(&format!("p{i}"), "web", even("web", "zone", "DoNotSchedule")))
        .collect();
    let placed = run(&mut s, pods);
    assert_eq!(placed.iter().filter(|n| *n == "b1").count(), 2, "{placed:?}");
    let mut spec = even("web", "zone", "DoNotSchedule");
    spec["nodeSelector"] = json!({"zone": "a"});
    spec["topologySpreadConstraints"][0]["nodeAffinityPolicy"] = "Ignore".into();
    let placed = run(&mut s, vec![labelled("q", "web", spec.clone()), labelled("r", "web", spec)]);
    assert!(placed[0].starts_with('a'), "{placed:?}");
    assert!(placed[1].contains("a1: skew by zone would be 2, maxSkew is 1"), "{placed:?}");
    let lacking = run(&mut s, vec![labelled("t", "web", even("web", "rack", "DoNotSchedule"))]);
    assert!(lacking[0].contains("(missing required label)"), "{lacking:?}");
    let anyway = run(&mut s, vec![labelled("u", "web", even("web", "rack", "ScheduleAnyway"))]);
    assert_eq!(anyway.len(), 1);
}

#[test]
fn pod_with_pending_resource_claim_is_unschedulable() {
    let mut s = cluster(&[("a", "4")]);
    let device = json!({"resourceClaims": [{"name": "gpu"}]});
    let messages = run(&mut s, vec![labelled("p", "x", device)]);
    assert_eq!(
        messages,
        [
            "0/1 nodes are available: resourceclaim \"gpu\" has not been created from its template yet."
        ]
    );
}

#[test]
fn node_search_rotates_through_a_large_cluster() {
    let mut s = Snapshot::default();
    for i in 0..1000 {
        set(&mut s, node(&format!("n{i:03}"), "4"));
    }
    let placed = run(&mut s, (0..1000).map(|i| owned(&format!("p{i}"))).collect());
    let mut count: HashMap<&String, usize> = HashMap::new();
    placed.iter().for_each(|n| *count.entry(n).or_default() += 1);
    assert!(count.values().all(|n| *n == 1), "at most one each: {}", count.values().max().unwrap());
}

fn arbitrary_node() -> impl Strategy<Value = Value> {
    (0_u32..4, any::<bool>(), 0_u32..3, 0_u32..4).prop_map(|(cpu, cordoned, taint, pods)| {
        let mut n = node("", &cpu.to_string());
        n["status"]["allocatable"]["pods"] = pods.to_string().into();
        n["metadata"]["labels"]["zone"] = format!("z{}", cpu % 2).into();
        n["spec"] = json!({"unschedulable": cordoned && taint == 0});
        if taint == 1 {
            n["spec"]["taints"] = json!([{"key": "k", "effect": "NoExecute"}]);
        }
        n
    })
}

fn arbitrary_pod() -> impl Strategy<Value = Value> {
    let constraint = prop_oneof![
        Just(json!({})),
        Just(json!({"tolerations": [{"operator": "Exists"}]})),
        Just(json!({"nodeSelector": {"zone": "z1"}})),
        Just(away("web", "zone")),
        Just(even("web", "zone", "DoNotSchedule")),
    ];
    (0_u32..1500, constraint, 0..3).prop_map(|(milli, pod_constraint, port)| {
        let mut p = labelled("", "web", pod_constraint);
        p["spec"]["containers"][0]["resources"]["requests"]["cpu"] = format!("{milli}m").into();
        if port > 0 {
            p["spec"]["containers"][0]["ports"] = json!([{"containerPort": 1, "hostPort": port}]);
        }
        p
    })
}

proptest! {
    #[test]
    fn never_over_committed_and_always_feasible(
        nodes in prop::collection::vec(arbitrary_node(), 0..5),
        pods in prop::collection::vec(arbitrary_pod(), 0..12),
    ) {
        let mut s = Snapshot::default();
        for (i, mut n) in nodes.into_iter().enumerate() {
            n["metadata"]["name"] = format!("n{i}").into();
            set(&mut s, n);
        }
        for (i, mut p) in pods.into_iter().enumerate() {
            p["metadata"]["uid"] = format!("p{i}").into();
            p["metadata"]["name"] = format!("p{i}").into();
            let pod = info(p);
            let plugins = Plugins::prepare(&pod, &s);
            let feasible: Vec<Arc<str>> = s.nodes().iter()
                .filter(|n| plugins.filter(&pod, n).is_ok())
                .map(|n| n.name.clone())
                .collect();
            match &Planner::default().cycle(&mut s, std::slice::from_ref(&pod))[0] {
                Decision::Bind { node, .. } => prop_assert!(feasible.contains(node)),
                Decision::Unschedulable { fit_error, .. } => {
                    prop_assert!(feasible.is_empty());
                    prop_assert_eq!(fit_error.nodes.len(), s.known());
                }
            }
        }
        for node in s.nodes() {
            let requested: i64 = node.pods.values().map(|p| p.requests.cpu_milli).sum();
            prop_assert_eq!(requested, node.requested.cpu_milli);
            prop_assert!(requested <= node.allocatable.cpu_milli);
            prop_assert!(node.pods.len() as i64 <= node.max_pods);
            let ports: Vec<i32> = node.ports.iter().map(|p| p.port).collect();
            let mut once = ports.clone();
            once.sort_unstable();
            once.dedup();
            prop_assert_eq!(once.len(), ports.len());
        }
    }
}
