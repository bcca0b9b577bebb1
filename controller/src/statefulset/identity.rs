//! The identity of a StatefulSet's pod: its ordinal, and the names and labels derived from it.

use crate::{
    common::{controlled_by, name},
    history::POD_LABEL,
};
use k8s_openapi::{
    api::{
        apps::v1::StatefulSet,
        core::v1::{PersistentVolumeClaimVolumeSource, PodTemplateSpec, Volume},
    },
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use rkube_runtime::Pod;
use std::{collections::BTreeMap, ops::Range};

const NAME_LABEL: &str = "statefulset.kubernetes.io/pod-name";
const INDEX_LABEL: &str = "apps.kubernetes.io/pod-index";

/// The desired ordinals of a StatefulSet.
pub(super) fn wanted(set: &StatefulSet) -> Range<i32> {
    let start = set.spec.ordinals.as_ref().and_then(|o| o.start).unwrap_or(0);
    start..start.saturating_add(set.spec.replicas.unwrap_or(1).max(0))
}

/// The name of the pod with this ordinal.
pub(super) fn pod_name(set: &StatefulSet, ordinal: i32) -> String {
    format!("{}-{ordinal}", name(&set.metadata))
}

/// Splits a pod's or claim's name into its prefix and ordinal.
pub(super) fn split(name: &str) -> Option<(&str, i32)> {
    let (set, digits) = name.rsplit_once('-')?;
    let ordinal: i32 = digits.parse().ok()?;
    // A StatefulSet never generates `web-01` or `web-+1`.
    (ordinal.to_string() == digits).then_some((set, ordinal))
}

/// The pod's ordinal; `None` if its name does not belong to the StatefulSet.
pub(super) fn ordinal_of(set: &StatefulSet, pod: &Pod) -> Option<i32> {
    let (parent, ordinal) = split(name(&pod.metadata))?;
    (parent == name(&set.metadata)).then_some(ordinal)
}

/// The name of the revision that the pod was created from.
pub(super) fn revision_of(pod: &Pod) -> &str {
    pod.metadata.labels.as_ref().and_then(|l| l.get(POD_LABEL)).map_or("", String::as_str)
}

/// A pod's identity labels, without the revision label.
pub(super) fn labels(set: &StatefulSet, ordinal: i32) -> [(String, String); 2] {
    [(NAME_LABEL.into(), pod_name(set, ordinal)), (INDEX_LABEL.into(), ordinal.to_string())]
}

/// The identity labels to restore if the pod name label is wrong. If it is right, a user's change to the index label is
/// kept.
pub(super) fn missing_labels(
    set: &StatefulSet,
    ordinal: i32,
    pod: &Pod,
) -> Option<BTreeMap<String, String>> {
    let named = pod.metadata.labels.as_ref().and_then(|l| l.get(NAME_LABEL));
    (named != pod.metadata.name.as_ref()).then(|| labels(set, ordinal).into())
}

/// The pod for an ordinal, built from a revision's template.
pub(super) fn new_pod(
    set: &StatefulSet,
    template: PodTemplateSpec,
    revision: &str,
    ordinal: i32,
) -> Pod {
    let of_template = template.metadata.unwrap_or_default();
    let mut all_labels = of_template.labels.unwrap_or_default();
    all_labels.extend(labels(set, ordinal));
    all_labels.insert(POD_LABEL.into(), revision.into());
    let metadata = ObjectMeta {
        name: Some(pod_name(set, ordinal)),
        generate_name: Some(format!("{}-", name(&set.metadata))),
        namespace: set.metadata.namespace.clone(),
        labels: Some(all_labels),
        annotations: of_template.annotations,
        finalizers: of_template.finalizers,
        owner_references: Some(vec![controlled_by(&set.metadata, "apps/v1", "StatefulSet")]),
        ..ObjectMeta::default()
    };
    let mut spec = template.spec.unwrap_or_default();
    spec.hostname = metadata.name.clone();
    spec.subdomain = set.spec.service_name.clone().filter(|service| !service.is_empty());
    let own = spec.volumes.take().unwrap_or_default();
    let volumes = with_claims(set, ordinal, own);
    spec.volumes = (!volumes.is_empty()).then_some(volumes);
    Pod { metadata, spec: Some(spec.into()), status: None }
}

/// Adds a volume for each claim template, replacing a pod template volume of the same name.
fn with_claims(set: &StatefulSet, ordinal: i32, own: Vec<Volume>) -> Vec<Volume> {
    let templates = set.spec.volume_claim_templates.iter().flatten();
    let mut volumes: Vec<Volume> = templates
        .map(|claim| Volume {
            name: name(&claim.metadata).into(),
            persistent_volume_claim: Some(PersistentVolumeClaimVolumeSource {
                claim_name: claim_name(set, name(&claim.metadata), ordinal),
                read_only: None,
            }),
            ..Volume::default()
        })
        .collect();
    let others = own.into_iter().filter(|own| volumes.iter().all(|claim| claim.name != own.name));
    let others: Vec<Volume> = others.collect();
    volumes.extend(others);
    volumes
}

/// The name of an ordinal's claim for a template.
pub(super) fn claim_name(set: &StatefulSet, template: &str, ordinal: i32) -> String {
    format!("{template}-{}", pod_name(set, ordinal))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::stateful_set;
    use serde_json::{from_value, json};

    #[test]
    fn split_accepts_only_canonical_ordinals() {
        assert_eq!(split("web-0"), Some(("web", 0)));
        assert_eq!(split("data-web-12"), Some(("data-web", 12)));
        for other in ["web", "web-", "web-01", "web-+1", "web-x", "web-99999999999"] {
            assert_eq!(split(other), None, "{other}");
        }
    }

    #[test]
    fn new_pod_has_identity_and_claim_volumes() {
        let mut set = stateful_set(3);
        set.spec.volume_claim_templates =
            from_value(json!([{"metadata": {"name": "data"}}])).unwrap();
        let template = from_value(json!({
            "metadata": {"labels": {"app": "web"}, "annotations": {"a": "b"}},
            "spec": {
                "containers": [{"name": "c", "image": "nginx:1"}],
                "volumes": [{"name": "data", "emptyDir": {}}, {"name": "own", "emptyDir": {}}],
            },
        }))
        .unwrap();
        let expected = json!({
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": {
                "name": "web-2",
                "generateName": "web-",
                "namespace": "default",
                "labels": {
                    "app": "web",
                    "apps.kubernetes.io/pod-index": "2",
                    "controller-revision-hash": "web-abc",
                    "statefulset.kubernetes.io/pod-name": "web-2",
                },
                "annotations": {"a": "b"},
                "ownerReferences": [{
                    "apiVersion": "apps/v1", "kind": "StatefulSet", "name": "web", "uid": "uid-web",
                    "controller": true, "blockOwnerDeletion": true,
                }],
            },
            "spec": {
                "hostname": "web-2",
                "subdomain": "nginx",
                "containers": [{"name": "c", "image": "nginx:1"}],
                "volumes": [
                    {"name": "data", "persistentVolumeClaim": {"claimName": "data-web-2"}},
                    {"name": "own", "emptyDir": {}},
                ],
            },
        });
        assert_eq!(json!(new_pod(&set, template, "web-abc", 2)), expected);
    }
}
