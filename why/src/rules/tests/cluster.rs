//! Tests of the rules for capacity, storage, autoscalers and nodes, for faults that tests/e2e/tools/why.yaml cannot inject
//! quickly.

use super::{assert_finds, assert_state, event, with};
use crate::Report;
use crate::fake::{Fake, ago};
use crate::report::State;
use rkube_wire::diagnostics::Verdict;
use serde_json::{Value, json};

fn pending(groups: Value) -> Value {
    let verdict = json!({"nodes": 3, "groups": groups}).to_string();
    let container =
        |name: &str, cpu: &str| json!({"name": name, "resources": {"requests": {"cpu": cpu}}});
    json!({"kind": "Pod", "metadata": {"name": "p", "annotations": {Verdict::ANNOTATION: verdict}},
        "spec": {"containers": [container("a", "1500m"), container("b", "500m")]},
        "status": {"phase": "Pending", "conditions": [
            {"type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": "0/3 nodes are available"}]}})
}

fn group(nodes: usize, closest: &str, obstacle: Value) -> Value {
    json!({"nodes": nodes, "closest": closest, "obstacles": [obstacle]})
}

fn taint(key: &str) -> Value {
    json!({"type": "Taint", "key": key, "value": "", "effect": "NoSchedule"})
}

fn full() -> Value {
    json!({"type": "Insufficient", "resource": "cpu", "requested": 2000, "free": 800, "largestAllocatable": 4000})
}

fn node(name: &str, conditions: Value) -> Value {
    json!({"kind": "Node", "metadata": {"name": name}, "status": {"conditions": conditions}})
}

#[test]
fn full_cluster_is_preferred_to_a_reserved_node_and_needs_no_access_to_nodes() {
    let pod = pending(json!([group(1, "n1", taint("reserved")), group(2, "n2", full())]));
    let report = Fake::new([pod]).forbid("nodes").explain("Pod", "p");
    let parts = [
        "n2 has the most free: 800m CPU",
        "node n1: the taint reserved:NoSchedule",
        r#""cpu":"600m""#,
        r#""cpu":"200m""#,
    ];
    assert_finds(&report, "InsufficientCapacity", &parts);
}

/// The pod `p`, which the node n1 rejects for `obstacle`, with its claim and its volume on that node.
fn pod_beside_its_volume(obstacle: Value, obstacles_of_n2: &[Value]) -> [Value; 3] {
    let elsewhere = json!({"type": "Volume", "claim": "data", "message": "not accessible"});
    let obstacles = [obstacles_of_n2, &[elsewhere]].concat();
    let other = json!({"nodes": 2, "closest": "n2", "obstacles": obstacles});
    let volumes = json!([{"name": "d", "persistentVolumeClaim": {"claimName": "data"}}]);
    let pod = pending(json!([group(1, "n1", obstacle), other]));
    [
        with(pod, json!({"spec": {"volumes": volumes}})),
        json!({"kind": "PersistentVolumeClaim", "metadata": {"name": "data"},
            "spec": {"volumeName": "v"}, "status": {"phase": "Bound"}}),
        json!({"kind": "PersistentVolume", "metadata": {"name": "v", "annotations": {"local.rkube.io/node": "n1"}}}),
    ]
}

fn explain_on_two_nodes(objects: impl IntoIterator<Item = Value>) -> Report {
    let nodes = ["n1", "n2"].map(|name| node(name, json!([{"type": "Ready", "status": "True"}])));
    Fake::new(objects.into_iter().chain(nodes)).explain("Pod", "p")
}

#[test]
fn volume_is_moved_to_a_node_that_its_pod_fits() {
    let anti_affinity = json!({"type": "PodAntiAffinity", "topologyKey": "kubernetes.io/hostname"});
    let port = json!({"type": "HostPort", "port": 80, "protocol": "TCP"});
    for (obstacle, code) in [
        (anti_affinity, "PodAntiAffinityUnmet"),
        (full(), "InsufficientCapacity"),
        (port, "HostPortInUse"),
    ] {
        let report = explain_on_two_nodes(pod_beside_its_volume(obstacle, &[]));
        assert_finds(&report, code, &[]);
        let commands = &report.findings[0].remedies[0].commands;
        assert_eq!(commands, &["rkubectl -n ns volume move data --to n2"]);
    }
}

#[test]
fn move_is_not_offered_where_it_would_fail_or_not_help() {
    let [pod, claim, volume] = pod_beside_its_volume(full(), &[]);
    let second_user = with(pod.clone(), json!({"metadata": {"name": "q"}}));
    let foreign_volume = json!({"kind": "PersistentVolume", "metadata": {"name": "v"}});
    for objects in [
        pod_beside_its_volume(full(), &[full()]).to_vec(),
        pod_beside_its_volume(taint("node.kubernetes.io/unreachable"), &[]).to_vec(),
        vec![pod.clone(), claim.clone(), volume, second_user],
        vec![pod, claim, foreign_volume],
    ] {
        let report = explain_on_two_nodes(objects);
        assert!(report.has_faults() && !report.text().contains("volume move"), "{}", report.text());
    }
}

#[test]
fn message_is_used_without_a_verdict() {
    let mut pod = pending(json!([]));
    pod["metadata"]["annotations"] = json!({});
    assert_finds(
        &Fake::new([pod]).explain("Pod", "p"),
        "Unschedulable",
        &["0/3 nodes are available"],
    );
}

#[test]
fn running_and_pending_pods_are_folded_under_a_lost_node() {
    let lost = node(
        "n1",
        json!([{"type": "Ready", "status": "Unknown"}, {"type": "DiskPressure", "status": "Unknown"}]),
    );
    let waiting = pending(json!([
        group(1, "n1", taint("node.kubernetes.io/unreachable")),
        group(2, "n2", full())
    ]));
    let running = json!({"kind": "Pod", "metadata": {"name": "q"}, "spec": {"nodeName": "n1"},
        "status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "False"}]}});
    assert_finds(
        &Fake::new([lost, waiting, running]).survey(),
        "NodeUnreachable",
        &["pod/p in ns, pod/q in ns"],
    );
}

#[test]
fn volume_that_keeps_a_pod_on_a_lost_node_is_named() {
    let lost = node("n1", json!([{"type": "Ready", "status": "Unknown"}]));
    let mut waiting = pending(json!([group(1, "n1", taint("node.kubernetes.io/unreachable"))]));
    waiting["spec"]["volumes"] = json!([{"persistentVolumeClaim": {"claimName": "data"}}]);
    let annotations = json!({rkube_api::claims::SELECTED_NODE: "n1", rkube_api::extensions::compose::NAME: "redis:/data"});
    let claim = json!({"kind": "PersistentVolumeClaim", "metadata": {"name": "data", "annotations": annotations},
        "status": {"phase": "Bound"}});
    let report = Fake::new([lost, waiting, claim]).explain("Pod", "p");
    assert_finds(&report, "NodeUnreachable", &["the Compose volume redis:/data"]);
}

#[test]
fn cancelled_builds_are_reported_for_their_node_and_for_a_while() {
    let explain = |of: &str, seconds| {
        let cancelled = event("Node", of, "BuildsCancelled", "the node ran low on memory");
        let patch = json!({"metadata": {"namespace": "default"}, "lastTimestamp": ago(seconds)});
        let ready = node("n", json!([{"type": "Ready", "status": "True"}]));
        Fake::new([ready, with(cancelled, patch)]).explain("Node", "n")
    };
    assert_finds(&explain("n", 5), "BuildsCancelled", &["the node ran low on memory"]);
    assert_state(&explain("n", 700), State::Healthy);
    assert_state(&explain("other", 5), State::Healthy);
}

#[test]
fn node_conditions_are_reported_with_their_remedy() {
    let explain = |condition: Value| {
        let conditions = json!([condition, {"type": "Ready", "status": "True"}, {"type": "EtcdIsVoter", "status": "True"}]);
        Fake::new([node("n", conditions)]).explain("Node", "n")
    };
    assert_finds(
        &explain(json!({"type": "DiskPressure", "status": "True"})),
        "NodePressure",
        &["disk space"],
    );
    let full = "the disk of /d is 80% full. Largest: volume shop/db (9Gi); delete files";
    assert_finds(
        &explain(json!({"type": "DiskAlmostFull", "status": "True", "message": full})),
        "DiskAlmostFull",
        &["volume shop/db", "delete files"],
    );
    let message = "900 MiB available, 100 MiB required, so the condition ends in about 4 s";
    assert_finds(
        &explain(json!({"type": "MemoryPressure", "status": "True", "message": message})),
        "NodePressure",
        &["it was low on memory", message],
    );
    let blocked = json!({"type": "PodNetworkBlocked", "status": "True", "message": "a port is closed; open it"});
    assert_finds(
        &explain(blocked),
        "NodeCondition",
        &["PodNetworkBlocked: a port is closed", "Fix: open it"],
    );
}

#[test]
fn ready_node_that_misses_probes_is_blamed_instead_of_the_nodes_that_it_reports() {
    let reporting = |name: &str, unreachable: &str| {
        let mut node = node(name, json!([{"type": "Ready", "status": "True"}]));
        node["metadata"]["annotations"] = json!({"rkube.dev/unreachable-nodes": unreachable});
        node
    };
    let report =
        Fake::new([reporting("a", "c"), reporting("b", "c"), reporting("c", "a,b")]).survey();
    assert_finds(&report, "NodeProbesFailing", &["node/c", "probes of a, b"]);
    assert_eq!(report.findings.len(), 1);
}

fn claim(patch: Value, others: &[Value]) -> Report {
    let mut claim = json!({"kind": "PersistentVolumeClaim", "metadata": {"name": "data"}, "status": {"phase": "Pending"},
        "spec": {"storageClassName": "local", "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "10Gi"}}}});
    rkube_api::patch::merge(&mut claim, &patch);
    let class = |name: &str, provisioner: &str, mode: &str| json!({"kind": "StorageClass", "metadata": {"name": name}, "provisioner": provisioner, "volumeBindingMode": mode});
    let classes = [
        class("local", "local.rkube.io", "WaitForFirstConsumer"),
        class("nfs", "nfs.example", "Immediate"),
    ];
    Fake::new([&[claim][..], &classes, others].concat()).explain("PersistentVolumeClaim", "data")
}

fn of_class(class: Value) -> Value {
    json!({"spec": {"storageClassName": class}})
}

fn volume(class: &str, size: &str) -> Value {
    json!({"kind": "PersistentVolume", "metadata": {"name": "v"},
        "spec": {"storageClassName": class, "accessModes": ["ReadWriteOnce"], "capacity": {"storage": size}}})
}

#[test]
fn claim_that_waits_for_a_pod_or_has_a_matching_volume_is_not_a_fault() {
    let waiting = claim(of_class("standard".into()), &[]);
    assert!(
        waiting.findings.is_empty()
            && waiting.text().contains("waits for the first pod that uses it")
    );
    assert!(claim(of_class("manual".into()), &[volume("manual", "10Gi")]).findings.is_empty());
}

#[test]
fn unbound_claim_reports_what_is_missing() {
    assert_finds(
        &claim(of_class(Value::Null), &[]),
        "NoDefaultStorageClass",
        &["use the class local"],
    );
    assert_finds(
        &claim(of_class("manual".into()), &[volume("manual", "1Gi")]),
        "NoMatchingVolume",
        &["volume v has only 1Gi"],
    );
    assert_finds(&claim(of_class("nfs".into()), &[]), "ProvisionerNotResponding", &["nfs.example"]);
    let named =
        |phase: &str| claim(json!({"spec": {"volumeName": "v"}, "status": {"phase": phase}}), &[]);
    assert_finds(&named("Pending"), "VolumeNotFound", &[]);
    assert_finds(&named("Lost"), "VolumeLost", &[]);
    let held = json!({"metadata": {"annotations": {rkube_api::claims::AWAITS_RESTORE: "true"}}});
    assert_finds(&claim(held, &[]), "RestoreUnfinished", &["volume restore", "awaits-restore-"]);
}

#[test]
fn deleted_volume_names_its_claim_instead_of_its_finalizer() {
    let mut volume = volume("local", "1Gi");
    volume["metadata"]["deletionTimestamp"] = ago(600).into();
    volume["metadata"]["finalizers"] = json!(["kubernetes.io/pv-protection"]);
    volume["spec"]["claimRef"] = json!({"namespace": "ns", "name": "data"});
    volume["status"] = json!({"phase": "Bound"});
    assert_finds(
        &Fake::new([volume]).explain("PersistentVolume", "v"),
        "VolumeInUse",
        &["ns/data"],
    );
}

#[test]
fn failed_expansion_is_reported_with_both_sizes() {
    let conditions = json!([{"type": "ControllerResizeError", "message": "in use"}]);
    let status = json!({"status": {"phase": "Bound", "capacity": {"storage": "1Gi"}, "conditions": conditions}});
    assert_finds(
        &claim(status, &[]),
        "VolumeResizeStuck",
        &["it has 1Gi and is not expanded to 10Gi: in use"],
    );
}

#[test]
fn autoscaler_reports_its_maximum_and_metrics_that_stay_missing() {
    let explain = |condition: Value, ready_for: i64| {
        let autoscaler = json!({"kind": "HorizontalPodAutoscaler", "metadata": {"name": "a"}, "status": {"conditions": [condition]},
            "spec": {"maxReplicas": 3, "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"}}});
        let target = json!({"kind": "Deployment", "metadata": {"name": "web"}, "spec": {"selector": {"matchLabels": {"a": "b"}}}});
        let pod = json!({"kind": "Pod", "metadata": {"labels": {"a": "b"}},
            "status": {"conditions": [{"type": "Ready", "status": "True", "lastTransitionTime": ago(ready_for)}]}});
        Fake::new([autoscaler, target, pod]).explain("HorizontalPodAutoscaler", "a")
    };
    let limited = json!({"type": "ScalingLimited", "status": "True", "reason": "TooManyReplicas"});
    assert_finds(&explain(limited, 600), "AutoscalerAtMaximum", &[r#""maxReplicas":6"#]);
    let inactive =
        json!({"type": "ScalingActive", "status": "False", "reason": "FailedGetResourceMetric"});
    assert!(explain(inactive.clone(), 10).findings.is_empty());
    assert_finds(&explain(inactive, 600), "AutoscalerInactive", &["rkubectl top pods"]);
}

#[test]
fn binding_reports_a_missing_subject_unless_service_accounts_are_hidden() {
    let objects = [
        json!({"kind": "RoleBinding", "metadata": {"name": "b"}, "roleRef": {"kind": "Role", "name": "r"},
            "subjects": [{"kind": "ServiceAccount", "name": "app", "namespace": "default"}]}),
        json!({"kind": "Role", "metadata": {"name": "r"}}),
        json!({"kind": "ServiceAccount", "metadata": {"name": "app"}}),
    ];
    assert_finds(
        &Fake::new(objects.clone()).survey(),
        "SubjectNotFound",
        &["service account, ns/app"],
    );
    assert!(Fake::new(objects).forbid("serviceaccounts").survey().findings.is_empty());
}

#[test]
fn verdict_about_a_deleted_or_invented_node_gives_no_command_for_nodes() {
    for closest in ["gone", "--all"] {
        let pod = pending(json!([group(1, closest, taint("dedicated"))]));
        let report = Fake::new([pod.clone()]).explain("Pod", "p");
        assert_finds(&report, "NodeNotFound", &["has been deleted"]);
        assert!(!report.text().contains("taint node"), "{}", report.text());
        let text = Fake::new([pod]).forbid("nodes").explain("Pod", "p").text();
        assert!(!text.contains("taint node --all"), "{text}");
    }
}

#[test]
fn data_without_backups_is_a_finding_until_it_is_marked() {
    let claim = |metadata: Value| {
        let mut claim = json!({"kind": "PersistentVolumeClaim", "metadata": metadata, "status": {"phase": "Bound"}});
        claim["metadata"]["name"] = "data".into();
        claim
    };
    let explain = |objects: Vec<Value>| {
        Fake::new(objects).installed().explain("PersistentVolumeClaim", "data")
    };
    assert_finds(
        &explain(vec![claim(json!({}))]),
        "NoBackup",
        &["cluster backup", "rkube.dev/backup"],
    );

    let scheduled = json!({"uid": "data", "due": ago(-60)}).to_string();
    let trial = json!({"kind": "ConfigMap", "metadata": {"namespace": "kube-public", "name": "localhost-ports"}});
    for objects in [
        vec![claim(json!({"annotations": {"rkube.dev/backup": "none"}}))],
        vec![claim(json!({"annotations": {"rkube.dev/backup-status.v1": scheduled}}))],
        vec![claim(json!({"labels": {"compose.rkube.dev/volume": "upload"}}))],
        vec![claim(json!({})), trial],
    ] {
        assert!(!explain(objects.clone()).has_faults(), "{objects:?}");
    }
}

#[test]
fn written_path_of_a_node_is_a_finding_unless_a_claim_stands_for_it() {
    let explain = |path: &str, annotations: Value| {
        let spec = json!({"containers": [{"name": "c", "volumeMounts": [{"name": "d", "mountPath": "/d"}]}],
            "volumes": [{"name": "d", "hostPath": {"path": path}}]});
        let template = json!({"metadata": {"annotations": annotations}, "spec": spec});
        let workload = json!({"kind": "Deployment", "metadata": {"name": "db"},
            "spec": {"replicas": 0, "template": template}});
        Fake::new([workload]).installed().explain("Deployment", "db")
    };
    let has_finding = |report: Report| report.findings.iter().any(|found| found.code == "NoBackup");
    assert!(has_finding(explain("/srv/pg", json!({}))));
    assert!(!has_finding(explain("/etc/localtime", json!({}))));
    assert!(!has_finding(explain("/srv/pg", json!({"rkube.dev/backup": "none"}))));
    assert!(!has_finding(explain("/srv/pg", json!({"rkube.dev/linked-paths": r#"{"c": "d"}"#}))));
}
