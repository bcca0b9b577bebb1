//! Property test: the caches kept between scheduling decisions always equal a fresh computation.

use crate::existing_terms::ExistingTerms;
use crate::plan::Planner;
use crate::plugin::Plugins;
use crate::pod::info;
use crate::preemption::fits_beside_nominated;
use crate::snapshot::Snapshot;
use crate::snapshot::tests::{node, pod, set};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use serde_json::{Value, json};

/// A change to the pod or node with this number.
#[derive(Clone, Debug)]
enum Event {
    Schedule(usize, Kind),
    Place(usize, Kind, usize),
    Remove(usize),
    Forget(usize),
    Terminating(usize, bool),
    Node { number: usize, zone: usize, tainted: bool, cpu: u32 },
    NodeGone(usize),
    Namespace { name: usize, team: usize },
    NamespaceGone(usize),
}

/// The properties that vary between generated pods.
#[derive(Clone, Debug)]
struct Kind {
    namespace: usize,
    app: usize,
    priority: i32,
    constraint: usize,
}

fn kind() -> impl Strategy<Value = Kind> {
    (0..2_usize, 0..2_usize, 0..3_i32, 0..9_usize).prop_map(
        |(namespace, app, priority, constraint)| Kind { namespace, app, priority, constraint },
    )
}

fn event() -> impl Strategy<Value = Event> {
    let pods = 0..8_usize;
    let nodes = 0..4_usize;
    prop_oneof![
        8 => (pods.clone(), kind()).prop_map(|(pod, kind)| Event::Schedule(pod, kind)),
        3 => (pods.clone(), kind(), 0..5_usize).prop_map(|(pod, kind, on)| Event::Place(pod, kind, on)),
        2 => pods.clone().prop_map(Event::Remove),
        1 => pods.clone().prop_map(Event::Forget),
        1 => (pods, any::<bool>()).prop_map(|(pod, going)| Event::Terminating(pod, going)),
        4 => (nodes.clone(), 0..3_usize, any::<bool>(), 1..3_u32)
            .prop_map(|(number, zone, tainted, cpu)| Event::Node { number, zone, tainted, cpu }),
        1 => nodes.prop_map(Event::NodeGone),
        1 => (0..2_usize, 0..2_usize).prop_map(|(name, team)| Event::Namespace { name, team }),
        1 => (0..2_usize).prop_map(Event::NamespaceGone),
    ]
}

/// A pod with an affinity term or a spread constraint, or with neither.
fn wanting(number: usize, kind: &Kind) -> Value {
    let term = |app: usize, key: &str| json!({"labelSelector": {"matchLabels": {"app": format!("a{app}")}}, "topologyKey": key});
    let mut of_team = term(0, "zone");
    of_team["namespaceSelector"] = json!({"matchLabels": {"team": "t0"}});
    let required = |kind: &str, terms: Value| json!({"affinity": {kind: {"requiredDuringSchedulingIgnoredDuringExecution": terms}}});
    let spread = |when: &str, taints: &str| {
        json!({"topologySpreadConstraints": [{"maxSkew": 1, "topologyKey": "zone", "whenUnsatisfiable": when,
            "nodeTaintsPolicy": taints, "labelSelector": {"matchLabels": {"app": "a0"}}}]})
    };
    let weighted = json!([{"weight": 5, "podAffinityTerm": term(1, "zone")}]);
    let fields = match kind.constraint {
        0 => required("podAffinity", json!([term(0, "zone"), term(0, "kubernetes.io/hostname")])),
        1 => required("podAntiAffinity", json!([term(1, "kubernetes.io/hostname")])),
        2 => required("podAntiAffinity", json!([of_team])),
        3 => {
            json!({"affinity": {"podAntiAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": weighted}}})
        }
        4 => spread("DoNotSchedule", "Honor"),
        5 => spread("ScheduleAnyway", "Ignore"),
        _ => json!({}),
    };
    let mut pod = pod(&format!("p{number}"), "600m");
    pod["metadata"]["namespace"] = format!("ns{}", kind.namespace).into();
    pod["metadata"]["labels"] = json!({"app": format!("a{}", kind.app)});
    pod["spec"]["priority"] = kind.priority.into();
    pod["spec"].as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    pod
}

fn apply_event(s: &mut Snapshot, planner: &mut Planner, event: &Event) {
    match event {
        Event::Schedule(number, kind) => {
            let pod = info(wanting(*number, kind));
            if !s.has_pod(&pod.uid) {
                planner.cycle(s, &[pod]);
            }
        }
        Event::Place(number, kind, on) => {
            s.place(info(wanting(*number, kind)), &format!("n{on}"));
        }
        Event::Remove(number) => {
            s.remove_pod(&format!("p{number}"));
        }
        Event::Forget(number) => {
            s.forget(&format!("p{number}"));
        }
        Event::Terminating(number, going) => s.set_terminating(&format!("p{number}"), *going),
        Event::Node { number, zone, tainted, cpu } => {
            let mut node = node(&format!("n{number}"), &cpu.to_string());
            if *zone > 0 {
                node["metadata"]["labels"]["zone"] = format!("z{zone}").into();
            }
            if *tainted {
                node["spec"] = json!({"taints": [{"key": "k", "effect": "NoSchedule"}]});
            }
            set(s, node);
        }
        Event::NodeGone(number) => s.remove_node(&format!("n{number}")),
        Event::Namespace { name, team } => {
            let labels = [("team".to_owned(), format!("t{team}"))].into();
            s.set_namespace(&format!("ns{name}"), Some(labels));
        }
        Event::NamespaceGone(name) => s.set_namespace(&format!("ns{name}"), None),
    }
}

/// Checks the cached counts, terms and filter failures.
fn check(s: &Snapshot, planner: &Planner) -> Result<(), TestCaseError> {
    for census in s.count_cache.kept() {
        let afresh = census.query.count_all(s.nodes(), s.namespaces());
        prop_assert_eq!(&*census.domains, &afresh, "{:?}", census.query);
    }
    let mut carried = ExistingTerms::default();
    for node in s.nodes() {
        node.pods.values().for_each(|pod| carried.pod(pod, node, 1));
    }
    prop_assert_eq!(s.existing_terms(), &carried);
    for (pod, failures) in planner.filter_cache.all() {
        let plugins = Plugins::prepare(pod, s);
        for (i, node) in s.nodes().iter().enumerate() {
            let waits_here = node.nominated.iter().any(|other| other.uid == pod.uid);
            if plugins.are_local() && failures.is_valid(i, node) && !waits_here {
                let afresh = fits_beside_nominated(pod, node, &plugins, s);
                prop_assert_eq!(failures.reason(i), afresh.as_ref().err());
            }
        }
    }
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn caches_match_fresh_computation(events in prop::collection::vec(event(), 1..40)) {
        let mut s = Snapshot::default();
        let mut planner = Planner::default();
        for event in &events {
            apply_event(&mut s, &mut planner, event);
            check(&s, &planner)?;
        }
    }
}
