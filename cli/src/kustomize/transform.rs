//! The transformers for namespaces, name prefixes and suffixes, labels, annotations and replicas.

use super::fields::{cluster_scoped, visit};
use crate::kustomize::kustomization::Kustomization;
use crate::kustomize::resource::{Res, Result};
use rkube_api::object::text;
use serde_json::{Map, Value};

/// Kinds that get no name prefix or suffix.
const KEEP_NAME: [&str; 3] = ["Namespace", "CustomResourceDefinition", "APIService"];

pub fn run(k: &Kustomization, all: &mut [Res]) -> Result<()> {
    let namespace = k.text("namespace");
    let prefix = k.text("namePrefix");
    let suffix = k.text("nameSuffix");
    for res in all.iter_mut() {
        if !namespace.is_empty() {
            set_namespace(res, namespace);
        }
        let renames = !prefix.is_empty() || !suffix.is_empty();
        if renames && !KEEP_NAME.contains(&res.kind()) {
            res.record_name();
            res.object["metadata"]["name"] = format!("{prefix}{}{suffix}", res.name()).into();
        }
    }
    for entry in k.list("labels") {
        let pairs = pairs(&entry["pairs"], "labels")?;
        for res in all.iter_mut() {
            label(
                res,
                &pairs,
                entry["includeSelectors"] == true,
                entry["includeTemplates"] == true,
            );
        }
    }
    let common = pairs(&k.value["commonLabels"], "commonLabels")?;
    let annotations = pairs(&k.value["commonAnnotations"], "commonAnnotations")?;
    for res in all.iter_mut() {
        label(res, &common, true, true);
        annotate(res, &annotations);
    }
    Ok(())
}

fn pairs(value: &Value, what: &str) -> Result<Map<String, Value>> {
    let map = value.as_object().cloned().unwrap_or_default();
    match map.iter().find(|(_, v)| !v.is_string()) {
        Some((key, value)) => {
            Err(format!("invalid Kustomization: {what}.{key}: {value} is not a string: quote it"))
        }
        None => Ok(map),
    }
}

fn set_namespace(res: &mut Res, namespace: &str) {
    if res.kind() == "Namespace" {
        res.record_name();
        res.object["metadata"]["name"] = namespace.into();
        return;
    }
    if !cluster_scoped(res.group(), res.kind()) {
        res.record_name();
        res.object["metadata"]["namespace"] = namespace.into();
    }
    if res.kind() == "CustomResourceDefinition" {
        let path = "spec/conversion/webhook/clientConfig/service/namespace";
        visit(&mut res.object, path, false, &mut |v| *v = namespace.into());
    }
    if res.kind() == "APIService" {
        visit(&mut res.object, "spec/service/namespace", false, &mut |v| *v = namespace.into());
    }
    if res.kind().ends_with("WebhookConfiguration") {
        visit(&mut res.object, "webhooks/clientConfig/service/namespace", false, &mut |v| {
            *v = namespace.into()
        });
    }
    if res.kind().ends_with("RoleBinding") {
        visit(&mut res.object, "subjects", false, &mut |subject| {
            if subject["kind"] == "ServiceAccount" && subject["name"] == "default" {
                subject["namespace"] = namespace.into();
            }
        });
    }
}

fn put(res: &mut Res, path: &str, create: bool, pairs: &Map<String, Value>) {
    visit(&mut res.object, path, create, &mut |place| {
        if !place.is_object() {
            *place = Value::Object(Map::new());
        }
        for (key, value) in pairs {
            place[key] = value.clone();
        }
    });
}

/// The paths of a kind's pod selectors, each with whether it is created if missing.
fn selectors(kind: &str) -> &'static [(&'static str, bool)] {
    match kind {
        "Service" | "ReplicationController" => &[("spec/selector", true)],
        "Deployment" | "StatefulSet" => &[
            ("spec/selector/matchLabels", true),
            (
                "spec/template/spec/affinity/podAffinity/preferredDuringSchedulingIgnoredDuringExecution/podAffinityTerm/labelSelector/matchLabels",
                false,
            ),
            (
                "spec/template/spec/affinity/podAffinity/requiredDuringSchedulingIgnoredDuringExecution/labelSelector/matchLabels",
                false,
            ),
            (
                "spec/template/spec/affinity/podAntiAffinity/preferredDuringSchedulingIgnoredDuringExecution/podAffinityTerm/labelSelector/matchLabels",
                false,
            ),
            (
                "spec/template/spec/affinity/podAntiAffinity/requiredDuringSchedulingIgnoredDuringExecution/labelSelector/matchLabels",
                false,
            ),
            ("spec/template/spec/topologySpreadConstraints/labelSelector/matchLabels", false),
        ],
        "ReplicaSet" | "DaemonSet" => &[("spec/selector/matchLabels", true)],
        "Job" | "PodDisruptionBudget" => &[("spec/selector/matchLabels", false)],
        "CronJob" => &[("spec/jobTemplate/spec/selector/matchLabels", false)],
        "NetworkPolicy" => &[
            ("spec/podSelector/matchLabels", false),
            ("spec/ingress/from/podSelector/matchLabels", false),
            ("spec/egress/to/podSelector/matchLabels", false),
        ],
        _ => &[],
    }
}

/// The paths of the metadata in a kind's templates.
fn templates(kind: &str) -> &'static [(&'static str, bool)] {
    match kind {
        "ReplicationController" | "Deployment" | "ReplicaSet" | "DaemonSet" | "Job" => {
            &[("spec/template/metadata", true)]
        }
        "StatefulSet" => {
            &[("spec/template/metadata", true), ("spec/volumeClaimTemplates/metadata", true)]
        }
        "CronJob" => &[
            ("spec/jobTemplate/metadata", true),
            ("spec/jobTemplate/spec/template/metadata", true),
        ],
        _ => &[],
    }
}

fn label(res: &mut Res, pairs: &Map<String, Value>, with_selectors: bool, with_templates: bool) {
    if pairs.is_empty() {
        return;
    }
    put(res, "metadata/labels", true, pairs);
    let kind = res.kind().to_owned();
    if with_selectors {
        for (path, create) in selectors(&kind) {
            put(res, path, *create, pairs);
        }
    }
    if with_selectors || with_templates {
        for (path, create) in templates(&kind) {
            // Volume claim templates are labeled only if selectors are too.
            if path.contains("volumeClaim") && !with_selectors {
                continue;
            }
            put(res, &format!("{path}/labels"), *create, pairs);
        }
    }
}

fn annotate(res: &mut Res, pairs: &Map<String, Value>) {
    if pairs.is_empty() {
        return;
    }
    put(res, "metadata/annotations", true, pairs);
    let kind = res.kind().to_owned();
    for (path, create) in templates(&kind).iter().filter(|(p, _)| !p.contains("volumeClaim")) {
        put(res, &format!("{path}/annotations"), *create, pairs);
    }
}

pub fn replicas(k: &Kustomization, all: &mut [Res]) -> Result<()> {
    for entry in k.list("replicas") {
        let name = text(&entry["name"]);
        let mut found = false;
        for res in all.iter_mut().filter(|r| r.has_name(name)) {
            if matches!(
                res.kind(),
                "Deployment" | "ReplicationController" | "ReplicaSet" | "StatefulSet"
            ) {
                res.object["spec"]["replicas"] = entry["count"].clone();
                found = true;
            }
        }
        if !found {
            return Err(format!(
                "resource with name {name} does not match a config with the following GVK [Deployment, ReplicationController, ReplicaSet, StatefulSet]"
            ));
        }
    }
    Ok(())
}
