//! Key rotation on running members. `tests/e2e/administration/operations.rs` covers nodes and pods.

use crate::Test;
use crate::cluster::{Cluster, TIMEOUT_SECS};
use crate::run::{eventually, run};
use std::time::Duration;

pub const TESTS: &[Test] = &[
    ("a lost member's keys are revoked by rotation", lost_member),
    ("a stolen member is revoked, also during a rotation", stolen_member),
];

/// The status code that `member` returns for the admin credentials of `owner`.
fn status_code(cluster: &Cluster, owner: usize, member: usize) -> u16 {
    let response = cluster.get(&cluster.client(owner, &[member]), "/api", Duration::from_secs(10));
    response.expect("a response").code
}

fn lost_member() {
    let cluster = Cluster::machines(4);
    cluster.bootstrap(0);
    cluster.join_all(1..3);
    let first_token = cluster.token(0, &["--role=any"]);
    let rotate = |member, args: &[&str]| cluster.rkube(member, &[&["rotate"], args].concat());
    let file = |member, name: &str| cluster.data_dir(member).join("server").join(name);
    let read = |member, name: &str| std::fs::read_to_string(file(member, name)).unwrap();
    let status = |owner, member| status_code(&cluster, owner, member);
    // Whether the peer port accepts a connection with the certificate of `owner`.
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
    cluster.spawn(3, &["--join", &cluster.url(0), "--token", &cluster.token(0, &["--role=any"])]);
    cluster.await_ready(3);
    cluster.await_voters(3);
    assert_eq!([0, 1, 3].map(|member| status(2, member)), [200; 3]);
    assert!(is_peer(2));

    assert!(rotate(0, &["token-key", "--finish"]).fails().contains("pods may have tokens"));
    rotate(0, &["token-key", "--finish", "--force"]).ok();
    rotate(3, &["ca", "--finish"]).ok();
    assert_eq!(rotate(0, &["status"]).ok(), "ca         one key\ntoken-key  one key\n");
    assert_eq!([0, 1, 3].map(|member| status(2, member)), [401; 3]);
    eventually("peer certificates of the old CA are rejected", TIMEOUT_SECS, || {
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
    // With the original join flags, as in its configuration.
    cluster.spawn(1, &["--join", &cluster.url(0), "--token", &first_token]);
    cluster.await_ready(1);
    cluster.await_health(3);
    cluster.rkubectl(1, &["get", "configmap", "kept"]).ok();
    assert!(!read(1, "key").contains(old_key.trim()));
}

fn stolen_member() {
    let cluster = Cluster::machines(3);
    cluster.bootstrap(0);
    cluster.join_all(1..3);
    let pki = |member, name: &str| cluster.data_dir(member).join("server/pki").join(name);
    let keys = |member| ["ca.key", "sa.key"].map(|name| std::fs::read(pki(member, name)).unwrap());
    let front_proxy = || {
        let get = ["-n", "kube-system", "get", "secret", "front-proxy-ca", "-o=jsonpath={.data}"];
        eventually("there is a front proxy's CA", TIMEOUT_SECS, || {
            let ran = cluster.rkubectl(1, &get);
            (ran.code == 0).then_some(ran.stdout)
        })
    };
    let first_keys = keys(1);
    let first_proxy = front_proxy();
    assert!(cluster.rkube(1, &["member", "revoke", "m9"]).fails().contains("m9"));
    assert_eq!(keys(1), first_keys);

    // The first member, which keeps running and probably leads, has the new keys too.
    cluster.rkube(1, &["rotate", "ca"]).ok();
    cluster.rkube(1, &["rotate", "token-key"]).ok();
    let stolen = keys(0);
    let output = cluster.rkube(1, &["member", "revoke", "m1"]).ok();
    assert!(output.contains("m1 (") && output.contains("keys are revoked"), "{output}");
    assert_eq!(keys(1), keys(2));
    assert!(keys(1).iter().all(|key| !stolen.contains(key)));
    assert_ne!(front_proxy(), first_proxy);
    assert_eq!(
        cluster.rkube(2, &["rotate", "status"]).ok(),
        "ca         one key\ntoken-key  one key\n"
    );
    let certificate = ["admin.crt", "admin.key"].map(|name| pki(0, name).display().to_string());
    for member in [1, 2] {
        let url = format!("{}/api", cluster.url(member));
        let [cert, key] = certificate.each_ref().map(String::as_str);
        let body = run("curl", &["-sk", "--noproxy", "*", "--cert", cert, "--key", key, &url]).ok();
        assert!(body.contains("Unauthorized"), "{body}");
        assert_eq!(status_code(&cluster, member, member), 200);
    }
    let revoked =
        ["-n", "kube-system", "get", "configmap", "revoked-nodes", "-o=jsonpath={.data.m1}"];
    assert_ne!(cluster.rkubectl(2, &revoked).ok(), "");
}
