//! Tests of the findings about what protects a site: its members, its backups and its standby copies.

use super::*;
use crate::Severity;
use rkube_wire::{backups, rehearsal, silences};

const HOUR: i64 = 3600;
const MEMBERS: &str = "/apis/rkube.dev/v1/members";

fn system_namespace() -> Value {
    json!({"kind": "Namespace", "metadata": {"name": "kube-system"}})
}

fn config_map((namespace, name): (&str, &str), data: Value) -> Value {
    json!({"kind": "ConfigMap", "metadata": {"namespace": namespace, "name": name}, "data": data})
}

fn rehearsal_marker() -> Value {
    config_map(rehearsal::CONFIG_MAP, json!({}))
}

/// A bound claim with a status in an annotation.
fn claim(annotation: &str, status: Value, age_seconds: i64) -> Value {
    let status = with(status, json!({"uid": "data"}));
    let metadata = json!({"name": "data", "creationTimestamp": ago(age_seconds),
        "annotations": {annotation: status.to_string()}});
    json!({"kind": "PersistentVolumeClaim", "metadata": metadata, "status": {"phase": "Bound"}})
}

fn claim_with_backups(status: Value) -> Value {
    claim(rkube_wire::volumes::STATUS, status, 1000 * HOUR)
}

fn failing_claim(message: &str, failures: u32, hours_since_backup: i64) -> Value {
    let failure = json!({"time": ago(60), "count": failures, "message": message});
    let last = json!({"id": "1", "time": ago(hours_since_backup * HOUR)});
    claim_with_backups(json!({"due": ago(-60), "failure": failure, "last": last}))
}

fn members(voters: usize, learners: usize) -> Value {
    let member = |number: usize| json!({"metadata": {"name": format!("m{number}")}, "spec": {"voter": number < voters}});
    json!({"items": Value::from_iter((0..voters + learners).map(member))})
}

#[track_caller]
fn assert_severity(report: &Report, code: &str, severity: Severity) {
    assert_finds(report, code, &[]);
    assert_eq!(report.findings[0].severity, severity, "{}", report.text());
}

#[test]
fn two_members_are_a_warning_on_an_installed_cluster() {
    let trial = || Fake::new([system_namespace()]);
    let survey = |fake: Fake, members| fake.respond(MEMBERS, members).survey();
    for learners in [0, 1] {
        let report = survey(trial().installed(), members(2, learners));
        assert_severity(&report, "TwoMembers", Severity::Warning);
        assert_finds(&report, "TwoMembers", &["m0 and m1", "notify silence namespace/kube-system"]);
    }
    for others in [members(1, 0), members(1, 1), members(3, 0)] {
        assert_eq!(survey(trial().installed(), others).findings, []);
    }
    assert_eq!(survey(trial(), members(2, 0)).findings, []);
}

#[test]
fn two_members_and_data_without_backups_can_be_accepted() {
    let survey = |silences: Value| {
        let silences = config_map(silences::CONFIG_MAP, silences);
        let fake = Fake::new([system_namespace(), claim_with_backups(json!({})), silences]);
        fake.installed().respond(MEMBERS, members(2, 0)).survey()
    };
    let mut silences = json!({});
    for finding in survey(json!({})).findings {
        let silence = silences::Silence { subject: Some(finding.subject()), until: None };
        silences[silence.key()] = json!(silence).to_string().into();
    }
    let report = survey(silences);
    let codes = Vec::from_iter(report.findings.iter().map(|finding| &finding.code));
    assert_eq!(codes, ["TwoMembers", "NoBackup"]);
    assert_eq!(report.text().matches("so no notification is sent").count(), 2);
}

#[test]
fn only_a_well_known_error_remains_of_the_output_of_restic() {
    let disclosed = |output: &str| {
        let message = format!("node c: restic (exit status: 1) {output}");
        let mut report = Fake::new([failing_claim(&message, 1, 1)]).survey();
        report.findings.remove(0).without_quotations().cause
    };
    assert_eq!(
        disclosed("Fatal: unable to open s3:https://key:SECRET@host/bucket: Stat: Access Denied."),
        "its backup failed: node c: Access Denied [omitted]"
    );
    assert_eq!(
        disclosed("write /SECRET: No space left on device"),
        "its backup failed: node c: no space left on device [omitted]"
    );
    assert_eq!(disclosed("SECRET"), "its backup failed: node c: [omitted]");
}

#[test]
fn backups_of_a_volume_that_are_missing_for_a_day_are_an_error() {
    for (failures, hours_since_backup, severity) in
        [(1, 168, Severity::Warning), (20, 3, Severity::Warning), (10, 25, Severity::Error)]
    {
        let report = Fake::new([failing_claim("denied", failures, hours_since_backup)]).survey();
        assert_severity(&report, "BackupFailed", severity);
    }
    let failure = json!({"time": ago(60), "count": 10, "message": "denied"});
    let never_saved = claim_with_backups(json!({"due": ago(-60), "failure": failure}));
    assert_severity(&Fake::new([never_saved]).survey(), "BackupFailed", Severity::Error);
    for (hours, severity) in [(23, Severity::Warning), (25, Severity::Error)] {
        let late = claim_with_backups(json!({"due": ago(hours * HOUR)}));
        assert_severity(&Fake::new([late]).survey(), "BackupOverdue", severity);
    }
}

#[test]
fn response_of_the_store_is_omitted_from_a_failed_backup_of_the_cluster() {
    let status = json!({"due": ago(HOUR), "failure": "failed to upload: Access Denied for SECRET"});
    let map = config_map(backups::CONFIG_MAP, json!({"m0": status.to_string()}));
    let report = Fake::new([system_namespace(), map]).respond(MEMBERS, members(3, 0)).survey();
    let finding = report.findings.into_iter().find(|finding| finding.code == "BackupFailed");
    assert_eq!(
        finding.unwrap().without_quotations().cause,
        "member m0 failed to back up the cluster: failed to upload: Access Denied [omitted]"
    );
}

#[test]
fn backups_of_the_cluster_that_are_missing_for_a_day_are_an_error() {
    let status = |hours: i64, failure: Option<&str>| {
        json!({"due": ago(hours * HOUR), "failure": failure}).to_string()
    };
    let survey = |statuses: Value| {
        let fake = Fake::new([system_namespace(), config_map(backups::CONFIG_MAP, statuses)]);
        fake.respond(MEMBERS, members(3, 0)).survey()
    };
    let denied = Some("Access Denied");
    for (hours, severity) in [(23, Severity::Warning), (25, Severity::Error)] {
        assert_severity(&survey(json!({"m0": status(hours, denied)})), "BackupFailed", severity);
        assert_severity(&survey(json!({"m0": status(hours, None)})), "BackupOverdue", severity);
        let removed = json!({"removed": status(hours, None)});
        assert_severity(&survey(removed), "BackupsStopped", severity);
    }
    let one_succeeds = json!({"m0": status(25, denied), "m1": status(-1, None)});
    assert_severity(&survey(one_succeeds), "BackupFailed", Severity::Warning);
}

#[test]
fn rehearsal_needs_no_backups_and_no_third_member() {
    let failing = failing_claim("no member has had --backup-to", 1, 3);
    for claim in [failing, claim_with_backups(json!({}))] {
        let fake = Fake::new([system_namespace(), rehearsal_marker(), claim]);
        assert_eq!(fake.installed().respond(MEMBERS, members(2, 0)).survey().findings, []);
    }
}

#[test]
fn rehearsal_is_not_advised_to_order_certificates() {
    let status = json!({"tls": {"problem": {"cause": "NotEnabled", "message": "no administrator has enabled ACME"}}});
    let annotations =
        json!({"rkube.dev/acme": "true", rkube_api::extensions::acme::STATUS: status.to_string()});
    let ingress = json!({"kind": "Ingress", "metadata": {"name": "site", "annotations": annotations},
        "spec": {"tls": [{"hosts": ["shop.example"], "secretName": "tls"}]}});
    let advises = |fake: Fake| fake.explain("Ingress", "site").text().contains("Let's Encrypt");
    assert!(advises(Fake::new([ingress.clone()])));
    assert!(advises(Fake::new([ingress.clone()]).forbid("configmaps")));
    assert!(!advises(Fake::new([ingress, rehearsal_marker()])));
}

#[test]
fn rehearsal_is_not_advised_to_mount_the_storage_of_the_original() {
    let lost = json!({"kind": "PersistentVolumeClaim", "spec": {"volumeName": "nfs"}, "status": {"phase": "Lost"}});
    assert_finds(&Fake::new([lost.clone()]).survey(), "VolumeLost", &["the same storage"]);
    let report = Fake::new([lost, rehearsal_marker()]).survey();
    assert_finds(&report, "VolumeLost", &["a copy of the storage"]);
}

#[test]
fn claim_is_unprotected_until_its_standby_has_a_copy() {
    let survey = |copied_at: Option<String>, age_seconds| {
        let status =
            json!({"primary": "x", "node": "y", "state": "starting", "copiedAt": copied_at});
        Fake::new([claim(rkube_wire::volumes::standby::STATUS, status, age_seconds)]).survey()
    };
    assert_finds(&survey(None, HOUR), "VolumeUnprotected", &["the first copy is not complete"]);
    assert_eq!(survey(Some(ago(10)), HOUR).findings, []);
    assert_eq!(survey(None, 10).findings, []);
}
