//! The API server's virtual IP.

use crate::Test;
use crate::cluster::{Cluster, RKUBECTL, TIMEOUT_SECS};
use crate::run::{eventually, run};
use serde_yaml::Value;
use std::time::{Duration, Instant};

pub const TESTS: &[Test] = &[("a client survives its member", a_client_survives_its_member)];

fn a_client_survives_its_member() {
    let cluster = Cluster::machines(3);
    let address = cluster.net.address(199);
    let flag = ["--api-address", address.as_str()];
    cluster.spawn(0, &flag);
    cluster.await_ready(0);
    let token = cluster.token(0, &["--role=any"]);
    for member in 1..3 {
        let join = ["--join", &cluster.url(0), "--token", &token];
        cluster.spawn(member, &[&flag[..], &join].concat());
        cluster.await_ready(member);
    }
    cluster.await_voters(3);
    let text = std::fs::read_to_string(cluster.kubeconfig(0)).expect("a kubeconfig");
    let mut kubeconfig: Value = serde_yaml::from_str(&text).expect("a kubeconfig");
    let place = &mut kubeconfig["clusters"][0]["cluster"];
    assert_eq!(place["server"], format!("https://{address}:6443").as_str());
    // Remove the other members, so that the client uses only this address, as a standard client would.
    place.as_mapping_mut().expect("a cluster").remove("extensions").expect("the other members");
    let file = cluster.path("alone.kubeconfig");
    std::fs::write(&file, serde_yaml::to_string(&kubeconfig).expect("YAML")).expect("a file");
    let list_namespaces = || {
        let args = ["--kubeconfig", &file, "get", "namespaces", "--request-timeout=2s"];
        (run(RKUBECTL, &args).code == 0).then_some(())
    };
    let mut moves = 0;
    for member in 0..3 {
        eventually("the API responds at its virtual IP", TIMEOUT_SECS, list_namespaces);
        let before = cluster.log(member).matches("this machine now announces").count();
        moves += usize::from(before > 0);
        cluster.kill(member);
        let killed = Instant::now();
        eventually("the API responds without the member", TIMEOUT_SECS, list_namespaces);
        let silence = killed.elapsed();
        eprintln!("responded {silence:?} after m{} was killed", member + 1);
        assert!(silence < Duration::from_secs(10));
        cluster.spawn(member, &flag);
        cluster.await_ready(member);
        cluster.await_voters(3);
    }
    assert!(moves > 0, "no member held the virtual IP");
}
