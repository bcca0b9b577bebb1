//! The ConfigMaps, Secrets, keys and claims that a pod refers to and that do not exist.

use super::case::Case;
use crate::cluster::{Cluster, Read};
use crate::finding::Finding;
use crate::kinds::{self, Kind};
use crate::nearest::nearest;
use crate::object::{ObjectRef, claims_of, containers, joined, list, name, text};
use crate::remedy::{Remedy, Workload};
use serde_json::{Value, json};

/// One use of another object in a pod spec.
pub struct Reference<'a> {
    pub kind: Kind,
    pub name: &'a str,
    pub optional: bool,
    /// The JSON pointer of the name in the pod spec.
    pointer: String,
    /// The keys that are used, each with its pointer.
    keys: Vec<(&'a str, String)>,
    /// The volume or variable that has the reference.
    user: String,
}

/// The references of a pod spec, without those of volumes that no container uses.
pub fn references(spec: &Value) -> Vec<Reference<'_>> {
    let mut found = Vec::new();
    let mut add = |kind: Kind, holder: String, field: &str, user: &str| {
        let Some(source) = spec.pointer(&holder) else { return };
        let items = (0..list(&source["items"]).len()).map(|i| format!("{holder}/items/{i}/key"));
        let keys = items.chain([format!("{holder}/key")]);
        let keys = keys.filter_map(|key| Some((spec.pointer(&key)?.as_str()?, key))).collect();
        let (name, optional) = (text(&source[field]), source["optional"] == true);
        let pointer = format!("{holder}/{field}");
        if !name.is_empty() {
            found.push(Reference { kind, name, optional, pointer, keys, user: user.into() });
        }
    };
    let uses = || containers(spec).flat_map(|c| list(&c["volumeMounts"]));
    for (i, volume) in list(&spec["volumes"]).iter().enumerate() {
        let (at, user) = (format!("/volumes/{i}"), format!("volume {}", text(&volume["name"])));
        add(kinds::CLAIM, format!("{at}/persistentVolumeClaim"), "claimName", &user);
        if !uses().any(|mount| mount["name"] == volume["name"]) {
            continue;
        }
        add(kinds::CONFIG_MAP, format!("{at}/configMap"), "name", &user);
        add(kinds::SECRET, format!("{at}/secret"), "secretName", &user);
        for j in 0..list(&volume["projected"]["sources"]).len() {
            add(kinds::CONFIG_MAP, format!("{at}/projected/sources/{j}/configMap"), "name", &user);
            add(kinds::SECRET, format!("{at}/projected/sources/{j}/secret"), "name", &user);
        }
    }
    for field in ["initContainers", "containers"] {
        for (i, container) in list(&spec[field]).iter().enumerate() {
            let user = format!("envFrom of container {}", text(&container["name"]));
            for j in 0..list(&container["envFrom"]).len() {
                let at = format!("/{field}/{i}/envFrom/{j}");
                add(kinds::CONFIG_MAP, format!("{at}/configMapRef"), "name", &user);
                add(kinds::SECRET, format!("{at}/secretRef"), "name", &user);
            }
            for (j, variable) in list(&container["env"]).iter().enumerate() {
                let at = format!("/{field}/{i}/env/{j}/valueFrom");
                let user = format!("variable {}", text(&variable["name"]));
                add(kinds::CONFIG_MAP, format!("{at}/configMapKeyRef"), "name", &user);
                add(kinds::SECRET, format!("{at}/secretKeyRef"), "name", &user);
            }
        }
    }
    found
}

/// The lowercase kind and the name of every object that a pod needs in order to start.
pub fn needs(pod: &Value) -> Vec<(String, String)> {
    let required = references(&pod["spec"]).into_iter().filter(|reference| !reference.optional);
    let mut found =
        Vec::from_iter(required.map(|reference| (reference.kind, reference.name.to_owned())));
    found.extend(claims_of(pod).into_iter().map(|claim| (kinds::CLAIM, claim)));
    let account = pod["spec"]["serviceAccountName"].as_str().filter(|name| !name.is_empty());
    found.extend(account.map(|name| (kinds::SERVICE_ACCOUNT, name.to_owned())));
    found.into_iter().map(|(kind, name)| (kind.name.to_lowercase(), name)).collect()
}

/// Reports what a waiting pod refers to in vain. `messages` are those of its kubelet, which reveal what the user may
/// not read.
pub fn missing(case: &Case, messages: &[&str]) -> Vec<Finding> {
    let (cluster, within) = (case.cluster, case.namespace());
    let reported = |phrase: String| messages.iter().any(|message| message.contains(&phrase));
    let mut findings = Vec::new();
    for reference in references(&case.pod["spec"]).iter().filter(|reference| !reference.optional) {
        let Reference { kind, name, .. } = *reference;
        let lower = kind.name.to_lowercase();
        let keys = reference.keys.iter().map(|(key, _)| *key);
        match cluster.get(kind, within, name) {
            Read::Absent => findings.push(missing_object(case, reference)),
            Read::Found(object) => {
                let data =
                    ["data", "binaryData"].iter().filter_map(|field| object[field].as_object());
                let present = Vec::from_iter(data.flat_map(|data| data.keys()).map(String::as_str));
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
    let Reference { kind, name: wanted, ref user, .. } = *reference;
    let (within, target) = (case.namespace(), ObjectRef::new(kind, case.namespace(), wanted));
    let similar = case.cluster.nearest(kind, within, wanted);
    let rename = similar.and_then(|similar| {
        let template = references(case.workload.pod_spec()).into_iter();
        let uses = template.filter(|other| other.kind == kind && other.name == wanted);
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
        .remedy(super::helm::early_hook(&case.workload, &target))
        .remedy(create)
}

/// Names the other namespaces that have an object of this name.
fn elsewhere(cluster: &Cluster, kind: Kind, wanted: &str) -> Option<String> {
    if cluster.is_loading() {
        return None;
    }
    let others =
        cluster.quietly(|| cluster.list_where(kind, "", &format!("metadata.name={wanted}")))?;
    let namespaces =
        joined(others.iter().filter(|o| name(o) == wanted).map(crate::object::namespace));
    (!namespaces.is_empty()).then(|| {
        format!("it exists in namespace {namespaces}, but a pod can use only objects of its own namespace")
    })
}

fn missing_key(case: &Case, reference: &Reference, key: &str, present: Option<&[&str]>) -> Finding {
    let target = ObjectRef::new(reference.kind, case.namespace(), reference.name);
    let similar = nearest(key, present.unwrap_or_default().iter().copied());
    let rename = similar.and_then(|similar| {
        let template = references(case.workload.pod_spec()).into_iter();
        let uses =
            template.filter(|other| other.kind == reference.kind && other.name == reference.name);
        let pointers =
            uses.flat_map(|u| u.keys).filter(|(other, _)| *other == key).map(|(_, at)| at);
        replace(&case.workload, format!("use the key {similar}"), pointers, similar)
    });
    let field = if reference.kind == kinds::SECRET { "stringData" } else { "data" };
    let add = Remedy::new(format!("add the key to {target}"))
        .patch(&target, &json!({field: {key: "VALUE"}}));
    let cause = format!(
        "{} needs the key {key}, which {target} does not have{}",
        reference.user,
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
    let cause = format!("{field} refers to {target}, which does not exist{}", suggestion(similar));
    Finding::error("ReferenceNotFound", workload, cause)
        .part(target.to_string())
        .all_evidence(
            existing
                .map(|all| format!("existing {}: {}", kind.plural, joined(all.iter().map(name)))),
        )
        .remedy(super::helm::early_hook(workload, &target).filter(|_| similar.is_none()))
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
