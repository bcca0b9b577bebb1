//! Members with a longer election timeout, for high-latency networks.

use crate::Test;
use crate::cluster::{Cluster, TIMEOUT_SECS};
use crate::run::eventually;
use std::time::{Duration, Instant};

pub const TESTS: &[Test] = &[("one member's election timeout applies to all", kept_by_all)];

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
