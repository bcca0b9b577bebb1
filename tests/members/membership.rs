//! Joining, rejecting and removing members.

use crate::Test;
use crate::cluster::{Cluster, RKUBECTL};
use crate::run::eventually;
use k8s_openapi::api::core::v1::ConfigMap;
use serde_json::json;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

pub const TESTS: &[Test] = &[
    ("members join and any of them serves", members_join_and_any_serves),
    ("invalid joins are rejected", invalid_joins_are_rejected),
    ("members are removed and replaced", members_are_removed_and_replaced),
    ("a member restarts on another peer port", a_member_comes_back_elsewhere),
    (
        "writes continue while their member is removed",
        writes_continue_while_their_member_is_removed,
    ),
];

/// The newest upstream kubectl and rkubectl.
fn kubectls() -> [String; 2] {
    [rkube_testing::kubectls::newest(), RKUBECTL.into()]
}

/// Splits a table's rows into cells at whitespace.
fn rows(table: &str) -> Vec<Vec<String>> {
    table.lines().skip(1).map(|l| l.split_whitespace().map(str::to_owned).collect()).collect()
}

fn members_join_and_any_serves() {
    let cluster = Cluster::machines(3);
    cluster.bootstrap(0);
    assert_eq!(cluster.await_voters(1), 0);
    let made = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "before"}});
    let file = cluster.path("before.json");
    std::fs::write(&file, made.to_string()).unwrap();
    cluster.rkubectl(0, &["apply", "-f", &file]).ok();
    cluster.join_all(1..3);
    assert!(
        cluster.log(1).contains("the cluster has two voting members"),
        "no warning about two voters"
    );
    for member in 0..3 {
        roles_are_shown(&cluster, member);
        cluster.rkubectl(member, &["get", "configmap", "before"]).ok();
    }
    assert_read_after_write(&cluster);
}

fn a_member_comes_back_elsewhere() {
    let cluster = Cluster::start(3);
    cluster.kill(2);
    // Nothing listens at the address that the others know.
    cluster.spawn(2, &["--peer-port", "2399"]);
    cluster.await_ready(2);
    cluster.await_voters(3);
    let is_listed = || cluster.rkube(0, &["member", "list"]).ok().contains(":2399").then_some(());
    eventually("the new address is listed", 20, is_listed);
}

/// Asserts that `rkube member list` and each kubectl show one leader and two voters, without lag.
fn roles_are_shown(cluster: &Cluster, member: usize) {
    let check = |table: &str, role: usize, lag: usize| {
        let rows = rows(table);
        let mut roles: Vec<&str> = rows.iter().map(|row| &*row[role]).collect();
        roles.sort_unstable();
        assert_eq!(roles, ["leader", "voter", "voter"], "{table}");
        assert!(rows.iter().all(|row| row[lag] == "0"), "{table}");
        assert!(rows.iter().all(|row| row.last().is_some_and(|health| health == "Ok")), "{table}");
    };
    check(&cluster.rkube(member, &["member", "list"]).ok(), 2, 5);
    for program in kubectls() {
        check(&cluster.kubectl(&program, member, &["get", "members"]).ok(), 1, 4);
    }
}

/// Asserts that a write to any member is readable from every other member as soon as it is acknowledged.
fn assert_read_after_write(cluster: &Cluster) {
    for program in kubectls() {
        let kind = if program == RKUBECTL { "ours" } else { "theirs" };
        for writer in 0..3 {
            let name = format!("{kind}-{writer}");
            let make = ["create", "configmap", &name, "--from-literal=a=b"];
            cluster.kubectl(&program, writer, &make).ok();
            let reader = (writer + 1) % 3;
            let read = ["get", "configmap", &name, "-o", "jsonpath={.data.a}"];
            assert_eq!(cluster.kubectl(&program, reader, &read).ok(), "b");
        }
    }
    let maps: Vec<kube::Api<ConfigMap>> =
        (0..3).map(|m| kube::Api::default_namespaced(cluster.client(0, &[m]))).collect();
    cluster.block_on(async {
        for n in 0..30 {
            let map = serde_json::from_value(json!({"metadata": {"name": format!("n{n}")}}));
            maps[n % 3].create(&Default::default(), &map.unwrap()).await.expect("a create");
            for reader in &maps {
                reader.get(&format!("n{n}")).await.expect("what was acknowledged");
            }
        }
    });
}

fn invalid_joins_are_rejected() {
    let cluster = Cluster::start(3);
    let url = cluster.url(0);
    let token = cluster.token(0, &["--role=any"]);
    let join_error = |member: usize, more: &[&str]| {
        let stderr = cluster.server_ends(member, more).fails();
        stderr.lines().last().unwrap_or_default().to_owned()
    };
    cluster.stop(2);
    let dir = cluster.data_dir(2);
    let aside = cluster.data_dir(2).with_extension("aside");
    std::fs::rename(&dir, &aside).unwrap();

    let error = join_error(2, &["--join", &url, "--token", &token]);
    assert!(
        error.contains("member m3 already exists; if its disk is lost, remove it first"),
        "{error}"
    );
    assert!(error.contains("rkube member remove m3"), "{error}");
    let (_, hash) = token.split_once(':').unwrap();
    let wrong = format!("abcdef.{}:{hash}", "0".repeat(32));
    let error = join_error(2, &["--node-name", "m4", "--join", &url, "--token", &wrong]);
    assert!(error.contains("the join token is invalid or has expired"), "{error}");
    let for_nodes = cluster.token(0, &[]);
    let error = join_error(2, &["--node-name", "m4", "--join", &url, "--token", &for_nodes]);
    assert!(error.contains("this token is for nodes only"), "{error}");
    let closed_port = format!("https://{}:1", cluster.net.address(0));
    let error = join_error(2, &["--node-name", "m4", "--join", &closed_port, "--token", &token]);
    assert!(error.contains(&closed_port) && error.contains("Connection refused"), "{error}");
    assert!(!dir.exists(), "a rejected member leaves nothing behind");

    // With its disk back, the member resumes its identity and ignores `--join`.
    std::fs::rename(&aside, &dir).unwrap();
    cluster.spawn(2, &["--join", &url, "--token", &token]);
    cluster.await_voters(3);
    assert!(cluster.log(2).contains("--join is skipped"), "{}", cluster.log(2));
}

fn members_are_removed_and_replaced() {
    let cluster = Cluster::machines(5);
    cluster.bootstrap(0);
    cluster.join_all(1..5);

    // A lost disk: remove the old member and join a new one under its name.
    cluster.kill(4);
    std::fs::remove_dir_all(cluster.data_dir(4)).unwrap();
    let output = cluster.rkube(0, &["member", "remove", "m5"]).ok();
    assert!(output.starts_with("member m5 (") && output.ends_with("removed\n"), "{output}");
    let token = cluster.token(1, &["--role=any"]);
    cluster.spawn(4, &["--join", &cluster.url(1), "--token", &token]);
    cluster.await_ready(4);

    // Remove the leader, then a follower.
    let leader = cluster.await_voters(5);
    let via = (leader + 1) % 5;
    remove_permanently(&cluster, leader, via);
    cluster.await_voters(4);
    let follower = (leader + 2) % 5;
    remove_permanently(&cluster, follower, via);
    cluster.await_voters(3);
    let name = cluster.name(follower);
    let error = cluster.rkube(via, &["member", "remove", &name]).fails();
    assert!(error.contains(&format!("no member has the name or id {name:?}")), "{error}");
    let list = cluster.rkube(via, &["member", "list"]).ok();
    assert_eq!(rows(&list).len(), 3, "{list}");
    cluster.rkubectl(via, &["create", "configmap", "after"]).ok();
}

fn writes_continue_while_their_member_is_removed() {
    let cluster = Cluster::start(3);
    let leader = cluster.await_voters(3);
    let via = (leader + 1) % 3;
    let written = Arc::new(AtomicUsize::new(0));
    let stop = Arc::new(AtomicBool::new(false));
    let writers: Vec<_> = (0..4)
        .map(|writer| {
            let client = cluster.client(via, &[leader, via]);
            let maps = kube::Api::<ConfigMap>::default_namespaced(client);
            let written = written.clone();
            let stop = stop.clone();
            cluster.runtime().spawn(async move {
                for n in 0.. {
                    if stop.load(Ordering::Relaxed) {
                        break;
                    }
                    let map = json!({"metadata": {"name": format!("w{writer}-{n}")}});
                    let map = serde_json::from_value(map).unwrap();
                    maps.create(&Default::default(), &map).await?;
                    written.fetch_add(1, Ordering::Relaxed);
                }
                Ok::<_, kube::Error>(())
            })
        })
        .collect();
    let more = |than: usize| (written.load(Ordering::Relaxed) > than + 100).then_some(());
    eventually("it takes writes", 20, || more(0));
    cluster.rkube(via, &["member", "remove", &cluster.name(leader)]).ok();
    cluster.await_end(leader);
    let then = written.load(Ordering::Relaxed);
    eventually("another takes them", 20, || more(then));
    stop.store(true, Ordering::Relaxed);
    for writer in writers {
        cluster.block_on(writer).unwrap().expect("every write is done, or surely was not");
    }
}

/// A removed member exits with an explanation, and does so again when restarted.
fn remove_permanently(cluster: &Cluster, member: usize, via: usize) {
    cluster.rkube(via, &["member", "remove", &cluster.name(member)]).ok();
    let status = cluster.await_end(member);
    let log = cluster.log(member);
    assert!(!status.success(), "{status}");
    let why = "was removed from its cluster and cannot rejoin";
    assert!(last_line(&log).contains(why), "{log}");
    let again = cluster.server_ends(member, &[]).fails();
    assert!(last_line(&again).contains(why), "{again}");
    let client = cluster.client(via, &[via]);
    eventually("the others keep serving", 10, || {
        let path = "/api/v1/namespaces/default/configmaps";
        cluster.get(&client, path, Duration::from_secs(5)).filter(|a| a.code == 200)
    });
}

fn last_line(text: &str) -> &str {
    text.lines().last().unwrap_or_default()
}
