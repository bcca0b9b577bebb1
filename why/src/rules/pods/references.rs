//! The ConfigMaps, Secrets, keys and claims that a pod refers to and that do not exist.

use super::case::Case;
use crate::cluster::{Cluster, Read};
use crate::finding::Finding;
use crate::nearest::nearest;
use crate::object::{ObjectRef, data_keys, joined};
use crate::remedy::{Remedy, Workload};
use rkube_api::kinds::{self, Kind};
use rkube_api::object::references::{Reference, Target, of_pod};
use rkube_api::object::{name, namespace, text};
use serde_json::json;

/// Reports what a waiting pod refers to in vain. `messages` are those of its kubelet, which reveal what the user may
/// not read.
pub fn missing(case: &Case, messages: &[&str]) -> Vec<Finding> {
    let cluster = case.cluster;
    let within = case.namespace();
    let reported = |phrase: String| messages.iter().any(|message| message.contains(&phrase));
    let mut findings = Vec::new();
    for reference in of_pod(&case.pod["spec"]).iter().filter(|reference| !reference.is_optional) {
        let kind = Kind::from(reference.target);
        let name = reference.name;
        let lower = kind.name.to_lowercase();
        let keys = reference.keys.iter().map(|(key, _)| *key);
        match cluster.get(kind, within, name) {
            Read::Absent => findings.push(missing_object(case, reference)),
            Read::Found(object) => {
                let present = data_keys(object);
                let absent = keys.filter(|key| !present.contains(key));
                findings
                    .extend(absent.map(|key| missing_key(case, reference, key, Some(&present))));
            }
            Read::Unknown
                if reported(format!("{lower} {name:?} not found"))
                    || reported(format!("{lower}s {name:?} not found")) =>
            {
                findings.push(missing_object(case, reference));
            }
            Read::Unknown => {
                let absent = keys.filter(|key| {
                    reported(format!("find key {key} in {} {within}/{name}", kind.name))
                        || reported(format!("non-existent {lower} key: {key}"))
                });
                findings.extend(absent.map(|key| missing_key(case, reference, key, None)));
            }
        }
    }
    let account = text(&case.pod["spec"]["serviceAccountName"]);
    if !account.is_empty()
        && cluster.quietly(|| cluster.get(kinds::SERVICE_ACCOUNT, within, account)).is_absent()
    {
        findings.push(missing_by_field(cluster, &case.workload, kinds::SERVICE_ACCOUNT, account));
    }
    findings
}

fn missing_object(case: &Case, reference: &Reference) -> Finding {
    let kind = Kind::from(reference.target);
    let wanted = reference.name;
    let user = reference.holder;
    let within = case.namespace();
    let target = ObjectRef::new(kind, case.namespace(), wanted);
    let similar = case.cluster.nearest(kind, within, wanted);
    let rename = similar.and_then(|similar| {
        let template = of_pod(case.workload.pod_spec()).into_iter();
        let uses =
            template.filter(|other| other.target == reference.target && other.name == wanted);
        replace(&case.workload, format!("refer to {similar}"), uses.map(|u| u.pointer), similar)
    });
    let mut values = vec![wanted];
    values.extend(reference.keys.iter().map(|(key, _)| *key));
    values.extend(reference.keys.is_empty().then_some("KEY"));
    let create = Remedy::new(format!("create {target}"));
    let create = match kind {
        kinds::CONFIG_MAP => {
            create.run(within, "create configmap {} --from-literal={}=VALUE...", &values)
        }
        kinds::SECRET => {
            create.run(within, "create secret generic {} --from-literal={}=VALUE...", &values)
        }
        _ => create.run(within, "apply -f FILE", &[]),
    };
    let cause = format!("{user} refers to {target}, which does not exist{}", suggestion(similar));
    let finding =
        Finding::error("ReferenceNotFound", &case.workload, cause).part(target.to_string());
    if kind == kinds::CLAIM
        && let Some((evidence, [undo, apply])) = crate::rescue::of_missing(case.cluster, &target)
    {
        return finding.evidence(evidence).remedy(undo).remedy(apply);
    }
    finding
        .all_evidence(similar.is_none().then(|| elsewhere(case.cluster, kind, wanted)).flatten())
        .remedy(rename)
        .remedy(crate::rules::helm::early_hook(&case.workload, &target))
        .remedy(create)
}

/// Names the other namespaces that have an object of this name.
fn elsewhere(cluster: &Cluster, kind: Kind, wanted: &str) -> Option<String> {
    if cluster.is_loading() {
        return None;
    }
    let others =
        cluster.quietly(|| cluster.list_where(kind, "", &format!("metadata.name={wanted}")))?;
    let namespaces = joined(others.iter().filter(|o| name(o) == wanted).map(namespace));
    (!namespaces.is_empty()).then(|| {
        format!("it exists in namespace {namespaces}, but a pod can use only objects of its own namespace")
    })
}

fn missing_key(case: &Case, reference: &Reference, key: &str, present: Option<&[&str]>) -> Finding {
    let target = ObjectRef::new(reference.target.into(), case.namespace(), reference.name);
    let similar = nearest(key, present.unwrap_or_default().iter().copied());
    let rename = similar.and_then(|similar| {
        let template = of_pod(case.workload.pod_spec()).into_iter();
        let uses = template
            .filter(|other| other.target == reference.target && other.name == reference.name);
        let pointers =
            uses.flat_map(|u| u.keys).filter(|(other, _)| *other == key).map(|(_, at)| at);
        replace(&case.workload, format!("use the key {similar}"), pointers, similar)
    });
    let field = if reference.target == Target::Secret { "stringData" } else { "data" };
    let add = Remedy::new(format!("add the key to {target}"))
        .patch(&target, &json!({field: {key: "VALUE"}}));
    let cause = format!(
        "{} needs the key {key}, which {target} does not have{}",
        reference.holder,
        suggestion(similar)
    );
    Finding::error("KeyNotFound", &case.workload, cause)
        .part(format!("{target} {key}"))
        .all_evidence(present.map(|keys| match keys {
            [] => format!("{target} has no keys"),
            keys => format!("its keys: {}", joined(keys)),
        }))
        .remedy(rename)
        .remedy(add)
}

/// The finding for a ServiceAccount, PriorityClass or RuntimeClass that does not exist.
pub fn missing_by_field(
    cluster: &Cluster,
    workload: &Workload,
    kind: Kind,
    wanted: &str,
) -> Finding {
    let within = workload.namespace();
    let target = ObjectRef::new(kind, within, wanted);
    let field = match kind {
        kinds::SERVICE_ACCOUNT => "serviceAccountName",
        kinds::PRIORITY_CLASS => "priorityClassName",
        _ => "runtimeClassName",
    };
    let similar = cluster.nearest(kind, within, wanted);
    let other = match (similar, kind) {
        (Some(similar), _) => {
            workload.patch_spec(format!("refer to {similar}"), json!({field: similar}))
        }
        (None, kinds::SERVICE_ACCOUNT) => Remedy::new(format!("create {target}")).run(
            within,
            "create serviceaccount {}",
            &[wanted],
        ),
        (None, _) => {
            workload.patch_spec(format!("remove {field}, or create {target}"), json!({field: null}))
        }
    };
    let existing =
        cluster.metadata(kind, within).filter(|all| similar.is_none() && !all.is_empty());
    let hook =
        if similar.is_none() { crate::rules::helm::early_hook(workload, &target) } else { None };
    let cause = format!("{field} refers to {target}, which does not exist{}", suggestion(similar));
    Finding::error("ReferenceNotFound", workload, cause)
        .part(target.to_string())
        .all_evidence(
            existing
                .map(|all| format!("existing {}: {}", kind.plural, joined(all.iter().map(name)))),
        )
        .remedy(hook)
        .remedy(other)
}

/// The end of a cause that names the nearest existing name.
pub fn suggestion(similar: Option<&str>) -> String {
    similar.map(|name| format!("; the nearest name is {name}")).unwrap_or_default()
}

fn replace(
    workload: &Workload,
    action: String,
    pointers: impl Iterator<Item = String>,
    value: &str,
) -> Option<Remedy> {
    workload.rewrite(action, |spec| {
        for pointer in pointers {
            if let Some(field) = spec.pointer_mut(&pointer) {
                *field = value.into();
            }
        }
    })
}
