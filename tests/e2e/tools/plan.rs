//! `rkubectl plan` on real nodes: each plan is compared with what the command then does.

use crate::Test;
use crate::cluster::Cluster;
use crate::run::{CommandOutput, eventually};
use serde_json::{Value, json};
use std::collections::BTreeSet;

pub const TESTS: &[Test] = &[
    ("plan_of_an_apply_predicts_the_rollout", apply),
    ("plan_of_a_drain_respects_budgets_and_evicts_nothing", drain),
    ("plan_of_compose_up_changes_nothing", compose),
];

const WEB: &str = include_str!("../../../manifests/deploy.yaml");

fn run(cluster: &Cluster, namespace: &str, line: &str, input: &str) -> CommandOutput {
    let args = Vec::from_iter(["-n", namespace].into_iter().chain(line.split(' ')));
    cluster.kubectl_with(env!("CARGO_BIN_EXE_rkubectl"), &args, input)
}

/// Runs `rkubectl plan`, checks its exit code, and returns the report.
fn plan(cluster: &Cluster, namespace: &str, line: &str, input: &str, code: i32) -> Value {
    let output = run(cluster, namespace, &format!("plan -o json {line}"), input);
    assert_eq!(output.code, code, "{}{}", output.stdout, output.stderr);
    serde_json::from_str(&output.stdout).expect("a report")
}

fn pods(cluster: &Cluster, namespace: &str) -> BTreeSet<String> {
    let names = cluster.get(&["pods", "-n", namespace], "{.items[*].metadata.name}");
    names.split_whitespace().map(String::from).collect()
}

fn roll_out(cluster: &Cluster, namespace: &str, manifest: &str) -> BTreeSet<String> {
    run(cluster, namespace, "apply -f -", manifest).ok();
    run(cluster, namespace, "rollout status deployment/web", "").ok();
    eventually("the old pods are gone", 60, || {
        Some(pods(cluster, namespace)).filter(|p| p.len() == 3)
    })
}

/// The numbers of the only workload in a report: created, replaced, moved, deleted and the fewest available.
fn numbers(report: &Value) -> [u64; 5] {
    let [workload] = &report["workloads"].as_array().expect("a list")[..] else {
        panic!("{report}")
    };
    ["created", "replaced", "moved", "deleted", "fewestAvailable"]
        .map(|field| workload[field].as_u64().expect("a number"))
}

fn apply(cluster: &Cluster) {
    const NAME: &str = "plan-apply";
    let _namespace = cluster.namespace(NAME);
    assert_eq!(numbers(&plan(cluster, NAME, "-f -", WEB, 1)), [3, 0, 0, 0, 0]);
    assert_eq!(cluster.get(&["deployments,services,pods", "-n", NAME], "{.items}"), "[]");
    let old = roll_out(cluster, NAME, WEB);
    assert_eq!(run(cluster, NAME, "plan -f -", WEB).ok(), "No changes.\n");

    let too_large = WEB.replace("cpu: 10m", "cpu: 999");
    let report = plan(cluster, NAME, "-f -", &too_large, 1);
    assert_eq!(report["blocked"][0]["cause"], "Unschedulable", "{report}");
    assert_eq!(numbers(&report), [1, 0, 0, 0, 3]);

    let report = plan(cluster, NAME, "-f -", &WEB.replace("Hello", "Welcome"), 1);
    assert_eq!(report["notRestarted"][0]["keepsOldValues"], true, "{report}");

    let updated = WEB.replace("web:1", "web:2");
    assert_eq!(numbers(&plan(cluster, NAME, "-f -", &updated, 1)), [0, 3, 0, 0, 3]);
    assert_eq!(pods(cluster, NAME), old);
    assert!(roll_out(cluster, NAME, &updated).is_disjoint(&old));
}

fn drain(cluster: &Cluster) {
    const NAME: &str = "plan-drain";
    let _namespace = cluster.namespace(NAME);
    let before = roll_out(cluster, NAME, &WEB.replace("app: web", "app: drained"));
    let nodes = cluster.get(&["pods", "-n", NAME], "{.items[*].spec.nodeName}");
    let node = nodes.split(' ').next().expect("a node");
    let count = nodes.matches(node).count() as u64;
    let line = format!("drain {node} --pod-selector app=drained");
    assert_eq!(numbers(&plan(cluster, NAME, &line, "", 1)), [0, 0, count, 0, 3 - count]);

    run(cluster, NAME, "create pdb all --selector app=drained --min-available 3", "").ok();
    let report = plan(cluster, NAME, &line, "", 2);
    let error = report["errors"][0].as_str().expect("an error");
    assert!(error.contains("cannot be evicted") && error.contains("budget all"), "{error}");
    assert_eq!(cluster.get(&["node", node], "{.spec.unschedulable}"), "");
    assert_eq!(pods(cluster, NAME), before);
}

fn compose(cluster: &Cluster) {
    const NAME: &str = "plan-compose";
    let _namespace = cluster.namespace(NAME);
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("compose.yaml");
    let write = |greeting: &str| {
        let web = json!({"image": "registry.rkube.local/web:1", "environment": {"GREETING": greeting},
            "volumes": ["data:/data", "./missing:/missing"], "stop_grace_period": "1s"});
        let project = json!({"services": {"web": web}, "volumes": {"data": {}}});
        std::fs::write(&file, project.to_string()).expect("a file");
    };
    let compose = format!("compose -p {NAME} -f {}", file.display());
    write("hello");
    assert_eq!(numbers(&plan(cluster, NAME, &format!("{compose} up"), "", 1)), [1, 0, 0, 0, 0]);
    assert!(pods(cluster, NAME).is_empty() && !dir.path().join("missing").exists());

    run(cluster, NAME, &format!("{compose} up --wait"), "").ok();
    let before = pods(cluster, NAME);
    plan(cluster, NAME, &format!("{compose} up"), "", 0);
    write("welcome");
    assert_eq!(numbers(&plan(cluster, NAME, &format!("{compose} up"), "", 1)), [0, 1, 0, 0, 0]);
    let report = plan(cluster, NAME, &format!("delete namespace {NAME}"), "", 1);
    assert_eq!(report["volumes"][0]["dataDeleted"], true, "{report}");
    assert_eq!(pods(cluster, NAME), before);
    run(cluster, NAME, &format!("{compose} down -v"), "").ok();
}
