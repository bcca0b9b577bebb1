//! The cost of one additional pod to a node in a large cluster with many NetworkPolicies: computing the rules and,
//! separately, applying them.

use crate::{Measurement, Target};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use rkube_net::policy::kernel::{Kernel, LocalNode, TABLE};
use rkube_net::policy::objects::{Pod, Policy};
use rkube_net::policy::{Name, Policies};
use serde_json::json;
use std::collections::BTreeMap;
use std::time::Instant;

const NAMESPACES: usize = 100;
/// Pods and policies per namespace. One pod of each namespace runs on this node.
const PODS: usize = 100;
const POLICIES: usize = 10;
const ROUNDS: usize = 50;

fn name(namespace: usize, name: usize) -> Name {
    (format!("team-{namespace}"), format!("o{name}"))
}

/// Builds the pod with this number in a namespace. Only the first pod runs on this node.
fn pod(namespace: usize, number: usize) -> Pod {
    let ip = match number {
        0 => format!("10.42.0.{}", namespace + 2),
        _ => format!("10.{}.{}.{}", 43 + number / 200, namespace, number % 200 + 1),
    };
    let app = format!("a{}", number % POLICIES);
    Pod {
        uid: String::new(),
        labels: BTreeMap::from([("app".into(), app)]),
        ips: vec![ip.parse().expect("an address")],
        ports: Vec::new(),
    }
}

/// A policy for all pods of its namespace that allows ingress from one app in that namespace and one app in any
/// namespace.
fn policy(namespace: usize, number: usize) -> Policy {
    let app = |number: usize| json!({"matchLabels": {"app": format!("a{}", number % POLICIES)}});
    let from = json!([
        {"podSelector": app(number)},
        {"namespaceSelector": {}, "podSelector": app(number + 1)},
    ]);
    let object = json!({"metadata": {"namespace": format!("team-{namespace}"), "name": "p"},
        "spec": {"podSelector": {}, "policyTypes": ["Ingress"],
            "ingress": [{"from": from, "ports": [{"port": 80}]}]}});
    let typed: NetworkPolicy = serde_json::from_value(object).expect("a policy");
    Policy::of(&typed).expect("a namespace")
}

fn cluster(place: &LocalNode) -> Policies {
    let mut known = Policies::new(place.clone());
    let all = |count: usize| (0..NAMESPACES).flat_map(move |ns| (0..count).map(move |i| (ns, i)));
    known.set_namespaces(
        (0..NAMESPACES).map(|ns| (name(ns, 0).0, BTreeMap::new())).collect(),
        |_| false,
    );
    known.see_pods(all(PODS).map(|(ns, i)| (name(ns, i), pod(ns, i))).collect(), |_| false);
    known.set_policies(all(POLICIES).map(|(ns, i)| (name(ns, i), policy(ns, i))).collect(), |_| {
        false
    });
    known
}

fn median(mut times: Vec<f64>) -> f64 {
    times.sort_by(f64::total_cmp);
    times[times.len() / 2]
}

/// Measures adding one pod, on another node and on this one.
pub fn one_pod_more() -> Vec<Measurement> {
    let pods = "10.42.0.0/24".parse().expect("a range");
    let place = LocalNode { pods: vec![pods], ..LocalNode::default() };
    let mut known = cluster(&place);
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let mut kernel = Kernel::default();
    runtime.block_on(kernel.sync(&place, known.table())).expect("the first rules");
    let cases = [
        ("one more pod elsewhere, of 10,000: rules", PODS, "the same: nft"),
        ("one more pod on this node: rules", 0, "the same: nft "),
    ];
    let mut results = Vec::new();
    for (of_rules, number, of_kernel) in cases {
        let mut deciding = Vec::new();
        let mut writing = Vec::new();
        for round in 0..ROUNDS {
            let before = known.table();
            let mut new = pod(round, number + round * usize::from(number > 0));
            if number == 0 {
                new.ips = vec![format!("10.42.0.{}", 150 + round).parse().expect("an address")];
            }
            let began = Instant::now();
            known.see_pod(name(round, PODS + number + round), Some(new));
            let after = known.table();
            let script = after.script(&before, TABLE);
            deciding.push(began.elapsed().as_secs_f64() * 1e3);
            assert!(!script.is_empty(), "the pod changes nothing");
            let began = Instant::now();
            runtime.block_on(kernel.sync(&place, after)).expect("rules");
            writing.push(began.elapsed().as_secs_f64() * 1e3);
        }
        let figure = |name, times, limit| Measurement {
            name,
            value: median(times),
            unit: "ms",
            target: Target::Below(limit),
            note: "1,000 policies".into(),
        };
        results.push(figure(of_rules, deciding, 5.0));
        results.push(figure(of_kernel, writing, 50.0));
    }
    results
}
