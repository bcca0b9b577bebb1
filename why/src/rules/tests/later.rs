//! Tests of the faults that follow a change: a deleted node or claim, an interrupted upgrade, an uninstalled operator.

use super::*;
use crate::fake::ago;

fn claim(patch: Value) -> Value {
    let claim = json!({"kind": "PersistentVolumeClaim", "metadata": {"name": "data"},
        "spec": {"volumeName": "v", "resources": {"requests": {"storage": "1Gi"}}},
        "status": {"phase": "Bound", "capacity": {"storage": "1Gi"}}});
    with(claim, patch)
}

fn volume() -> Value {
    json!({"kind": "PersistentVolume", "metadata": {"name": "v", "annotations": {"local.rkube.io/node": "n1"}},
        "spec": {"claimRef": {"namespace": "ns", "name": "data", "uid": "earlier"}}})
}

fn mounting() -> Value {
    let volumes = json!([{"name": "d", "persistentVolumeClaim": {"claimName": "data"}}]);
    with(spec(json!({})), json!({"volumes": volumes}))
}

fn why_claim(fake: &Fake) -> Report {
    fake.explain("PersistentVolumeClaim", "data")
}

#[test]
fn claim_reports_a_late_backup_and_the_backup_of_a_lost_volume() {
    let due = |seconds| {
        let status =
            json!({"uid": "u", "due": ago(seconds), "last": {"id": "1", "time": ago(86_400)}});
        claim(
            json!({"metadata": {"uid": "u", "annotations": {"rkube.dev/backup-status.v1": status.to_string()}}}),
        )
    };
    assert_state(&why_claim(&Fake::new([due(600), volume(), node()])), State::Healthy);
    for (field, value, code, command) in [
        ("listingFailure", json!("denied"), "BackupsUnreachable", "volume backups data"),
        (
            "loss",
            json!({"time": ago(90), "message": "denied"}),
            "BackupsLost",
            "volume accept-loss data",
        ),
    ] {
        let status = json!({"uid": "u", "last": {"id": "1", "time": ago(60)}, field: value});
        let annotations = json!({"rkube.dev/backup-status.v1": status.to_string()});
        let claim = claim(json!({"metadata": {"uid": "u", "annotations": annotations}}));
        assert_finds(&why_claim(&Fake::new([claim, volume(), node()])), code, &["denied", command]);
    }
    for (problem, failure, code) in
        [(Some("locked"), None, "BackupProblem"), (None, Some("locked"), "BackupUnverified")]
    {
        let status = json!({"uid": "u", "last": {"id": "1", "time": ago(60), "problem": problem},
            "verification": {"readFailure": failure}});
        let claim = claim(
            json!({"metadata": {"uid": "u", "annotations": {"rkube.dev/backup-status.v1": status.to_string()}}}),
        );
        assert_finds(
            &why_claim(&Fake::new([claim, volume(), node()])),
            code,
            &["locked", "volume backup data"],
        );
    }
    assert_finds(
        &why_claim(&Fake::new([due(9000), volume(), node()])),
        "BackupOverdue",
        &["volume backup data"],
    );
    assert_finds(
        &why_claim(&Fake::new([due(0), volume()])),
        "VolumeNodeDeleted",
        &["volume restore --lost"],
    );
}

fn claim_event(reason: &str, seconds: i64) -> Value {
    let event = event("PersistentVolumeClaim", "data", reason, "93% of its space is used");
    with(event, json!({"metadata": {"name": reason}, "lastTimestamp": ago(seconds)}))
}

#[test]
fn claim_is_almost_full_until_the_event_is_outdated() {
    let report = |created, expanded, reported| {
        why_claim(&Fake::new([
            claim(json!({"metadata": {"creationTimestamp": ago(created)}})),
            volume(),
            node(),
            claim_event("VolumeResizeSuccessful", expanded),
            claim_event("VolumeAlmostFull", reported),
        ]))
    };
    assert_finds(&report(900, 800, 310), "VolumeAlmostFull", &["93%", "expand it to 2Gi"]);
    assert_state(&report(900, 800, 500), State::Healthy);
    assert_state(&report(900, 10, 310), State::Healthy);
    assert_state(&report(10, 800, 310), State::Healthy);
}

#[test]
fn expansion_is_not_the_cause_of_an_almost_full_claim() {
    let change = json!({"revision": 9, "time": ago(8), "author": {"user": "alice"}, "origin": "User", "operation": "Update",
        "object": {"group": "", "kind": "PersistentVolumeClaim", "namespace": "ns", "name": "data"},
        "diff": {"fields": [{"path": "spec.resources.requests.storage", "old": "1Gi", "new": "2Gi"}]}});
    let fake = Fake::new([claim(json!({})), volume(), node(), claim_event("VolumeAlmostFull", 20)]);
    let report = why_claim(&fake.respond("/rkube/v1/history/", json!({"changes": [change]})));
    assert_eq!(report.findings[0].change, None);
}

#[test]
fn full_claim_is_not_also_almost_full() {
    let mounts = spec(json!({"volumeMounts": [{"name": "d", "mountPath": "/data"}]}));
    let others = [claim(json!({})), volume(), claim_event("VolumeAlmostFull", 5)];
    let fake = app(&with(mounting(), mounts), crashed(1, "Error"), others);
    assert_finds(&why_claim(&fake), "VolumeAlmostFull", &[]);
    let fake = fake.log("p", "app", "write /data/x: no space left on device");
    for report in [why_claim(&fake), why(&fake), fake.survey()] {
        assert_finds(&report, "VolumeFull", &["full at 1Gi"]);
    }
}

#[test]
fn control_plane_reports_its_members_and_backups() {
    let system = json!({"kind": "Namespace", "metadata": {"name": "kube-system"}});
    let backups = |data: Value| {
        let map = json!({"kind": "ConfigMap", "metadata": {"namespace": "kube-system", "name": "rkube-backup-status.v1"}, "data": data});
        Fake::new([system.clone(), map]).survey()
    };
    let status = |seconds, failure: Option<&str>| {
        json!({"due": ago(seconds), "failure": failure}).to_string()
    };
    assert_finds(
        &backups(json!({"a": status(0, Some("denied"))})),
        "BackupFailed",
        &["member a", "denied"],
    );
    assert_finds(&backups(json!({"a": status(9000, None)})), "BackupOverdue", &["cluster backup"]);
    assert_eq!(backups(json!({"a": status(9000, None), "b": status(0, None)})).findings, []);
    assert_finds(&backups(json!({})), "BackupsStopped", &["cluster backup"]);

    let members = |node: Value| {
        let members = json!({"items": [{"metadata": {"name": "n1"}, "status": {"health": "Unreachable: timed out"}}]});
        Fake::new([system.clone(), node]).respond("/apis/rkube.dev/v1/members", members).survey()
    };
    assert_finds(&members(node()), "MemberUnhealthy", &["timed out", "peer port"]);
    assert_finds(
        &members(with(node(), json!({"status": {"conditions": []}}))),
        "NodeUnreachable",
        &[],
    );
}

#[test]
fn claim_reports_the_state_of_its_standby_copy() {
    let report = |state: &str, diverged: Value| {
        let status = json!({"uid": "u", "primary": "n1", "node": "n2", "copiedAt": ago(400), "state": state,
            "message": "the reason", "diverged": diverged});
        let marks =
            json!({"uid": "u", "annotations": {"rkube.dev/standby-status.v1": status.to_string()}});
        why_claim(&Fake::new([claim(json!({"metadata": marks})), volume(), node()]))
    };
    assert_state(&report("protected", json!([])), State::Healthy);
    assert_finds(
        &report("unprotected", json!([])),
        "VolumeUnprotected",
        &["the reason", "on node n2 is 6m"],
    );
    assert_finds(
        &report("stranded", json!([])),
        "VolumeNeedsPromotion",
        &["are lost", "volume promote data"],
    );
    let diverged = json!([{"node": "n3", "time": "2026-01-02T03:04:05.6Z"}]);
    assert_finds(
        &report("protected", diverged),
        "VolumeDiverged",
        &["export data --diverged=2026-01-02T03:04:05Z"],
    );
}

#[test]
fn lost_writes_are_a_warning_until_they_are_dealt_with() {
    let survey = |is_unsettled: bool, diverged: Value| {
        let failover =
            json!({"time": ago(60), "from": "n3", "copiedAt": ago(70), "unsettled": is_unsettled});
        let status =
            json!({"uid": "u", "state": "protected", "failover": failover, "diverged": diverged});
        let metadata =
            json!({"uid": "u", "annotations": {"rkube.dev/standby-status.v1": status.to_string()}});
        Fake::new([claim(json!({"metadata": metadata})), volume(), node()]).survey()
    };
    assert_finds(
        &survey(true, json!([])),
        "VolumeFailedOver",
        &["failed node n3", "discard-diverged data"],
    );
    assert_finds(
        &survey(false, json!([{"node": "n3", "time": ago(5)}])),
        "VolumeDiverged",
        &["warning"],
    );
    assert_eq!(survey(false, json!([])).findings, []);
}

#[test]
fn container_that_runs_again_after_two_reboots_is_healthy() {
    let status = with(crashed(255, "Unknown"), json!({"state": {"waiting": null}}));
    let status = with(with(status, running(1)), json!({"ready": true}));
    assert_eq!(why(&app(&spec(json!({})), status, [])).findings, []);
}

#[test]
fn command_lines_queries_and_output_can_be_omitted_from_a_cause() {
    let probed =
        |probe: Value| why(&app(&spec(json!({"readinessProbe": probe})), running(100), []));
    let not_found = r#"exec: "psql -p SECRET": executable file not found in $PATH"#;
    let failure = json!({"time": ago(5), "count": 1, "message": "the backup command failed: postgres://u:SECRET@db"});
    let backups = json!({"uid": "u", "due": ago(1), "failure": failure});
    let metadata =
        json!({"uid": "u", "annotations": {"rkube.dev/backup-status.v1": backups.to_string()}});
    let reports = [
        probed(json!({"exec": {"command": ["redis-cli", "-a", "SECRET", "ping"]}})),
        probed(json!({"httpGet": {"port": 80, "path": "/health?token=SECRET"}})),
        why(&app(
            &spec(json!({"command": ["psql -p SECRET"]})),
            waiting("RunContainerError", not_found),
            [],
        )),
        why_claim(&Fake::new([claim(json!({"metadata": metadata})), volume(), node()])),
    ];
    for mut report in reports {
        let finding = report.findings.remove(0);
        assert!(finding.cause.contains("SECRET"), "{}", finding.cause);
        let cause = finding.without_quotations().cause;
        assert!(!cause.contains("SECRET") && cause.contains("[omitted]"), "{cause}");
    }
}

#[test]
fn claim_names_the_deleted_node_of_its_volume() {
    let parts = ["on node n1, which has been deleted", "Fix: if the machine still has its disk"];
    assert_finds(&why_claim(&Fake::new([claim(json!({})), volume()])), "VolumeNodeDeleted", &parts);
    assert_state(&why_claim(&Fake::new([claim(json!({})), volume(), node()])), State::Healthy);
    let hidden = Fake::new([claim(json!({})), volume()]).forbid("nodes");
    assert!(why_claim(&hidden).findings.is_empty());
}

#[test]
fn lost_claim_is_bound_again_if_its_volume_exists() {
    let report = why_claim(&Fake::new([claim(json!({"status": {"phase": "Lost"}})), volume()]));
    assert_finds(&report, "VolumeLost", &["an earlier claim of the same name", r#""uid":null"#]);
    assert!(!report.text().contains("delete"), "{}", report.text());
}

#[test]
fn pods_are_stopped_for_a_resize_unless_that_deletes_the_claim() {
    let message = "resize2fs failed; the volume can be expanded only when no pod uses it";
    let stuck = claim(json!({"status": {"capacity": {"storage": "16Mi"},
        "conditions": [{"type": "ControllerResizeError", "status": "True", "message": message}]}}));
    let steps = ["deployment/web --replicas=0", "storage}=1Gi", "deployment/web --replicas=1"];
    assert_finds(
        &why_claim(&app(&mounting(), ready(), [stuck.clone()])),
        "VolumeResizeStuck",
        &steps,
    );

    let set = json!({"kind": "StatefulSet", "metadata": {"name": "db"},
        "spec": {"replicas": 1, "persistentVolumeClaimRetentionPolicy": {"whenScaled": "Delete"}}});
    let owner = json!({"metadata": {"ownerReferences": owned_by("apps/v1", "StatefulSet", "db")}});
    let report = why_claim(&Fake::new([stuck, set, with(pod("p", &mounting(), ready()), owner)]));
    assert_finds(&report, "VolumeResizeStuck", &["only when no pod uses it"]);
    assert!(!report.text().contains("--replicas"), "{}", report.text());
}

#[test]
fn only_the_latest_revision_of_a_helm_release_is_pending() {
    let revision = |version: u32, status: &str| {
        json!({"kind": "Secret", "metadata": {"name": format!("blog.v{version}"),
            "labels": {"owner": "helm", "name": "blog", "version": version.to_string(), "status": status}}})
    };
    let survey = |revisions: Vec<Value>| {
        let annotated = json!({"metadata": {"annotations": {"meta.helm.sh/release-name": "blog"}},
            "spec": {"replicas": 0}});
        let workload = with(deployment(&spec(json!({}))), annotated);
        Fake::new(revisions.into_iter().chain([workload])).survey()
    };
    let interrupted = survey(vec![revision(9, "deployed"), revision(10, "pending-upgrade")]);
    assert_finds(&interrupted, "HelmReleasePending", &["helm -n ns rollback blog"]);
    let first = survey(vec![revision(1, "pending-install")]);
    assert_finds(&first, "HelmReleasePending", &["delete secret blog.v1"]);
    assert!(
        survey(vec![revision(9, "pending-upgrade"), revision(10, "deployed")]).findings.is_empty()
    );
}

#[test]
fn rejected_status_updates_are_reported_while_they_last() {
    let rejected = event("Pod", "p", "StatusUpdateFailed", "webhook guard denied the request");
    let survey = |event: Value| app(&spec(json!({})), ready(), [event]).survey();
    assert_finds(&survey(rejected.clone()), "StatusUpdateFailed", &["webhook guard denied"]);
    assert!(survey(with(rejected, json!({"lastTimestamp": ago(200)}))).findings.is_empty());
}

#[test]
fn dead_webhook_is_deleted_before_a_finalizer_is_removed() {
    let held = json!({"kind": "ConfigMap",
        "metadata": {"name": "c", "finalizers": ["example.com/a"], "deletionTimestamp": ago(60)}});
    let report = |resource: &str| {
        let rules = json!([{"operations": ["*"], "apiGroups": [""], "resources": [resource]}]);
        let guard = json!({"kind": "ValidatingWebhookConfiguration", "metadata": {"name": "guard"}, "webhooks": [
            {"rules": rules, "clientConfig": {"service": {"namespace": "ns", "name": "gone"}}}]});
        Fake::new([held.clone(), guard]).explain("ConfigMap", "c")
    };
    let order = "delete validatingwebhookconfiguration/guard\n    rkubectl -n ns patch configmap/c";
    assert_finds(&report("configmaps"), "FinalizerBlocksDeletion", &[order]);
    assert!(!report("secrets").text().contains("guard"));
}

#[test]
fn binding_with_a_misplaced_subject_is_corrected() {
    let log = r#"User \"system:serviceaccount:ns:bot\" cannot list resource \"pods\" in API group \"\" in the namespace \"ns\""#;
    let role = json!({"kind": "ClusterRole", "metadata": {"name": "r"},
        "rules": [{"verbs": ["list"], "apiGroups": [""], "resources": ["pods"]}]});
    let binding = json!({"kind": "ClusterRoleBinding", "metadata": {"name": "b"}, "roleRef": {"kind": "ClusterRole", "name": "r"},
        "subjects": [{"kind": "ServiceAccount", "name": "bot", "namespace": "other"}]});
    let spec = with(spec(json!({})), json!({"serviceAccountName": "bot"}));
    let report = |more: Option<Value>| {
        let objects = [role.clone(), binding.clone()].into_iter().chain(more);
        why(&app(&spec, crashed(1, "Error"), objects).log("p", "app", log))
    };
    assert_finds(
        &report(None),
        "AccessDenied",
        &["patch clusterrolebinding/b", "/subjects/0/namespace"],
    );
    // The binding serves another application, from which the patch would take it.
    let account =
        json!({"kind": "ServiceAccount", "metadata": {"name": "bot", "namespace": "other"}});
    assert_finds(&report(Some(account)), "AccessDenied", &["create role"]);
}

#[test]
fn service_of_the_api_server_needs_no_endpoints() {
    let service = |name: &str| {
        json!({"kind": "Service", "metadata": {"name": name, "namespace": "default"},
            "spec": {"clusterIP": "10.43.0.1", "ports": [{"port": 443}]}})
    };
    assert!(Fake::new([service("kubernetes")]).survey().findings.is_empty());
    assert_eq!(Fake::new([service("other")]).survey().findings.len(), 1);
}

#[test]
fn rescue_of_a_claim_stops_at_the_first_failed_step() {
    let deleted = claim(json!({"metadata": {"deletionTimestamp": ago(5)}}));
    let set = json!({"kind": "StatefulSet", "metadata": {"name": "db"}});
    let owner = json!({"metadata": {"ownerReferences": owned_by("apps/v1", "StatefulSet", "db")}});
    let report = why_claim(&Fake::new([deleted, set, with(pod("p", &mounting(), ready()), owner)]));
    let [chain] = &report.findings[0].remedies[0].commands[..] else { panic!("{}", report.text()) };
    let steps = Vec::from_iter(chain.split(" && "));
    assert!(steps.len() == 6 && steps[0].contains("Retain"), "{chain}");
    assert_eq!(steps[5], "rkubectl -n ns undo statefulset/db --yes");
}

#[test]
fn a_lost_quorum_is_the_only_finding() {
    let survey = |healths: [&str; 3]| {
        let member = |(name, health)| json!({"metadata": {"name": name}, "spec": {"voter": true}, "status": {"health": health}});
        let members = Value::from_iter(["a", "b", "c"].into_iter().zip(healths).map(member));
        let fake = Fake::new([]).respond("/apis/rkube.dev/v1/members", json!({"items": members}));
        fake.without_quorum().survey()
    };
    let report = survey(["Unreachable", "Unreachable: timed out", "NoLeader"]);
    assert_finds(&report, "QuorumLost", &["cannot reach a, b", "rkubectl cluster recover c"]);
    assert!(report.hidden.is_empty());
    let report = survey(["Unreachable", "NoLeader", "NoLeader"]);
    assert!(report.findings.is_empty() && !report.is_conclusive());
}
