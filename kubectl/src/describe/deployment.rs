//! Describes Deployments and ReplicaSets.

use super::{Page, controller, date, pod};
use rkube_api::object::{list, number, text};
use rkube_cli::printers::text::{plain, selector_text};
use serde_json::Value;

/// Describes a Deployment and the ReplicaSets that it owns.
pub fn deployment(page: &mut Page, d: &Value, replica_sets: &[Value], events: Option<&[Value]>) {
    let metadata = &d["metadata"];
    let spec = &d["spec"];
    let status = &d["status"];
    page.field(0, "Name", text(&metadata["name"]));
    page.field(0, "Namespace", text(&metadata["namespace"]));
    page.field(0, "CreationTimestamp", date(&metadata["creationTimestamp"]));
    page.labels("Labels", &metadata["labels"]);
    page.annotations("Annotations", &metadata["annotations"]);
    page.field(0, "Selector", selector_text(&spec["selector"]));
    let replicas = format!(
        "{} desired | {} updated | {} total | {} available | {} unavailable",
        number(&spec["replicas"]),
        number(&status["updatedReplicas"]),
        number(&status["replicas"]),
        number(&status["availableReplicas"]),
        number(&status["unavailableReplicas"])
    );
    page.field(0, "Replicas", replicas);
    page.field(0, "StrategyType", text(&spec["strategy"]["type"]));
    page.field(0, "MinReadySeconds", number(&spec["minReadySeconds"]).to_string());
    let rolling = &spec["strategy"]["rollingUpdate"];
    if rolling.is_object() {
        let unavailable = plain(&rolling["maxUnavailable"]);
        let surge = plain(&rolling["maxSurge"]);
        page.field(
            0,
            "RollingUpdateStrategy",
            format!("{unavailable} max unavailable, {surge} max surge"),
        );
    }
    pod::template(page, &spec["template"]);
    conditions(page, &status["conditions"]);
    let (new, old): (Vec<&Value>, Vec<&Value>) =
        replica_sets.iter().partition(|rs| is_newest(d, rs, replica_sets));
    page.field(0, "OldReplicaSets", replica_sets_text(&old));
    page.field(0, "NewReplicaSet", replica_sets_text(&new));
    page.events(events);
}

/// Whether a ReplicaSet has the Deployment's revision or, if none has it, the highest revision.
pub fn is_newest(deployment: &Value, rs: &Value, all: &[Value]) -> bool {
    let deployment_revision = revision(deployment);
    let newest = if all.iter().any(|rs| revision(rs) == deployment_revision) {
        deployment_revision
    } else {
        all.iter().map(revision).max().unwrap_or(0)
    };
    revision(rs) == newest
}

/// The revision annotation of a Deployment or a ReplicaSet.
pub fn revision(object: &Value) -> i64 {
    text(&object["metadata"]["annotations"]["deployment.kubernetes.io/revision"])
        .parse()
        .unwrap_or(0)
}

fn replica_sets_text(sets: &[&Value]) -> String {
    if sets.is_empty() {
        return "<none>".into();
    }
    let mut sets = sets.to_vec();
    sets.sort_by_key(|rs| {
        (text(&rs["metadata"]["creationTimestamp"]), text(&rs["metadata"]["name"]))
    });
    let shown: Vec<String> = sets
        .iter()
        .map(|rs| {
            let have = number(&rs["status"]["replicas"]);
            let want = number(&rs["spec"]["replicas"]);
            format!("{} ({have}/{want} replicas created)", text(&rs["metadata"]["name"]))
        })
        .collect();
    shown.join(", ")
}

/// Adds a table with the type, status and reason of each condition.
pub fn conditions(page: &mut Page, conditions: &Value) {
    let conditions = list(conditions);
    if conditions.is_empty() {
        return;
    }
    page.line(0, "Conditions:");
    page.line(1, "Type\tStatus\tReason");
    page.line(1, "----\t------\t------");
    for c in conditions {
        page.line(
            1,
            format!("{} \t{}\t{}", text(&c["type"]), text(&c["status"]), text(&c["reason"])),
        );
    }
}

/// Describes a ReplicaSet and counts its pods by phase.
pub fn replica_set(page: &mut Page, rs: &Value, pods: &[Value], events: Option<&[Value]>) {
    let metadata = &rs["metadata"];
    let spec = &rs["spec"];
    page.field(0, "Name", text(&metadata["name"]));
    page.field(0, "Namespace", text(&metadata["namespace"]));
    page.field(0, "Selector", selector_text(&spec["selector"]));
    page.labels("Labels", &metadata["labels"]);
    page.annotations("Annotations", &metadata["annotations"]);
    if let Some(owner) = controller(rs) {
        page.field(0, "Controlled By", owner);
    }
    let have = number(&rs["status"]["replicas"]);
    let want = number(&spec["replicas"]);
    page.field(0, "Replicas", format!("{have} current / {want} desired"));
    let count = |phase: &str| pods.iter().filter(|p| p["status"]["phase"] == phase).count();
    page.field(
        0,
        "Pods Status",
        format!(
            "{} Running / {} Waiting / {} Succeeded / {} Failed",
            count("Running"),
            count("Pending"),
            count("Succeeded"),
            count("Failed")
        ),
    );
    pod::template(page, &spec["template"]);
    conditions(page, &rs["status"]["conditions"]);
    page.events(events);
}
