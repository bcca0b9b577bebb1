//! What a restored cluster does not start.

use crate::backup::{backup, failure, pass_file, printed, run, until};
use crate::server::{self, Server};
use serde_json::{Value, json};
use std::path::Path;

pub const TESTS: &[(&str, fn())] = &[("restores_repeat_no_work", restores_repeat_no_work)];

const ON_HOST: [&str; 4] =
    ["run", "on-host", "--image=web:1", r#"--overrides={"spec": {"hostNetwork": true}}"#];

fn get(server: &Server, object: &str, path: &str) -> String {
    printed(server.rkubectl(&["get", object, "-o", &format!("jsonpath={{{path}}}")]))
}

fn create(server: &Server, dir: &Path, object: Value) {
    let file = dir.join("object.json");
    std::fs::write(&file, object.to_string()).unwrap();
    printed(server.rkubectl(&["create", "-f", &file.display().to_string()]));
}

/// Returns the server and the report.
fn restore(dir: &Path, arguments: &str) -> (Server, String) {
    let mut report = String::new();
    let server = Server::start_with(|data, port| {
        let data_dir = data.display();
        report =
            run(dir, &format!("restore {arguments} --passphrase-file=pass --data-dir={data_dir}"));
        server::command(data, port)
    });
    (server, report)
}

fn back_up_unfinished_work(dir: &Path) -> String {
    let original = Server::start();
    let pod = json!({"restartPolicy": "Never", "containers": [{"name": "c", "image": "web:1"}]});
    let job = json!({"template": {"spec": pod}});
    let object = |kind: &str, name: &str, spec: &Value| {
        let api_version = if kind == "Pod" { "v1" } else { "batch/v1" };
        json!({"apiVersion": api_version, "kind": kind, "metadata": {"name": name}, "spec": spec})
    };
    create(&original, dir, object("Job", "mailing", &job));
    create(&original, dir, object("Pod", "once", &pod));
    let mut service = object("Job", "service", &job);
    service["metadata"]["annotations"] = json!({"compose.rkube.dev/record": "{}"});
    create(&original, dir, service);
    printed(original.rkubectl(&ON_HOST));

    // A last run that was long ago makes the next one due at once.
    let schedule = json!({"schedule": "0 0 29 2 *", "concurrencyPolicy": "Forbid", "jobTemplate": {"spec": job}});
    create(&original, dir, object("CronJob", "billing", &schedule));
    let status = r#"{"status": {"lastScheduleTime": "2001-01-01T00:00:00Z"}}"#;
    let patch =
        ["patch", "cronjob", "billing", "--subresource=status", "--type=merge", "-p", status];
    printed(original.rkubectl(&patch));
    until("the CronJob has a run", || {
        !get(&original, "cronjob/billing", ".status.active").is_empty()
    });
    until("the Jobs have pods", || get(&original, "jobs", "..status.active") == "1 1 1");
    run(dir, &format!("create bk --passphrase-file=pass --data-dir={}", original.data().display()))
}

fn restores_repeat_no_work() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    pass_file(dir);
    let file = back_up_unfinished_work(dir);

    let (recovered, report) = restore(dir, &file);
    for held in ["Job default/mailing", "Job default/billing-", "Pod default/once"] {
        assert!(report.contains(&format!("Waiting for you: the {held}")), "{report}");
    }
    until("only the service is active", || get(&recovered, "jobs", "..status.active") == "1");
    assert_eq!(get(&recovered, "job/service", ".status.active"), "1");
    assert_eq!(get(&recovered, "cronjob/billing", ".spec.suspend"), "false");
    assert_eq!(get(&recovered, "cronjob/billing", ".status.active"), "");
    let last_run = get(&recovered, "cronjob/billing", ".status.lastScheduleTime");
    assert!(!last_run.contains("-02-29T00:00:00Z"), "{last_run}");
    assert_eq!(get(&recovered, "pod/once", "..schedulingGates[0].name"), "restored");
    for command in report.split('`').filter(|text| text.starts_with("rkubectl patch")) {
        let arguments = command.split(' ').skip(1).map(|word| word.trim_matches('\''));
        printed(recovered.rkubectl(&Vec::from_iter(arguments)));
    }
    until("the released Jobs have pods", || get(&recovered, "jobs", "..status.active") == "1 1 1");
    assert_eq!(get(&recovered, "pod/once", ".spec.schedulingGates"), "");
    drop(recovered);

    let (rehearsal, report) = restore(dir, &format!("{file} --rehearse"));
    assert!(report.contains("Not restored: the pod default/on-host"), "{report}");
    assert_eq!(get(&rehearsal, "cronjob/billing", ".spec.suspend"), "true");
    let error = String::from_utf8(rehearsal.rkubectl(&ON_HOST).stderr).unwrap();
    assert!(error.contains("this cluster is a rehearsal"), "{error}");
    let create =
        format!("create bk --passphrase-file=pass --data-dir={}", rehearsal.data().display());
    assert!(failure(&mut backup(dir, &create)).contains("this cluster is a rehearsal"));
    printed(rehearsal.rkubectl(&[
        "delete",
        "networkpolicy",
        "-n",
        "kube-system",
        "rkube-rehearsal",
    ]));
    printed(rehearsal.rkubectl(&ON_HOST));
    drop(rehearsal);

    let (permitted, _) =
        restore(dir, &format!("{file} --rehearse --allow-egress --allow-schedules"));
    assert_eq!(get(&permitted, "cronjob/billing", ".spec.suspend"), "false");
    assert_eq!(get(&permitted, "pod/on-host", ".spec.hostNetwork"), "true");
    assert_eq!(printed(permitted.rkubectl(&["get", "networkpolicies", "-A", "-o", "name"])), "");
}
