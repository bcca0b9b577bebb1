//! What concerns a plan but is not simulated.

use super::blocked::external_provisioner;
use super::changes::Edit;
use super::workloads::Workload;
use super::{Outcome, Writer};
use crate::object::{self, CLAIMS, JOBS, NODES, PODS, is_workload, reference};
use rkube_api::object::{list, text};
use rkube_apiserver::plans::{Key, Object, Scope};
use rkube_wire::plan::{Action, NotSimulated, Topic};
use serde_json::Value;
use std::collections::BTreeSet;

const AUTOSCALERS: &str = "horizontalpodautoscalers.autoscaling";
const DEFINITIONS: &str = "customresourcedefinitions.apiextensions.k8s.io";

pub fn write(outcome: &Outcome, edits: &[Edit], workloads: &[Workload], writer: &mut Writer) {
    let starts_pods = |w: &Workload| w.counts.created + w.counts.replaced + w.counts.moved > 0;
    if workloads.iter().any(starts_pods) {
        let message = "New pods are assumed to pull their images, start and pass their probes.";
        add(writer, Topic::Containers, None, message.to_owned());
    }
    for edit in edits {
        if let Some((topic, message)) = of_edit(outcome, edit) {
            add(writer, topic, Some(&edit.object), message);
        }
    }
    for workload in workloads {
        let key = &workload.object.key;
        if *key.resource == *JOBS && starts_pods(workload) {
            let message =
                "Its pods are assumed to keep running, so it neither completes nor fails.";
            add(writer, Topic::JobCompletion, Some(&workload.object), message.to_owned());
        } else if *key.resource != *PODS && !is_workload(key) {
            let message =
                "Its controller is not simulated, and may replace the pods that it loses.";
            add(writer, Topic::Operator, Some(&workload.object), message.to_owned());
        }
    }
    let namespaces: BTreeSet<&str> = workloads.iter().map(|w| &*w.object.key.namespace).collect();
    for namespace in namespaces {
        for autoscaler in outcome.end.range(&Scope::namespace(AUTOSCALERS, namespace), None) {
            let target = &object::json(&autoscaler)["spec"]["scaleTargetRef"];
            let mut objects = workloads.iter().map(|workload| &workload.counts.object);
            let target = objects.find(|o| {
                o.namespace == namespace && target["kind"] == *o.kind && target["name"] == *o.name
            });
            if let Some(target) = target
                && !edits.iter().any(|edit| edit.object.key == autoscaler.key)
            {
                add(
                    writer,
                    Topic::Autoscaler,
                    Some(&autoscaler),
                    format!("It may change the replicas of {target}."),
                );
            }
        }
    }
    if edits.iter().any(|edit| edit.action == Action::Delete) && !outcome.unlisted.is_empty() {
        let resources = Vec::from_iter(outcome.unlisted.iter().map(String::as_str)).join(", ");
        let message = format!(
            "Dependents of deleted objects may be missing, because listing failed for: {resources}."
        );
        add(writer, Topic::Other, None, message);
    }
    write_finalizers(outcome, writer);
    write_skipped(outcome, writer);
}

/// Lists the deleted objects that a finalizer of an external controller keeps.
fn write_finalizers(outcome: &Outcome, writer: &mut Writer) {
    let is_external = |name: &&str| {
        let domain = name.split_once('/').map(|(domain, _)| domain);
        domain.is_some_and(|domain| {
            !["kubernetes.io", "rkube.io", "k8s.io"].iter().any(|own| domain.ends_with(own))
        })
    };
    let terminating = outcome.changes.iter().filter_map(|change| change.after.as_ref());
    let keys = BTreeSet::from_iter(terminating.filter(|o| o.header.terminating).map(|o| &o.key));
    for kept in keys.into_iter().filter_map(|key| outcome.end.get(key)) {
        let json = object::json(&kept);
        if let Some(name) = list(&json["metadata"]["finalizers"]).iter().map(text).find(is_external)
        {
            let message = format!("It remains until its controller removes the finalizer {name}.");
            add(writer, Topic::Operator, Some(&kept), message);
        }
    }
}

/// Lists what the copy's API server has left out.
pub fn write_skipped(outcome: &Outcome, writer: &mut Writer) {
    for skipped in outcome.fork.skipped() {
        let topic = if skipped.what.contains("webhook") { Topic::Webhook } else { Topic::Other };
        add(
            writer,
            topic,
            None,
            format!("Skipped {}: {}.", skipped.what, skipped.why.trim_end_matches('.')),
        );
    }
}

fn add(writer: &mut Writer, topic: Topic, object: Option<&Object>, message: String) {
    let entry = NotSimulated { topic, object: object.map(reference), message };
    writer.add(|report| &mut report.not_simulated, object.as_slice(), entry);
}

/// What an external component or the passing of time would do about an edit.
fn of_edit(outcome: &Outcome, edit: &Edit) -> Option<(Topic, String)> {
    let Key { resource, namespace, name } = &edit.object.key;
    if outcome.latest(&Key::new(DEFINITIONS, "", resource)).is_some() {
        return Some((
            Topic::Operator,
            "The operator of this custom resource is not simulated.".to_owned(),
        ));
    }
    if edit.action == Action::Delete {
        return None;
    }
    let old = edit.before.as_deref().map_or(Value::Null, object::json);
    let new = object::json(&edit.object);
    let adds_eviction = || {
        let mut taints = list(&new["spec"]["taints"]).iter();
        taints.any(|taint| {
            taint["effect"] == "NoExecute" && !list(&old["spec"]["taints"]).contains(taint)
        })
    };
    Some(match &**resource {
        "cronjobs.batch" => {
            (Topic::CronJob, "The Jobs of its schedule are not created.".to_owned())
        }
        AUTOSCALERS => {
            let target = &new["spec"]["scaleTargetRef"];
            let kind = text(&target["kind"]).to_lowercase();
            let name = text(&target["name"]);
            (Topic::Autoscaler, format!("It may change the replicas of {kind}/{name}."))
        }
        NODES if adds_eviction() => (
            Topic::Node,
            "The pods that do not tolerate its new NoExecute taint would be evicted.".to_owned(),
        ),
        PODS if edit.action == Action::Update && old["spec"] != new["spec"] => {
            (Topic::Node, "Its node may restart or resize its containers.".to_owned())
        }
        CLAIMS => {
            let claim = object::get(&outcome.end, CLAIMS, namespace, name);
            (
                Topic::Provisioner,
                format!("It waits for the provisioner {}.", external_provisioner(&claim)?),
            )
        }
        _ => return None,
    })
}
