//! Tests of the guards against a second writer and against a move away from a path.

use super::decide::{Recreate, steps};
use super::orphans;
use crate::node_paths::tie_of;
use crate::state::{Snapshot, pod_of};
use crate::tests::{model, running, workloads};
use rkube_compose_planner::labels;
use serde_json::{Value, json};

/// A project with services that always restart, each with one mount.
fn file(services: &[(&str, &str)]) -> String {
    let entries = services
        .iter()
        .map(|(name, mount)| format!("{name}: {{image: a, restart: always, volumes: [{mount}]}}"));
    format!("services: {{{}}}\nvolumes: {{data: , other: }}", Vec::from_iter(entries).join(", "))
}

/// Whether `up` accepts the services `new` while all of `old` run. The orphan is `db`.
fn accepts(old: &[(&str, &str)], new: &[(&str, &str)]) -> bool {
    let mut deployed = workloads(&file(old));
    let mut cluster = Vec::new();
    for workload in &deployed {
        let mut pod = running(true);
        pod["metadata"]["labels"][labels::SERVICE] = workload.name().into();
        pod["status"]["containerStatuses"][0]["name"] = workload.name().into();
        cluster.extend([workload.value().clone(), pod]);
    }
    deployed.retain(|workload| workload.name() == "db");
    let snapshot = Snapshot::new(&cluster).unwrap();
    let starts = model(&file(new)).services.into_keys().collect();
    let steps = steps(&snapshot, &workloads(&file(new)), |_| Recreate::Always, &starts);
    orphans::check(&snapshot, &deployed, &steps).is_ok()
}

#[test]
fn service_does_not_begin_to_write_where_an_orphan_does() {
    let part = |name: &str| {
        format!("{{type: volume, source: data, target: /d, volume: {{subpath: {name}}}}}")
    };
    for (old, new, is_accepted) in [
        ("data:/d", "data:/e", false),
        ("/srv/pg:/d", "/srv/pg/16:/d", false),
        (&part("a"), "data:/d", false),
        (&part("a"), &part("b"), true),
        ("data:/d", "data:/d:ro", true),
        ("data:/d:ro", "data:/d", true),
        ("data:/d", "other:/d", true),
        ("/etc/localtime:/t", "/etc/localtime:/t", true),
    ] {
        assert_eq!(accepts(&[("db", old)], &[("postgres", new)]), is_accepted, "{old} {new}");
    }
}

#[test]
fn service_that_already_runs_beside_an_orphan_can_be_updated() {
    assert!(accepts(&[("db", "data:/d"), ("web", "data:/d")], &[("web", "data:/d")]));
    assert!(!accepts(&[("db", "data:/d"), ("web", "other:/d")], &[("web", "data:/d")]));
}

#[test]
fn pod_is_tied_to_its_node_by_a_writable_path() {
    let is_pinned = |keys: &str, nodes: &[&str]| {
        let workload = workloads(&format!("services: {{db: {{image: a, {keys}}}}}")).remove(0);
        let mut pod = pod_of(workload.value()).clone();
        let terms =
            Value::from_iter(nodes.iter().map(|node| json!({"matchFields": [{"values": [node]}]})));
        pod["spec"]["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"] =
            json!({"nodeSelectorTerms": terms});
        tie_of(&pod).map(|tie| tie.is_pinned)
    };
    let writes = "volumes: ['/srv/pg:/d']";
    assert_eq!(is_pinned(writes, &["a"]), Some(true));
    assert_eq!(is_pinned(writes, &[]), Some(false));
    assert_eq!(is_pinned(writes, &["a", "b"]), None);
    assert_eq!(is_pinned("volumes: ['/srv/pg:/d:ro']", &[]), None);
    assert_eq!(is_pinned(&format!("{writes}, x-rkube: {{any_node: true}}"), &[]), None);
}
