//! Disaster recovery from a snapshot file and from one surviving member of three.

use crate::Test;
use crate::cluster::Cluster;
use crate::load::revision_of;
use crate::run::run;
use std::time::Duration;

pub const TESTS: &[Test] = &[
    ("a snapshot is restored as a new cluster", a_snapshot_is_a_new_cluster),
    ("one of three is recovered as a new cluster", one_of_three_is_recovered),
];

const MAPS: &str = "/api/v1/namespaces/default/configmaps";

/// The cluster's revision, as reported by a member.
fn revision(cluster: &Cluster, member: usize) -> u64 {
    let client = cluster.client(member, &[member]);
    let list = cluster.get(&client, MAPS, Duration::from_secs(5)).expect("a list");
    assert_eq!(list.code, 200, "{list:?}");
    revision_of(&list.body)
}

fn create_configmap(cluster: &Cluster, member: usize, name: &str) {
    cluster.rkubectl(member, &["create", "configmap", name, "--from-literal=a=b"]).ok();
}

fn a_snapshot_is_a_new_cluster() {
    let cluster = Cluster::start(3);
    create_configmap(&cluster, 1, "saved");
    let file = cluster.path("state.snapshot");
    let saved = cluster.rkube(2, &["snapshot", "save", &file]).ok();
    let rkube = crate::cluster::RKUBE;
    let status = run(rkube, &["snapshot", "status", &file]).ok();
    assert_eq!(saved, status, "what is saved is what is checked");
    create_configmap(&cluster, 0, "unsaved");
    let before = revision(&cluster, 0);
    (0..3).for_each(|member| cluster.stop(member));

    let bad = cluster.path("bad.snapshot");
    let mut bytes = std::fs::read(&file).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(&bad, &bytes).unwrap();
    run(rkube, &["snapshot", "status", &bad]).fails();
    let aside = cluster.data_dir(0).with_extension("aside");
    std::fs::rename(cluster.data_dir(0), &aside).unwrap();
    cluster.rkube(0, &["snapshot", "restore", &bad]).fails();
    assert!(!cluster.data_dir(0).join("server").exists(), "a bad file leaves nothing behind");
    let output = cluster.rkube(0, &["snapshot", "restore", &file]).ok();
    assert!(output.contains("restored"), "{output}");
    let again = cluster.rkube(0, &["snapshot", "restore", &file]).fails();
    assert!(again.contains("already contains a member"), "{again}");

    cluster.bootstrap(0);
    cluster.rkubectl(0, &["get", "configmap", "saved"]).ok();
    cluster.rkubectl(0, &["get", "configmap", "unsaved"]).fails();
    let after = revision(&cluster, 0);
    assert!(after > before, "revision {after} after {before}");
    // Watches from the lost cluster get 410 Gone and must relist.
    let client = cluster.client(0, &[0]);
    let watch = format!("{MAPS}?watch=1&resourceVersion={before}&timeoutSeconds=1");
    let response = cluster.get(&client, &watch, Duration::from_secs(5)).expect("a response");
    let code = if response.code == 200 {
        response.body["object"]["code"].clone()
    } else {
        response.code.into()
    };
    assert_eq!(code, 410, "{response:?}");

    // New members with empty data directories can join.
    for member in 1..3 {
        std::fs::remove_dir_all(cluster.data_dir(member)).unwrap();
    }
    cluster.join_all(1..3);
    cluster.rkubectl(2, &["get", "configmap", "saved"]).ok();
}

fn one_of_three_is_recovered() {
    let cluster = Cluster::start(3);
    create_configmap(&cluster, 0, "kept");
    let before = revision(&cluster, 0);
    let error = cluster.rkube(1, &["member", "recover", "--yes"]).fails();
    assert!(!error.is_empty(), "a running member can't be recovered");
    (0..3).for_each(|member| cluster.kill(member));
    let error = cluster.rkube(1, &["member", "recover"]).fails();
    assert!(error.contains("--yes"), "{error}");
    let output = cluster.rkube(1, &["member", "recover", "--yes"]).ok();
    assert!(output.contains("this one") && output.matches("unreachable").count() == 2, "{output}");
    assert!(output.contains("with one member"), "{output}");

    cluster.bootstrap(1);
    assert_eq!(cluster.await_voters(1), 1);
    cluster.rkubectl(1, &["get", "configmap", "kept"]).ok();
    assert!(revision(&cluster, 1) >= before);
    create_configmap(&cluster, 1, "new");

    // The old members return and form a quorum of the old cluster. They contact the recovered member, learn that their
    // cluster was replaced, and stop permanently.
    cluster.spawn(0, &[]);
    cluster.spawn(2, &[]);
    for member in [0, 2] {
        assert!(!cluster.await_end(member).success());
        let log = cluster.log(member);
        assert!(log.contains("was removed from its cluster and cannot rejoin"), "{log}");
    }
    cluster.rkubectl(1, &["get", "configmap", "new"]).ok();
    let list = cluster.rkube(1, &["member", "list"]).ok();
    assert_eq!(list.lines().count(), 2, "{list}");
    for member in [0, 2] {
        std::fs::remove_dir_all(cluster.data_dir(member)).unwrap();
    }
    let token = cluster.token(1, &["--role=any"]);
    for member in [0, 2] {
        cluster.spawn(member, &["--join", &cluster.url(1), "--token", &token]);
        cluster.await_ready(member);
    }
    cluster.await_voters(3);
    cluster.rkubectl(0, &["get", "configmap", "new"]).ok();
}
