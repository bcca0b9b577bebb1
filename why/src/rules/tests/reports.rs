//! What holds for every report: its form, its requests, hidden objects, untrusted text and the likely change.

use super::*;
use crate::rules::pods::logs::pattern;
use std::collections::BTreeSet;
use std::path::Path;

fn replicas(count: usize, status: &Value) -> Fake {
    let spec = spec(json!({}));
    app(&spec, status.clone(), (1..count).map(|i| pod(&format!("p{i:03}"), &spec, status.clone())))
}

#[test]
fn replicas_with_one_fault_are_one_finding() {
    let fake = replicas(50, &crashed(1, "Error")).log("p", "app", "starting\nfatal: no config\n");
    let expected = "\
error: deployment/web: container app fails with exit code 1
  restarted 3 times; the last run ended 20s ago, after 1s
  Log of pod/p, container app:
    | starting
    | fatal: no config
  Affects: pod/p, pod/p001, pod/p002, pod/p003, pod/p004 and 45 more
  Fix: correct the error that the application reports; read its whole log
    rkubectl -n ns logs p -c app

deployment/web: 0 of 1 replicas available, 1 up to date
";
    let report = why(&fake);
    assert_eq!(report.text(), expected);
    assert_eq!(serde_json::from_str::<Report>(&report.json()).unwrap(), report);
}

#[test]
fn a_survey_reads_every_page_of_a_list() {
    let fake = replicas(1200, &crashed(1, "Error"));
    let report = fake.survey();
    assert_finds(&report, "ContainerCrashed", &["and 1195 more"]);
    assert!(fake.requests().contains(&"/api/v1/pods?limit=500&continue=1000".to_owned()));
}

#[test]
fn hundreds_of_replicas_are_all_counted_and_named() {
    let spec = spec(json!({}));
    let status = |i: usize| if i.is_multiple_of(2) { ready() } else { crashed(1, "Error") };
    let service = json!({"kind": "Service", "metadata": {"name": "web"}, "spec": {"selector": {"app": "web"}}});
    let pods = (1..600).map(|i| pod(&format!("p{i:03}"), &spec, status(i)));
    let fake = app(&spec, ready(), pods.chain([service]));
    let crashing = Vec::from_iter((1..600).step_by(2).map(|i| format!("p{i:03}")));
    for report in [why(&fake), fake.survey(), fake.explain("Service", "web")] {
        assert_finds(&report, "ContainerCrashed", &["logs p001"]);
        let pods = report.findings[0].affected.iter().filter(|a| a.object.kind == "Pod");
        assert_eq!(Vec::from_iter(pods.map(|a| a.object.name.clone())), crashing);
    }
    assert_eq!(fake.explain("Service", "web").objects[0].summary, "300 of 600 selected pods ready");
}

#[test]
fn an_invalid_or_endless_list_makes_a_survey_inconclusive() {
    for page in [json!({"kind": "Status"}), json!({"metadata": {"continue": "a"}, "items": []})] {
        let report = replicas(1, &ready()).respond("/api/v1/pods?", page).survey();
        assert!(!report.is_conclusive(), "{}", report.text());
        assert!(report.text().contains("invalid response"), "{}", report.text());
    }
}

#[test]
fn requests_do_not_grow_with_the_number_of_pods() {
    let requests = |count, status: &Value, run: fn(&Fake) -> Report| {
        let fake = replicas(count, status);
        run(&fake);
        let sent = fake.requests();
        assert_eq!(BTreeSet::from_iter(&sent).len(), sent.len(), "{sent:#?}");
        sent
    };
    for status in [ready(), crashed(1, "Error")] {
        for run in [why, Fake::survey] {
            assert_eq!(requests(2, &status, run).len(), requests(200, &status, run).len());
        }
    }
    let named = requests(2, &ready(), why);
    assert!(
        !named.iter().any(|path| path.ends_with("/pods") || path.ends_with("/events")),
        "{named:#?}"
    );
    let surveyed = requests(2, &ready(), Fake::survey);
    assert!(!surveyed.iter().any(|path| path.contains("/pods/")), "{surveyed:#?}");
}

#[test]
fn hidden_pods_make_the_result_inconclusive() {
    let report = why(&replicas(1, &crashed(1, "Error")).forbid("pods"));
    assert_state(&report, State::Unknown);
    assert!(!report.is_conclusive());
    assert!(report.text().ends_with(
        "inconclusive.\nNot examined: the user is not permitted to list pods in namespace ns.\n"
    ));
    let report = why(&replicas(1, &crashed(1, "Error")).forbid("log"));
    assert_finds(&report, "ContainerCrashed", &["not permitted to get pods/log"]);
}

#[test]
fn the_past_is_explained_without_logs() {
    let fake = replicas(1, &crashed(137, "OOMKilled")).past();
    assert_finds(&why(&fake), "OutOfMemory", &[]);
    assert!(!fake.requests().iter().any(|path| path.contains("/log")));
}

#[test]
fn output_has_no_control_characters_and_no_secret_values() {
    let secret =
        json!({"kind": "Secret", "metadata": {"name": "s"}, "data": {"password": "aHVudGVyMg=="}});
    let spec = spec(json!({"envFrom": [{"secretRef": {"name": "s"}}]}));
    let log =
        "\x1b[31mlogin hunter2 failed\x1b[0m\n\x1b]0;title\x07 \u{9b}2J \u{202e}x\rerror: forged\n";
    let report = why(&app(&spec, crashed(1, "Error"), [secret]).log("p", "app", log));
    for output in [report.text(), report.json()] {
        assert!(
            output.contains("login (hidden) failed") && !output.contains("hunter2"),
            "{output}"
        );
        assert!(
            !output.contains(|c: char| c != '\n' && c.is_control() || c == '\u{202e}'),
            "{output:?}"
        );
    }
    assert_eq!(
        crate::remedy::command("a b", "it's $(x)", &[]),
        r"rkubectl -n 'a b' 'it'\''s' '$(x)'"
    );
}

#[test]
fn helm_release_is_named_as_the_place_to_edit() {
    let release = json!({"metadata": {"annotations": {"meta.helm.sh/release-name": "shop"}}, "spec": {"replicas": 0}});
    let report = why(&Fake::new([with(deployment(&spec(json!({}))), release)]));
    assert_finds(
        &report,
        "ScaledToZero",
        &["Note: the chart of Helm release shop defines deployment/web"],
    );
}

#[test]
fn only_a_plausible_change_is_blamed() {
    let change = |revision: u64, age: i64, kind: &str, path: &str| {
        let group = if kind == "Deployment" { "apps" } else { "" };
        json!({"revision": revision, "time": ago(age), "author": {"user": "alice"}, "origin": "User", "operation": "Update",
            "object": {"group": group, "kind": kind, "namespace": "ns", "name": "web"},
            "diff": {"fields": [{"path": path, "old": "1", "new": "2"}]}})
    };
    let cluster = |changes: Value| {
        replicas(1, &crashed(1, "Error")).respond("/rkube/v1/history/", json!({"changes": changes}))
    };
    let args = "spec.template.spec.containers[app].args";
    let report = why(&cluster(json!([change(9, 121, "Deployment", args)])));
    let parts = [
        "Likely cause: alice changed deployment/web 2m ago",
        "args: 1 -> 2",
        "rkubectl -n ns undo deployment/web\n",
    ];
    assert_finds(&report, "ContainerCrashed", &parts);
    let scaled = json!([
        change(9, 60, "Deployment", "spec.replicas"),
        change(8, 121, "Deployment", args),
        change(5, 9000, "Deployment", args)
    ]);
    assert_finds(&why(&cluster(scaled)), "ContainerCrashed", &["undo deployment/web --to 5\n"]);
    let configured = cluster(json!([change(9, 7200, "ConfigMap", "data.mode")]));
    assert_finds(&why(&configured), "ContainerCrashed", &["undo configmap/web\n"]);
    for innocent in [
        change(9, 121, "Deployment", "spec.replicas"),
        change(9, 30, "Deployment", args),
        change(9, 9000, "Deployment", args),
    ] {
        assert_eq!(why(&cluster(json!([innocent]))).findings[0].change, None);
    }
    let mut undone = change(10, 30, "Deployment", args);
    undone["diff"]["fields"][0] = json!({"path": args, "old": "2", "new": "1"});
    let reverted = cluster(json!([undone, change(9, 121, "Deployment", args)]));
    assert_eq!(why(&reverted).findings[0].change, None);
    let down = cluster(json!([change(9, 121, "Deployment", args)]))
        .respond("/rkube/v1/at/", json!({"status": {"replicas": 1}}));
    assert_eq!(why(&down).findings[0].change, None);
}

fn codes_in(directory: &Path, codes: &mut BTreeSet<String>) {
    for path in std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            codes_in(&path, codes);
        } else {
            let source = std::fs::read_to_string(path).unwrap();
            let calls =
                pattern!(r#"Finding::(?:error|warning|info)\(\s*"(\w+)""#).captures_iter(&source);
            codes.extend(calls.map(|call| call[1].to_owned()));
        }
    }
}

#[test]
fn manual_lists_every_code() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut codes = BTreeSet::new();
    codes_in(&root.join("src"), &mut codes);
    let manual = std::fs::read_to_string(root.join("../docs/reference/findings.md")).unwrap();
    let rows = pattern!(r"(?m)^\| `([A-Z]\w+)` \|").captures_iter(&manual);
    let documented = BTreeSet::from_iter(rows.map(|row| row[1].to_owned()));
    let differences = Vec::from_iter(codes.symmetric_difference(&documented));
    assert!(
        codes.len() > 30 && differences.is_empty(),
        "docs/reference/findings.md and the rules differ in {differences:?}"
    );
}
