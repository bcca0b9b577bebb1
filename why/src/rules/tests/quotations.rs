//! Tests of what remains of a finding without its quotations.

use super::*;
use crate::Finding;
use base64::prelude::{BASE64_STANDARD, Engine};
use rkube_api::ingress::CONTROLLER;

/// The cause and the first remedy of a report's only finding, without quotations.
#[track_caller]
fn disclosed(report: &Report) -> [String; 2] {
    let [finding] = &report.findings[..] else { panic!("{}", report.text()) };
    let mut finding = finding.clone().without_quotations();
    [finding.cause, finding.remedies.remove(0).action]
}

fn service(name: &str) -> Value {
    json!({"kind": "Service", "metadata": {"name": name}, "spec": {"type": "ExternalName"}})
}

fn crash(spec: &Value, log: &str) -> Report {
    why(&app(spec, crashed(1, "Error"), [service("database")]).log("p", "app", log))
}

#[test]
fn host_from_a_log_is_omitted_with_its_service_and_namespace() {
    let missing =
        "container app uses the host [omitted], but namespace ns has no Service [omitted]";
    let elsewhere =
        "container app uses the host [omitted], but namespace [omitted] has no Service [omitted]";
    for (host, cause) in [("hunter2", missing), ("ace", missing), ("hunter.two.svc", elsewhere)] {
        let report = crash(&spec(json!({})), &format!("wget: bad address '{host}'"));
        assert_finds(&report, "UnknownHost", &[&format!("the host {host},")]);
        assert_eq!(disclosed(&report), [cause, "create the Service, or correct the name"]);
    }
}

#[test]
fn host_from_a_setting_is_omitted_with_its_suggestion() {
    let spec = spec(json!({"env": [{"name": "DB", "value": "postgres://databse.ns.svc:5432"}]}));
    let report = why(&app(&spec, ready(), [service("database")]));
    let cause = "container app uses the host [omitted], but namespace ns has no Service [omitted]; \
        the nearest name is [omitted]";
    assert_eq!(disclosed(&report), [cause, "use [omitted]"]);
}

#[test]
fn host_of_a_pod_without_cluster_dns_is_omitted() {
    let spec = with(spec(json!({})), json!({"hostNetwork": true}));
    let report = crash(&spec, "wget: bad address 'hunter2.database.ns.svc'");
    assert_finds(&report, "ClusterDnsNotUsed", &["hunter2.database.ns.svc"]);
    let finding = report.findings[0].clone().without_quotations();
    assert!(finding.cause.contains("the Service [omitted], because"), "{}", finding.cause);
    assert!(!finding.part.contains("hunter2"), "{}", finding.part);
}

#[test]
fn omitted_hosts_stay_distinct_and_keep_their_silence() {
    let findings = |log: &str| crash(&spec(json!({})), log).findings;
    let part = |finding: &Finding| finding.clone().without_quotations().part;
    let both = findings("bad address 'hunter2'\nbad address 'swordfish'");
    assert_eq!([&both[0].part, &both[1].part], ["hunter2", "swordfish"]);
    assert_ne!(part(&both[0]), part(&both[1]));
    assert!(!part(&both[0]).contains("hunter2"));
    assert_eq!(part(&findings("bad address 'swordfish'")[0]), part(&both[1]));
    assert_eq!(both[0].clone().without_quotations().subject(), both[0].subject());
}

#[test]
fn pseudonym_depends_on_the_uid() {
    let of = |uid: &str| crate::quotation::pseudonym(&json!({"metadata": {"uid": uid}}), "hunter2");
    assert_ne!(of("a"), of("b"));
}

#[test]
fn directory_from_a_log_is_omitted() {
    let spec = spec(json!({"securityContext": {"readOnlyRootFilesystem": true}}));
    let report = crash(&spec, "open /tmp/SECRET/file: read-only file system");
    let cause = "container app cannot write [omitted], because its root file system is read-only";
    assert_eq!(disclosed(&report), [cause, "mount an emptyDir volume at [omitted]"]);
}

#[test]
fn user_from_a_secret_is_omitted() {
    let annotations = json!({"nginx.ingress.kubernetes.io/auth-type": "basic", "nginx.ingress.kubernetes.io/auth-secret": "users"});
    let ingress = json!({"kind": "Ingress", "metadata": {"name": "i", "annotations": annotations}, "spec": {"ingressClassName": "c"}});
    let class = json!({"kind": "IngressClass", "metadata": {"name": "c"}, "spec": {"controller": CONTROLLER}});
    let auth = BASE64_STANDARD.encode("SECRET:$9$x");
    let secret = json!({"kind": "Secret", "metadata": {"name": "users"}, "data": {"auth": auth}});
    let mut report = Fake::new([ingress, class, secret]).explain("Ingress", "i");
    assert_finds(&report, "IngressCredentialsInvalid", &["SECRET"]);
    let finding = report.findings.remove(0).without_quotations();
    assert!(!json!(finding).to_string().contains("SECRET"), "{finding:?}");
}

#[test]
fn output_of_a_nodes_tools_is_omitted() {
    let check = |kind: &str, message: &str, expected: [&str; 2]| {
        let status = if kind == "Ready" { "False" } else { "True" };
        let mut conditions = vec![json!({"type": kind, "status": status, "message": message})];
        conditions.extend((kind != "Ready").then(|| json!({"type": "Ready", "status": "True"})));
        let node = with(node(), json!({"status": {"conditions": conditions}}));
        let report = Fake::new([node]).explain("Node", "n1");
        assert!(message.split("; ").all(|clause| report.text().contains(clause)));
        assert_eq!(disclosed(&report), expected);
    };
    check(
        "Ready",
        "failed to set up the pod network: nft: SECRET; SECRET 2",
        ["it is not ready: failed to set up the pod network: [omitted]", "[omitted]"],
    );
    check(
        "Ready",
        "container runtime is down: dial SECRET: connection refused",
        [
            "it is not ready: container runtime is down: connection refused [omitted]",
            "correct on the node what the message names",
        ],
    );
    check(
        "HostMisconfigured",
        "a rule is gone, and the repair failed: nft: SECRET; correct that error",
        [
            "it reports HostMisconfigured: a rule is gone, and the repair failed: [omitted]",
            "[omitted]",
        ],
    );
    check(
        "HostMisconfigured",
        "it is old, and the repair failed: the installed containerd fails: SECRET; correct that",
        [
            "it reports HostMisconfigured: it is old, and the repair failed: the installed containerd fails [omitted]",
            "[omitted]",
        ],
    );
    check(
        "HostMisconfigured",
        "runc is not in PATH; install the package runc",
        ["it reports HostMisconfigured: runc is not in PATH", "install the package runc"],
    );
    check(
        "PodNetworkBlocked",
        "pods on b can't be reached: a port is closed; open it",
        ["it reports PodNetworkBlocked: pods on b can't be reached: a port is closed", "open it"],
    );
    check(
        "KernelDeadlock",
        "SECRET; SECRET 2",
        ["it reports KernelDeadlock: [omitted]", "[omitted]"],
    );
}

#[test]
fn messages_of_operators_and_storage_drivers_are_omitted() {
    let message = "failed to connect: SECRET";
    let database =
        json!({"apiVersion": "example.com/v1", "kind": "Database", "metadata": {"name": "db"}});
    let condition = json!({"type": "Ready", "status": "False", "message": message});
    let unready = with(database.clone(), json!({"status": {"conditions": [condition]}}));
    let claim = json!({"kind": "PersistentVolumeClaim", "metadata": {"name": "data"},
        "spec": {"storageClassName": "csi", "resources": {"requests": {"storage": "2Gi"}}}});
    let class = json!({"kind": "StorageClass", "metadata": {"name": "csi"}, "provisioner": "csi"});
    let condition = json!({"type": "NodeResizeError", "status": "True", "message": message});
    let status =
        json!({"phase": "Bound", "capacity": {"storage": "1Gi"}, "conditions": [condition]});
    let unexpanded = with(claim.clone(), json!({"status": status}));
    let claim_kind = "PersistentVolumeClaim";
    let unprovisioned = [claim, class, event(claim_kind, "data", "ProvisioningFailed", message)];
    let warned = [database, event("Database", "db", "Failed", message)];
    for (report, code) in [
        (Fake::new([unready]).explain("Database", "db"), "ConditionFailing"),
        (Fake::new(warned).explain("Database", "db"), "WarningEvent"),
        (Fake::new(unprovisioned).explain(claim_kind, "data"), "ProvisioningFailed"),
        (Fake::new([unexpanded]).explain(claim_kind, "data"), "VolumeResizeStuck"),
    ] {
        assert_finds(&report, code, &[message]);
        let [cause, _] = disclosed(&report);
        assert!(!cause.contains("SECRET") && cause.ends_with("[omitted]"), "{cause}");
    }
}
