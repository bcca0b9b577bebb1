//! Which requests are rejected and which are still served without a quorum.

use crate::Test;
use crate::cluster::Cluster;
use crate::run::eventually;
use std::time::{Duration, Instant};

pub const TESTS: &[Test] =
    &[("only stale reads are served without a quorum", one_of_three_is_left)];

const MAPS: &str = "/api/v1/namespaces/default/configmaps";
/// The longest that a rejection may take.
const REJECT_TIMEOUT: Duration = Duration::from_secs(8);

fn one_of_three_is_left() {
    let cluster = Cluster::start(3);
    cluster.rkubectl(0, &["create", "configmap", "kept", "--from-literal=a=b"]).ok();
    let leader = cluster.await_voters(3);
    let left = (leader + 1) % 3;
    let other = (leader + 2) % 3;
    cluster.kill(other);
    cluster.kill(leader);
    let gone = cluster.name(leader);
    let also = cluster.name(other);
    let names_them = |text: &str| text.contains(&gone) && text.contains(&also);

    let client = cluster.client(left, &[left]);
    for path in [MAPS.to_owned(), format!("{MAPS}/kept"), format!("{MAPS}?resourceVersion=0")] {
        let began = Instant::now();
        let response = cluster.get(&client, &path, REJECT_TIMEOUT).expect("a response in time");
        let message = response.body["message"].as_str().unwrap_or_default();
        assert_eq!(response.code, 503, "{path}: {response:?}");
        assert!(names_them(message), "{path}: the missing members are not named: {message}");
        eprintln!("{path}: rejected after {:.1?}: {message}", began.elapsed());
    }
    let began = Instant::now();
    let error = cluster.rkubectl(left, &["create", "configmap", "refused"]).fails();
    assert!(names_them(&error), "{error}");
    assert!(began.elapsed() < 2 * REJECT_TIMEOUT, "{:?}", began.elapsed());

    for path in [format!("{MAPS}?allowStale=true"), format!("{MAPS}/kept?allowStale=true")] {
        let response = cluster.get(&client, &path, Duration::from_secs(2)).expect("a response");
        assert_eq!(response.code, 200, "{response:?}");
        let warning = response.warning.as_deref().unwrap_or_default();
        assert!(warning.starts_with("299 - \"may be stale"), "{warning}");
        assert!(response.body.to_string().contains("\"kept\""), "{response:?}");
    }
    let listed = cluster.rkube(left, &["member", "list"]);
    assert!(listed.stderr.contains("No quorum: 1 of 3 voting members are reachable"), "{listed:?}");
    assert!(names_them(&listed.stderr), "{listed:?}");
    let unreachable = listed.ok().matches("Unreachable").count();
    assert_eq!(unreachable, 2);
    let table = cluster.rkubectl(left, &["get", "members"]).ok();
    assert_eq!(table.matches("Unreachable").count(), 2, "{table}");

    cluster.spawn(other, &[]);
    let create = || {
        let ran = cluster.rkubectl(left, &["create", "configmap", "after"]);
        (ran.code == 0).then_some(())
    };
    eventually("writes resume once there is a quorum", 10, create);
    cluster.rkubectl(left, &["get", "configmap", "kept"]).ok();
    let error = cluster.rkubectl(left, &["get", "configmap", "refused"]).fails();
    assert!(error.contains("not found"), "{error}");
    cluster.spawn(leader, &[]);
    cluster.await_voters(3);
}
