//! A release is one unit: it has one holder, survives its client, and moves a route when the new container is ready.

use super::visitor::Visitor;
use crate::Test;
use crate::cluster::Cluster;
use crate::docker::compose_project::{Project, RKUBECTL, assert_has};
use crate::network::ingress::{curl, nodes, site_page};
use crate::run::{eventually, run};
use rkube_testing::process::KillOnDrop;
use std::process::Command;
use std::time::Duration;

pub const TESTS: &[Test] = &[
    ("a route and a port move when their new container is ready", routes),
    ("a second command waits for the first and its migration", concurrent_commands),
    ("a client that has lost the lock changes nothing more (make soak NAME=waits)", frozen_client),
    ("a service is replaced although its client dies", dead_client),
    ("ps shows the image that runs, and up reverts foreign changes", drift),
];

const VISIT_PAUSE: Duration = Duration::from_millis(30);

/// A command in the background.
struct Client {
    process: KillOnDrop,
    log: tempfile::NamedTempFile,
}

impl Client {
    fn start(project: &Project<'_>, version: &str, line: &str) -> Self {
        let log = tempfile::NamedTempFile::new().unwrap();
        let mut command = project.prepare(Command::new(RKUBECTL));
        command.arg("compose").args(line.split(' ')).env("VERSION", version);
        command.stdout(log.reopen().unwrap()).stderr(log.reopen().unwrap());
        Client { process: KillOnDrop(command.spawn().unwrap()), log }
    }

    fn output(&self) -> String {
        std::fs::read_to_string(self.log.path()).unwrap()
    }

    #[track_caller]
    fn await_output(&self, part: &str) {
        eventually(&format!("the command prints {part:?}"), 60, || {
            self.output().contains(part).then_some(())
        });
    }

    fn signal(&self, name: &str) {
        run("kill", &[&format!("-{name}"), &self.process.0.id().to_string()]).ok();
    }

    /// Waits for the end, asserts whether the command has succeeded, and returns its output.
    #[track_caller]
    fn finish(mut self, succeeds: bool) -> String {
        let status = eventually("the command's end", 90, || self.process.0.try_wait().unwrap());
        let output = self.output();
        assert_eq!(status.success(), succeeds, "{output}");
        output
    }
}

/// A service that serves its `page` at `/` and at `/api/`.
fn server(name: &str, page: &str, port: u16, keys: &str) -> String {
    let script = format!(
        "trap exit TERM; mkdir -p /srv/api; echo {page} | tee /srv/index.html >/srv/api/index.html; \
         httpd -p {port} -h /srv; sleep 600 & wait"
    );
    format!(
        "  {name}:
    <<: *once
    command: ['{script}']
    restart: always
    deploy: {{update_config: {{order: start-first, monitor: 1s}}}}
    depends_on: {{migrate: {{condition: service_completed_successfully}}}}
    {keys}\n"
    )
}

fn routes(cluster: &Cluster) {
    let site = |name: &str, page: &str, port: u16| {
        let keys = format!(
            "ports: ['18490:{port}']\n    x-rkube: {{domains: [moves.localhost], port: {port}}}"
        );
        server(name, page, port, &keys)
    };
    let api =
        server("api", "api", 90, "x-rkube: {domains: [moves.localhost], port: 90, path: /api}");
    let file = |migration: &str, services: &[&str]| {
        format!(
            "services:\n  migrate: {{<<: *once, command: ['{migration}']}}\n{}",
            services.concat()
        )
    };
    let project = Project::new(cluster, "moves", &file("true", &[&site("web", "one", 80)]));
    project.progress("up --wait");
    let node = nodes(cluster).remove(1);
    let front = Visitor::start("moves.localhost", "/", &node, VISIT_PAUSE);
    let path = Visitor::start("moves.localhost", "/api/", &node, VISIT_PAUSE);
    let published = || curl(&["-f", "--noproxy", "*", &format!("http://{node}:18490")]).ok();

    project.write(&file("exit 1", &[&site("web", "two", 81), &api]));
    let error = project.compose("up --wait").fails();
    assert_has(&error, &["migrate", "`rkubectl compose rollback 1` returns to release 1"]);
    assert_eq!(published(), "one\n");
    front.assert_received(&["one"]);
    path.assert_received(&["one"]);

    project.write(&file("true", &[&site("web", "two", 81), &api]));
    project.progress("up --wait");
    assert_eq!(published(), "two\n");
    front.assert_received(&["one", "two"]);
    path.assert_received(&["one", "two", "api"]);

    project.write(&file("true", &[&site("shop", "three", 82)]));
    project.progress("up --wait --remove-orphans");
    assert_eq!(published(), "three\n");
    front.assert_received(&["two", "three"]);
    path.assert_received(&["api", "three"]);

    assert_has(&project.compose("rollback 1 --yes").ok(), &["These services are not run: migrate"]);
    assert_eq!(site_page("moves.localhost", &node).ok(), "one\n");
    front.assert_received(&["three", "one"]);
    path.assert_received(&["three", "one"]);
    let outcomes = project.compose("releases --format {{.Outcome}}").ok();
    assert_eq!(outcomes, "deployed\nfailed\ndeployed\ndeployed\ndeployed\n");
    project.progress("down -v -t 0");
}

/// The migration of a `VERSION` runs until the file `go-VERSION` exists.
const MIGRATED: &str = "
volumes: {data: {}}
services:
  db: {<<: *server, restart: always, volumes: ['data:/data'], stop_grace_period: 1s}
  migrate:
    <<: *once
    command: ['echo $$V begun >>/data/log; until [ $$V = 1 -o -e /data/go-$$V ]; do sleep 0.1; done; echo $$V done >>/data/log']
    environment: {V: '${VERSION:-1}'}
    volumes: ['data:/data']
    depends_on: [db]
  worker:
    <<: *server
    restart: always
    environment: {GREETING: '${VERSION:-1}'}
    healthcheck: {test: 'test $$GREETING != sick', interval: 1s, retries: 2}
    depends_on: {migrate: {condition: service_completed_successfully}}";

fn await_migration(project: &Project<'_>, version: &str) {
    let line = format!("{version} begun");
    eventually(&line, 60, || project.sh("db", "cat /data/log").contains(&line).then_some(()));
}

fn concurrent_commands(cluster: &Cluster) {
    let project = Project::new(cluster, "queue", MIGRATED);
    project.progress("up --wait");
    let first = Client::start(&project, "2", "up -d");
    await_migration(&project, "2");
    let second = Client::start(&project, "3", "up --wait");
    second.await_output("Waiting until `compose up` of ");
    assert_has(&project.compose("releases").ok(), &["in progress"]);
    project.sh("db", "touch /data/go-2 /data/go-3");
    first.finish(true);
    second.finish(true);
    let log = project.sh("db", "cat /data/log");
    assert_eq!(log, "1 begun\n1 done\n2 begun\n2 done\n3 begun\n3 done\n");

    let sick = Client::start(&project, "sick", "up --wait");
    await_migration(&project, "sick");
    let healthy = Client::start(&project, "4", "up --wait");
    healthy.await_output("Waiting until");
    project.sh("db", "touch /data/go-sick /data/go-4");
    sick.finish(false);
    healthy.finish(true);
    assert_eq!(project.sh("worker", "echo $GREETING"), "4\n");

    let up = Client::start(&project, "5", "up -d");
    await_migration(&project, "5");
    let down = Client::start(&project, "5", "down -v -t 0");
    down.await_output("Waiting until `compose up` of ");
    project.sh("db", "touch /data/go-5");
    up.finish(true);
    down.finish(true);
    assert_eq!(project.names("pods,deployments,jobs,secrets,configmaps"), "");
}

fn frozen_client(cluster: &Cluster) {
    let project = Project::new(cluster, "frozen", MIGRATED);
    project.progress("up --wait");
    let frozen = Client::start(&project, "2", "up -d");
    await_migration(&project, "2");
    frozen.signal("STOP");
    let next = Client::start(&project, "3", "up -d");
    next.await_output("Waiting until its earlier run completes");
    assert_has(&next.output(), &["no longer responds"]);
    project.sh("db", "touch /data/go-2 /data/go-3");
    next.finish(true);
    frozen.signal("CONT");
    frozen.finish(false);
    assert_eq!(project.sh("worker", "echo $GREETING"), "3\n");
    assert_has(&project.sh("db", "cat /data/log"), &["2 done\n3 begun\n"]);
    let outcomes = project.compose("releases --format {{.Outcome}}").ok();
    assert_eq!(outcomes, "deployed\nunfinished\ndeployed\n");
    project.progress("down -v -t 0");
}

fn dead_client(cluster: &Cluster) {
    // Each container takes its whole grace period to stop.
    let slow = "<<: *once, command: [exec sleep 600], environment: {V: '${VERSION:-1}'}, init: false, stop_grace_period: 2s";
    let file = format!("services:\n  always: {{{slow}, restart: always}}\n  plain: {{{slow}}}");
    let project = Project::new(cluster, "orphaned", &file);
    project.progress("up --wait");
    let interrupt = |version, line, signal, stopping: usize| {
        let client = Client::start(&project, version, line);
        eventually("the containers that stop", 30, || {
            let deleted = cluster.get(&["pods", "-n", "orphaned"], "{..deletionTimestamp}");
            (deleted.split_whitespace().count() == stopping).then_some(())
        });
        client.signal(signal);
        client.finish(false);
    };
    let await_version = |service: &str, expected: &str| {
        let line = format!("exec {service} env");
        let variable = format!("V={expected}");
        eventually(&line, 30, || {
            project.compose(&line).stdout.lines().any(|line| line == variable).then_some(())
        });
    };

    interrupt("2", "up -d", "TERM", 2);
    await_version("plain", "2");
    await_version("always", "2");
    let findings = cluster.rkubectl(&["why", "-n", "orphaned"]).stdout;
    assert_has(&findings, &["release 2", "compose -p orphaned rollback"]);
    project.progress("rollback --yes");
    await_version("plain", "1");
    assert!(!cluster.rkubectl(&["why", "-n", "orphaned"]).stdout.contains("rollback"));

    interrupt("3", "up -d always", "KILL", 1);
    await_version("always", "3");
}

fn drift(cluster: &Cluster) {
    let file = "services:
  web: {<<: *server, restart: always, ports: ['18491:80'], stop_grace_period: 1s}
  nightly: {<<: *once, command: ['true'], x-rkube: {schedule: '@yearly', timeout: 90s}}";
    let project = Project::new(cluster, "drift", file);
    let rkubectl = |line: &str| {
        cluster.rkubectl(&Vec::from_iter(["-n", "drift"].into_iter().chain(line.split(' ')))).ok()
    };
    let image = || project.compose("ps --format {{.Image}} web").stdout;
    project.progress("up --wait");
    let planned = image();
    rkubectl("set image deploy/web *=registry.rkube.local/web:2");
    rkubectl(r#"patch cronjob/nightly -p {"spec":{"schedule":"@monthly"}}"#);
    rkubectl(
        r#"patch service/web-published --type=merge -p {"spec":{"selector":{"other":"pod"}}}"#,
    );
    eventually("the other image", 30, || (image() == "registry.rkube.local/web:2\n").then_some(()));

    project.progress("up --wait");
    assert_eq!(image(), planned);
    let cron_job =
        rkubectl("get cronjob/nightly -o jsonpath={.spec.schedule},{..activeDeadlineSeconds}");
    assert_eq!(cron_job, "@yearly,90");
    assert_eq!(rkubectl("get service/web-published -o jsonpath={.spec.selector.other}"), "");
    let revisions = || {
        rkubectl(
            "get deploy,cronjob,service,configmap,lease -o jsonpath={..metadata.generation}{..renewTime}",
        )
    };
    let before = (revisions(), project.names("configmaps"));
    project.progress("up -d");
    assert_eq!((revisions(), project.names("configmaps")), before);
    project.progress("down -v -t 0");
}
