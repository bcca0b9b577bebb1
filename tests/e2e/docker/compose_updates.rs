//! `deploy.update_config`: updates without downtime, and what happens when the new version fails.

use crate::Test;
use crate::cluster::Cluster;
use crate::docker::compose_project::{Project, assert_has};
use crate::network::ingress::nodes;
use rkube_testing::traffic::Traffic;
use std::time::Duration;

pub const TESTS: &[Test] = &[
    (
        "start-first fails no request, also when the new version fails (make soak NAME=waits)",
        start_first,
    ),
    ("a failed stop-first update is rolled back", stop_first),
];

/// A server that takes a moment to open its port, and exits at once on its stop signal.
const SLOW: &str = "trap exit TERM; sleep 1; mkdir -p /data; cp /version /data/index.html; httpd -p 80 -h /data; sleep 600 & wait";
const BROKEN: &str = "echo out of order; exit 3";

fn file(command: &str, keys: &str) -> String {
    format!(
        "configs: {{version: {{file: version}}}}
services:
  web: {{<<: *once, command: ['{command}'], configs: [version], {keys}}}"
    )
}

fn start_first(cluster: &Cluster) {
    let project = Project::new(cluster, "start-first", "");
    let up = |version: &str, command: &str, action: &str, flags: &str| {
        let update = format!("{{order: start-first, monitor: 1s, failure_action: {action}}}");
        project.write(&file(
            command,
            &format!("ports: ['8063:80'], deploy: {{replicas: 2, update_config: {update}}}"),
        ));
        project.file("version", version);
        project.compose(&format!("up {flags}"))
    };
    let names = || project.compose("ps -q").ok();
    up("one", SLOW, "rollback", "--wait").ok();
    let address = format!("{}:8063", nodes(cluster)[0]);
    let traffic = Traffic::start(&address, Duration::from_secs(30));

    up("two", SLOW, "rollback", "-d").ok();
    assert_eq!(project.sh("web", "wget -qO- http://web"), "two");
    let running = names();
    let error = up("three", BROKEN, "rollback", "-d").fails();
    assert_has(&error, &["failed and was rolled back", "keeps exiting (3)", "out of order"]);
    assert_eq!(names(), running, "the old containers keep running");
    up("two", SLOW, "rollback", "-d").ok();
    assert_eq!(names(), running, "the old file matches them again");

    // A paused update is not taken for a complete one.
    for _ in 0..2 {
        assert_has(&up("three", BROKEN, "pause", "-d").fails(), &["failed and is paused"]);
    }
    up("four", SLOW, "pause", "-d").ok();
    let running = names();
    up("four", SLOW, "pause", "-d --force-recreate").ok();
    assert!(names().lines().count() == 2 && names().lines().all(|id| !running.contains(id)));
    traffic.assert_no_failure();

    let continued = up("five", BROKEN, "continue", "-d");
    assert_has(&continued.stderr, &["continues after a failure", "Recreated"]);
    project.progress("stop");
    up("six", SLOW, "rollback", "--wait").ok();
    assert_eq!(project.sh("web", "cat /version"), "six");
    project.progress("down");
}

fn stop_first(cluster: &Cluster) {
    let keys = "healthcheck: {test: 'test -e /data/index.html', interval: 1s, retries: 5}, \
        deploy: {update_config: {failure_action: rollback}}";
    let project = Project::new(cluster, "stop-first", &file(SLOW, keys));
    project.file("version", "one");
    project.progress("up --wait");
    project.write(&file(BROKEN, keys));
    project.file("version", "two");
    assert_has(&project.compose("up -d").fails(), &["failed and was rolled back", "exited (3)"]);
    assert_eq!(project.sh("web", "cat /data/index.html"), "one");
    project.progress("down");
}
