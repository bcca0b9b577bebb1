//! Members that respond late.

use crate::Test;
use crate::cluster::{Cluster, RKUBECTL, TIMEOUT_SECS};
use crate::run::eventually;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

pub const TESTS: &[Test] = &[
    ("one member's election timeout applies to all", kept_by_all),
    ("a stream of rkubectl outlasts a stalled member", stream_outlasts_stall),
];

/// Longer than the components of a cluster wait for a member.
const STALL: Duration = Duration::from_secs(7);

fn stream_outlasts_stall() {
    let cluster = Cluster::start(1);
    // Unlike `get --watch`, this does not reconnect.
    let watch = format!("/api/v1/namespaces?watch=true&timeoutSeconds={TIMEOUT_SECS}");
    let mut command = Command::new(RKUBECTL);
    command.args(["--kubeconfig", &cluster.kubeconfig(0), "get", "--raw", &watch]);
    let mut client = command.stdout(Stdio::piped()).spawn().unwrap();
    let mut events = BufReader::new(client.stdout.take().unwrap()).lines().map(Result::unwrap);
    events.next().expect("the watch starts");
    cluster.signal(0, "STOP");
    std::thread::sleep(STALL);
    cluster.signal(0, "CONT");
    cluster.rkubectl(0, &["create", "namespace", "after-the-stall"]).ok();
    let has_continued = events.any(|event| event.contains("after-the-stall"));
    client.kill().unwrap();
    client.wait().unwrap();
    assert!(has_continued);
}

fn kept_by_all() {
    let cluster = Cluster::machines(3);
    let error = cluster.server_ends(0, &["--election-timeout", "1ms"]).fails();
    assert!(error.contains("between 500ms and 4s"), "{error}");
    cluster.spawn(0, &["--election-timeout", "4s"]);
    cluster.await_ready(0);
    cluster.join_all(1..3);
    let measured = cluster.rkube(1, &["member", "measure"]).ok();
    assert!(
        measured.contains("round trips to m3") && measured.contains("--election-timeout"),
        "{measured}"
    );

    let leader = cluster.await_voters(3);
    let began = Instant::now();
    cluster.signal(leader, "STOP");
    eventually("another one leads", 3 * TIMEOUT_SECS, || {
        (cluster.rkubectl((leader + 1) % 3, &["get", "namespace", "default"]).code == 0)
            .then_some(())
    });
    // The default timeout is at most a second; with the longer one, the peer connections detect the failure first.
    assert!(began.elapsed() > Duration::from_millis(1400), "{:?}", began.elapsed());
    cluster.signal(leader, "CONT");
}
