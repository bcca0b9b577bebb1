//! Compose services with a schedule.

use crate::Test;
use crate::cluster::Cluster;
use crate::docker::compose_project::{Project, assert_has};
use crate::run::eventually;
use crate::support::HOOK;
use rkube_testing::ports::free_port;
use rkube_testing::process::KillOnDrop;
use std::net::TcpStream;
use std::process::{Command, Stdio};

pub const TESTS: &[Test] =
    &[("a scheduled service runs, fails visibly, and follows the commands", scheduled)];

const NAMESPACE: &str = "scheduled";

fn file(script: &str) -> String {
    format!(
        "services:
  backup: {{<<: *once, command: ['{script}'], volumes: ['data:/data'], x-rkube: {{schedule: '0 3 1 1 *', timezone: Asia/Tokyo}}}}
volumes: {{data: {{}}}}"
    )
}

fn scheduled(cluster: &Cluster) {
    let project =
        Project::new(cluster, NAMESPACE, &file("echo run >>/data/runs; cat /data/runs; exit 3"));
    let rkubectl = |words: &[&str]| cluster.rkubectl(&[&["-n", NAMESPACE], words].concat());
    let expect_status = |part: &str| {
        eventually(part, 60, || {
            Some(project.compose("ps -a").ok()).filter(|table| table.contains(part))
        })
    };
    let uid = || cluster.get(&["-n", NAMESPACE, "cronjob/backup"], "{.metadata.uid}");
    assert_has(&project.progress("up --wait"), &["Scheduled for ", "-01-01 03:00 JST"]);
    assert_eq!(project.names("job,pod"), "");
    assert_has(&project.compose("ls").ok(), &["scheduled(1)"]);
    assert_has(&rkubectl(&["why"]).ok(), &["No problem found"]);
    let first_uid = uid();

    // A run that was missed is made up for.
    let missed = r#"{"status": {"lastScheduleTime": "2020-06-01T00:00:00Z"}}"#;
    rkubectl(&["patch", "cronjob/backup", "--subresource=status", "--type=merge", "-p", missed])
        .ok();
    expect_status("JST; exited (3)");
    assert_has(&project.compose("logs").ok(), &["backup-1", "| run"]);
    eventually("the failure", 30, || {
        let report: serde_json::Value =
            serde_json::from_str(&rkubectl(&["why", "-o", "json"]).stdout).unwrap();
        let finding = &report["findings"][0];
        (finding["severity"] == "error" && finding["object"]["kind"] == "CronJob").then_some(())
    });
    assert_notified(cluster, "cronjob/backup");
    let manual = project.compose("run --rm backup");
    assert_eq!((manual.code, &*manual.stdout), (3, "run\nrun\n"));

    project.write(&file(r#"trap "exit 7" TERM; sleep 600 & wait"#));
    project.progress("up -d");
    assert_eq!(uid(), first_uid);
    rkubectl(&["create", "job", "now", "--from=cronjob/backup"]).ok();
    expect_status("Up ");
    project.progress("stop");
    assert_eq!(project.compose("ps -q").ok(), "");
    assert!(!project.names("job").contains("now"));
    assert_has(&rkubectl(&["why", "cronjob/backup"]).stdout, &["the Compose service is stopped"]);
    assert_has(&project.progress("start"), &["Scheduled for "]);

    // The service becomes an ordinary one, and a scheduled one again.
    project.write("services: {backup: {<<: *server, restart: always}}");
    project.progress("up --wait");
    assert_eq!(project.names("cronjob,job"), "");
    project.write(&file("true"));
    project.progress("up -d");
    assert_eq!(project.names("deployment,pod,service"), "");
    project.progress("down -v");
    assert_eq!(project.names("cronjob,persistentvolumeclaim"), "");
}

/// Waits until a new target of notifications receives an error about an object of the project.
fn assert_notified(cluster: &Cluster, object: &str) {
    let directory = tempfile::tempdir().unwrap();
    let requests = directory.path().join("requests");
    let port = free_port().to_string();
    let mut hook = Command::new("python3");
    hook.args([HOOK, "127.0.0.1", &port]);
    let _hook = KillOnDrop(hook.arg(&requests).stderr(Stdio::null()).spawn().unwrap());
    let address = format!("127.0.0.1:{port}");
    eventually("the hook", 30, || TcpStream::connect(&address).ok());

    let add =
        format!("notify add {NAMESPACE} http://{address}/ --format ntfy --errors-only --delay 1s");
    cluster.rkubectl(&Vec::from_iter(add.split(' '))).ok();
    eventually("the notification", 90, || {
        let received = std::fs::read_to_string(&requests).ok()?;
        received
            .lines()
            .any(|request| request.contains(object) && request.contains(NAMESPACE))
            .then_some(())
    });
    cluster.rkubectl(&["notify", "remove", NAMESPACE]).ok();
}
