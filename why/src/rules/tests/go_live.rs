//! Tests of the steps before a site goes live.

use super::*;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rkube_api::extensions::{acme, compose, kept};
use rkube_wire::silences::{self, Silence};
use rkube_wire::{backups, notifications, rehearsal, volumes};

fn config_map((namespace, name): (&str, &str), data: Value) -> Value {
    json!({"kind": "ConfigMap", "metadata": {"namespace": namespace, "name": name}, "data": data})
}

fn acme_settings() -> Value {
    config_map(acme::SETTINGS, json!({"accept-terms": "true"}))
}

fn backup_status() -> Value {
    config_map(backups::CONFIG_MAP, json!({"a": json!({"due": ago(-60)}).to_string()}))
}

fn targets(formats: &[&str]) -> Value {
    let mut data = json!({});
    for format in formats {
        let target = json!({"url": "https://example.com/SECRET", "format": format, "cluster": "a",
            "delaySeconds": 120, "test": ""});
        data[notifications::key(format)] = STANDARD.encode(target.to_string()).into();
    }
    let (namespace, name) = notifications::OBJECTS;
    json!({"kind": "Secret", "metadata": {"namespace": namespace, "name": name}, "data": data})
}

fn claim(name: &str, status: Value) -> Value {
    let status = with(status, json!({"uid": name, "due": ago(-60)}));
    let metadata = json!({"name": name, "annotations": {volumes::STATUS: status.to_string()}});
    json!({"kind": "PersistentVolumeClaim", "metadata": metadata, "status": {"phase": "Bound"}})
}

fn saved_claim(name: &str, verification: Value) -> Value {
    claim(name, json!({"last": {"id": "1", "time": ago(60)}, "verification": verification}))
}

fn trial(objects: impl IntoIterator<Item = Value>) -> Fake {
    let namespace = json!({"kind": "Namespace", "metadata": {"name": "kube-system"}});
    Fake::new(objects.into_iter().chain([namespace]))
}

fn site(objects: impl IntoIterator<Item = Value>) -> Fake {
    trial(objects).installed()
}

fn codes(fake: Fake) -> Vec<String> {
    fake.survey().findings.into_iter().map(|finding| finding.code).collect()
}

#[test]
fn steps_begin_with_acme_or_backups() {
    assert_eq!(site([]).survey().findings, []);
    assert_eq!(codes(site([acme_settings()])), ["NoClusterBackup", "NoNotifications"]);
    assert_eq!(codes(site([backup_status()])), ["NoNotifications"]);
}

#[test]
fn trial_rehearsal_and_history_have_no_steps() {
    let marker = config_map(rehearsal::CONFIG_MAP, json!({}));
    assert_eq!(trial([acme_settings()]).survey().findings, []);
    assert_eq!(site([acme_settings(), marker]).survey().findings, []);
    assert_eq!(site([acme_settings()]).past().survey().findings, []);
}

#[test]
fn lasting_compose_service_needs_a_restart_policy() {
    let explain = |patch: Value| {
        let labels = json!({compose::PROJECT: "ns", compose::SERVICE: "db"});
        let job = json!({"kind": "Job", "metadata": {"name": "db", "labels": labels},
            "spec": {"template": {"spec": {"restartPolicy": "Never"}}}, "status": {"active": 1}});
        let objects = [with(job, patch), backup_status(), targets(&["ntfy", "heartbeat"])];
        site(objects).explain("Namespace", "kube-system")
    };
    assert_finds(&explain(json!({})), "NoRestartPolicy", &["ns/db", "restart: always"]);
    let completed = json!({"type": kept::JOB_EXITED, "status": "True", "reason": "Completed"});
    for patch in [
        json!({"metadata": {"creationTimestamp": ago(60)}}),
        json!({"metadata": {"labels": {compose::PROJECT: compose::DOCKER_PROJECT}}}),
        json!({"metadata": {"ownerReferences": [{"kind": "CronJob", "controller": true}]}}),
        json!({"spec": {"template": {"spec": {"restartPolicy": "OnFailure"}}}}),
        json!({"status": {"conditions": [completed]}}),
        json!({"status": {"active": 0}}),
    ] {
        assert_eq!(explain(patch.clone()).findings, [], "{patch}");
    }
}

#[test]
fn site_needs_a_target_of_findings_and_a_heartbeat() {
    let survey = |formats: &[&str]| site([backup_status(), targets(formats)]).survey();
    assert_finds(&survey(&[]), "NoNotifications", &["notify add"]);
    assert_finds(&survey(&["heartbeat"]), "NoNotifications", &[]);
    assert_finds(&survey(&["ntfy"]), "NoHeartbeat", &["notify silence namespace/kube-system"]);
    assert!(!survey(&["ntfy"]).json().contains("SECRET"));
    assert_eq!(survey(&["slack", "heartbeat"]).findings, []);
}

#[test]
fn hidden_targets_are_not_reported_as_missing() {
    assert_eq!(site([backup_status()]).forbid("secrets").survey().findings, []);
}

#[test]
fn one_volume_needs_a_test_restore_once_it_has_a_backup() {
    let survey = |claims: Vec<Value>| {
        let others = [backup_status(), targets(&["ntfy", "heartbeat"])];
        site(claims.into_iter().chain(others)).survey()
    };
    let new = || claim("cache", json!({}));
    let untested = || saved_claim("data", json!({}));
    assert_eq!(survey(vec![new()]).findings, []);
    assert_finds(&survey(vec![new(), untested()]), "NoRestoreTest", &["-n ns volume verify data"]);
    let verified = saved_claim("other", json!({"verified": ago(30)}));
    assert_eq!(survey(vec![untested(), verified]).findings, []);
    let failed = saved_claim("data", json!({"restoreFailure": "damaged"}));
    assert_finds(&survey(vec![failed]), "BackupUnverified", &[]);
}

#[test]
fn step_ends_only_with_a_current_silence_of_its_own() {
    let survey = |silence: Silence| {
        let data = json!({silence.key(): json!(silence).to_string()});
        site([backup_status(), config_map(silences::CONFIG_MAP, data)]).survey()
    };
    let subject = Some(site([backup_status()]).survey().findings[0].subject());
    assert_eq!(survey(Silence { subject: subject.clone(), until: None }).findings, []);
    assert!(survey(Silence { subject, until: ago(60).parse().ok() }).has_faults());
    assert!(survey(Silence { subject: None, until: ago(-60).parse().ok() }).has_faults());
}
