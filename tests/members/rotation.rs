//! New keys for running members. Nodes and pods go through it in `tests/e2e/operations.rs`.

use crate::Test;
use crate::cluster::{Cluster, PATIENCE};
use crate::run::{eventually, run};
use std::time::Duration;

pub const TESTS: &[Test] = &[("a lost member's keys become worthless", lost_member)];

fn lost_member() {
    let cluster = Cluster::machines(4);
    cluster.found(0);
    cluster.join_all(1..3);
    let first_token = cluster.token(0, &[]);
    let rotate = |member, args: &[&str]| cluster.rkube(member, &[&["rotate"], args].concat());
    let file = |member, name: &str| cluster.data_dir(member).join("server").join(name);
    let read = |member, name: &str| std::fs::read_to_string(file(member, name)).unwrap();
    let answers = |owner, member| {
        let answer =
            cluster.get(&cluster.client(owner, &[member]), "/api", Duration::from_secs(10));
        answer.expect("an answer").code
    };
    // Of a link that is made with a member's certificate.
    let is_peer = |owner| {
        let [cert, key] =
            ["pki/peer.crt", "pki/peer.key"].map(|name| file(owner, name).display().to_string());
        let url = format!("https://{}:2380", cluster.net.address(0));
        run("curl", &["-sk", "--noproxy", "*", "--cert", &cert, "--key", &key, &url]).code == 0
    };
    assert!(rotate(0, &["ca", "--finish"]).fails().contains("no old key"));

    cluster.kill(2);
    cluster.await_ready(0);
    let held_up = rotate(0, &["ca", "--timeout=2s"]).fails();
    assert!(held_up.contains("m3; start, upgrade or remove"), "{held_up}");
    assert_eq!(read(0, "pki/ca.crt"), read(2, "pki/ca.crt"));
    assert!(!cluster.rkube(0, &["token", "list"]).ok().contains(&first_token[..6]));
    cluster.rkube(0, &["member", "remove", "m3"]).ok();
    rotate(1, &["ca"]).ok();
    rotate(0, &["token-key"]).ok();
    cluster.spawn(3, &["--join", &cluster.url(0), "--token", &cluster.token(0, &[])]);
    cluster.await_ready(3);
    cluster.await_voters(3);
    assert_eq!([0, 1, 3].map(|member| answers(2, member)), [200; 3]);
    assert!(is_peer(2));

    assert!(rotate(0, &["token-key", "--finish"]).fails().contains("pods may have tokens"));
    rotate(0, &["token-key", "--finish", "--force"]).ok();
    rotate(3, &["ca", "--finish"]).ok();
    assert_eq!(rotate(0, &["status"]).ok(), "ca         one key\ntoken-key  one key\n");
    assert_eq!([0, 1, 3].map(|member| answers(2, member)), [401; 3]);
    eventually("the old CA makes no member", PATIENCE, || {
        (!is_peer(2) && is_peer(1)).then_some(())
    });
    for name in ["pki/ca.key", "pki/sa.key"] {
        assert_eq!(
            [1, 2, 3].map(|member| read(member, name) == read(0, name)),
            [true, false, true]
        );
    }

    let old_key = read(1, "key");
    rotate(1, &["storage-key"]).ok();
    cluster.rkubectl(1, &["create", "configmap", "kept"]).ok();
    cluster.kill(1);
    // As its configuration still says.
    cluster.spawn(1, &["--join", &cluster.url(0), "--token", &first_token]);
    cluster.await_ready(1);
    cluster.await_health(3);
    cluster.rkubectl(1, &["get", "configmap", "kept"]).ok();
    assert!(!read(1, "key").contains(old_key.trim()));
}
