//! Why a namespace stays Terminating, and the objects that hold it.

use super::{extension, status};
use crate::cluster::Cluster;
use crate::object::{condition_text, joined, shown, time};
use crate::{Diagnosis, Finding, Remedy};
use jiff::SignedDuration;
use rkube_api::kinds::{self};
use rkube_api::object::{condition, is_terminating, list, name, text};
use rkube_api::uri::escape;
use serde_json::Value;

/// How long a deletion may take, which includes the grace period of the pods.
const DELETION_TIMEOUT: SignedDuration = SignedDuration::from_mins(3);
/// The number of remaining objects of one resource that are examined.
const MAX_OBJECTS: usize = 20;

pub fn diagnose<'a>(cluster: &Cluster<'a>, namespace: &'a Value) -> Diagnosis {
    let mut diagnosis = Diagnosis::new(text(&namespace["status"]["phase"]));
    if !is_terminating(namespace) {
        return diagnosis;
    }
    let failing =
        |kind: &str| Some(condition(namespace, kind)).filter(|found| found["status"] == "True");
    let mut causes = Vec::new();
    if failing("NamespaceDeletionDiscoveryFailure").is_some() {
        let services = cluster.list(kinds::API_SERVICE, "").unwrap_or_default().iter();
        causes
            .extend(services.flat_map(|service| extension::api_service(cluster, service).findings));
    }
    if let Some(remaining) = failing("NamespaceContentRemaining") {
        // The message is `Some resources are remaining: pods. has 2 resource instances, …`.
        let (_, counts) = text(&remaining["message"]).split_once(": ").unwrap_or_default();
        let resources = counts.split(", ").filter_map(|count| count.split(' ').next());
        for object in
            resources.flat_map(|resource| remaining_objects(cluster, name(namespace), resource))
        {
            let finalizers = joined(list(&object["metadata"]["finalizers"]).iter().map(text));
            let detail = format!("{} waits for the finalizer {finalizers}", shown(&object));
            diagnosis.details.extend((!finalizers.is_empty()).then_some(detail));
            causes.extend(deletion_faults(cluster, &object));
        }
    }
    let conditions =
        list(&namespace["status"]["conditions"]).iter().filter(|found| found["status"] == "True");
    let conditions = Vec::from_iter(conditions.map(condition_text));
    let stuck = |cause: Finding| cause.affects(namespace, "stays Terminating");
    diagnosis.findings.extend(causes.into_iter().map(stuck));
    let since = &namespace["metadata"]["deletionTimestamp"];
    let has_finalizers = !list(&namespace["metadata"]["finalizers"]).is_empty();
    if diagnosis.findings.is_empty() && !has_finalizers && cluster.age(since) >= DELETION_TIMEOUT {
        let finalizers = joined(list(&namespace["spec"]["finalizers"]).iter().map(text));
        let finding =
            Finding::warning("NamespaceStuck", namespace, "its deletion has not finished")
                .all_evidence(conditions.iter().cloned())
                .all_evidence(
                    conditions.is_empty().then(|| format!("spec.finalizers: {finalizers}")),
                )
                .since(time(since))
                .remedy(Remedy::new("find out what keeps the remaining objects").run(
                    name(namespace),
                    "why",
                    &[],
                ));
        diagnosis.findings.push(finding);
    }
    diagnosis.in_progress = diagnosis.findings.is_empty();
    if !diagnosis.in_progress {
        diagnosis.details.clear();
    } else if diagnosis.details.is_empty() {
        diagnosis.details = conditions;
    }
    diagnosis
}

fn deletion_faults(cluster: &Cluster<'_>, object: &Value) -> Vec<Finding> {
    let own_rule = [kinds::POD, kinds::CLAIM]
        .into_iter()
        .find(|kind| object["kind"] == kind.name && object["apiVersion"] == "v1");
    match own_rule.and_then(|kind| {
        cluster.get(kind, rkube_api::object::namespace(object), name(object)).found()
    }) {
        Some(found) if is_terminating(found) => super::diagnose(cluster, found).findings,
        _ => Vec::from_iter(status::stuck_deletion(cluster, object)),
    }
}

/// The first objects of a resource, which is given as `plural.group`.
fn remaining_objects(cluster: &Cluster<'_>, namespace: &str, resource: &str) -> Vec<Value> {
    let (plural, group) = resource.split_once('.').unwrap_or((resource, ""));
    let api_version = match group {
        "" => "v1",
        _ => match cluster
            .path(&format!("/apis/{}", escape(group)), &format!("discover {group}"))
            .found()
        {
            Some(found) => text(&found["preferredVersion"]["groupVersion"]),
            None => return Vec::new(),
        },
    };
    let version = escape(api_version.rsplit('/').next().unwrap_or_default());
    let root =
        if group.is_empty() { "/api".to_owned() } else { format!("/apis/{}", escape(group)) };
    let path = format!(
        "{root}/{version}/namespaces/{}/{}?limit={MAX_OBJECTS}",
        escape(namespace),
        escape(plural)
    );
    let what = format!("list {} in namespace {namespace}", resource.trim_end_matches('.'));
    let Some(found) = cluster.path(&path, &what).found() else { return Vec::new() };
    let objects = list(&found["items"]).iter().map(|item| {
        // The items of a built-in list have no type.
        let mut item = item.clone();
        item["apiVersion"] = api_version.into();
        item["kind"] = text(&found["kind"]).trim_end_matches("List").into();
        item
    });
    objects.collect()
}
