//! Explains why admission rejects the pods of a workload.

use super::pods::case::UNPRIVILEGED_USER;
use super::pods::logs::pattern;
use super::pods::references::missing_by_field;
use super::quota;
use crate::cluster::{Cluster, Read};
use crate::finding::{Diagnosis, Finding};
use crate::object::{last_seen, time};
use crate::remedy::{Remedy, Workload};
use rkube_api::kinds;
use rkube_api::object::{condition, containers, list, text};
use serde_json::{Value, json};

/// Examines a controller that has fewer pods than it should.
pub fn diagnose<'a>(cluster: &Cluster<'a>, controller: &'a Value) -> Diagnosis {
    let mut diagnosis = Diagnosis::default();
    let events = cluster.events(controller);
    let newest = |reason: &str| events.iter().copied().find(|event| event["reason"] == reason);
    let created = newest("SuccessfulCreate").and_then(last_seen);
    let event = newest("FailedCreate").filter(|event| last_seen(event) >= created);
    let failure = Some(condition(controller, "ReplicaFailure")).filter(|c| c["status"] == "True");
    // A condition outlasts the events, but keeps its first message.
    let Some(message) = event.or(failure).map(|source| text(&source["message"])) else {
        return diagnosis;
    };
    let since = time(
        failure.map_or(&controller["metadata"]["creationTimestamp"], |c| &c["lastTransitionTime"]),
    );
    let message = message.trim_start_matches("Error creating: ");
    diagnosis.in_progress = true;
    let finding = rejected(cluster, &Workload::of(cluster, controller), message);
    diagnosis
        .findings
        .extend(finding.map(|finding| Finding { since: finding.since.or(since), ..finding }));
    diagnosis
}

/// `None` if the cause of the rejection is gone.
fn rejected<'a>(cluster: &Cluster<'a>, workload: &Workload<'a>, message: &str) -> Option<Finding> {
    if quota::is_resolved(cluster, workload.namespace(), message) {
        return None;
    }
    if let Some(finding) = quota::rejected(cluster, workload, message) {
        return Some(finding);
    }
    let missing = [
        (kinds::SERVICE_ACCOUNT, pattern!(r#"serviceaccount "([^"]+)" not found"#)),
        (kinds::PRIORITY_CLASS, pattern!(r"no PriorityClass with name (\S+) was found")),
        (kinds::RUNTIME_CLASS, pattern!(r#"RuntimeClass "([^"]+)" not found"#)),
    ];
    for (kind, pattern) in missing {
        let Some(found) = pattern.captures(message) else { continue };
        let exists = matches!(cluster.get(kind, workload.namespace(), &found[1]), Read::Found(_));
        return (!exists).then(|| missing_by_field(cluster, workload, kind, &found[1]));
    }
    let detail = message.split_once("is forbidden: ").map_or(message, |(_, detail)| detail);
    let finding = if let Some(found) =
        pattern!(r#"(?s)violates PodSecurity "([^"]+)": (.*)"#).captures(message)
    {
        return Some(pod_security(workload, &found[1], &found[2]));
    } else if let Some(found) = pattern!(r#"failed calling webhook "([^"]+)""#).captures(message) {
        let cause = format!(
            "its pods cannot be created, because the admission webhook {} does not respond",
            &found[1]
        );
        let find = Remedy::new(
            "repair the webhook's Service; if its software was removed, delete its configuration",
        )
        .run("", "get validatingwebhookconfigurations,mutatingwebhookconfigurations", &[]);
        Finding::error("WebhookFailed", workload, cause).remedy(find)
    } else if let Some(found) =
        pattern!(r#"(admission webhook|AdmissionPolicy) ["']([^"']+)["']"#).captures(message)
    {
        let kind = if &found[1] == "AdmissionPolicy" { "admission policy" } else { &found[1] };
        Finding::error(
            "AdmissionDenied",
            workload,
            format!("the {kind} {} rejects its pods", &found[2]),
        )
        .remedy(workload.edit("change the pod template as the message requires"))
    } else {
        Finding::error("PodCreationFailed", workload, "the API server rejects its pods")
            .remedy(workload.edit("change the pod template as the message requires"))
    };
    Some(finding.evidence(detail))
}

fn pod_security(workload: &Workload, level: &str, violations: &str) -> Finding {
    // Each violation has the form `name (details)`.
    let names = pattern!(r" \([^()]*\)").replace_all(violations, "");
    let mut context = json!({});
    let mut is_complete = true;
    for violation in names.split(", ") {
        match violation.trim() {
            "privileged" => context["privileged"] = false.into(),
            "allowPrivilegeEscalation != false" => {
                context["allowPrivilegeEscalation"] = false.into()
            }
            "unrestricted capabilities" => {
                context["capabilities"] = json!({"drop": ["ALL"], "add": null})
            }
            "non-default capabilities" => context["capabilities"]["add"] = Value::Null,
            "seccompProfile" => context["seccompProfile"] = json!({"type": "RuntimeDefault"}),
            "runAsNonRoot != true" => context["runAsNonRoot"] = true.into(),
            _ => is_complete = false,
        }
    }
    let spec = workload.pod_spec();
    let has_user = |holder: &Value| !holder["securityContext"]["runAsUser"].is_null();
    if context["runAsNonRoot"] == true && !has_user(spec) && !containers(spec).any(has_user) {
        context["runAsUser"] = UNPRIVILEGED_USER.into();
    }
    let lists =
        ["initContainers", "containers"].into_iter().filter(|field| !list(&spec[field]).is_empty());
    let patch = lists.map(|field| {
        let patches = list(&spec[field])
            .iter()
            .map(|c| json!({"name": c["name"], "securityContext": context}));
        (field, Value::from_iter(patches))
    });
    let remedy = if is_complete {
        workload.patch_spec("restrict the containers", patch.collect())
    } else {
        workload.edit("remove the listed settings from the pod template")
    };
    let relaxed =
        if level.starts_with("restricted") && is_complete && context["privileged"].is_null() {
            "baseline"
        } else {
            "privileged"
        };
    let label = format!("pod-security.kubernetes.io/enforce={relaxed}");
    let relax = Remedy::new("relax the policy for every pod of the namespace").run(
        "",
        "label namespace {} {} --overwrite",
        &[workload.namespace(), &label],
    );
    let cause = format!("its pods violate the namespace's Pod Security level {level}");
    Finding::error("PodSecurityViolation", workload, cause)
        .all_evidence(
            violations.split_inclusive("), ").map(|line| line.trim_end_matches(", ").to_owned()),
        )
        .remedy(remedy)
        .remedy(relax)
}
