//! Matches PersistentVolumes to claims, and defines the annotations that the scheduler, the binder and provisioners use
//! to coordinate. The annotations are upstream's, so external provisioners work unchanged.

use crate::affinity::NodeTerm;
use crate::object::typed::annotation;
use crate::quantity::Quantity;
use crate::selector::LabelSelector;
use k8s_openapi::api::core::v1::{
    ObjectReference, PersistentVolume, PersistentVolumeClaim, Volume,
};
use k8s_openapi::api::storage::v1::StorageClass;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use std::collections::BTreeMap;

/// On a claim: binding is complete.
pub const BIND_COMPLETED: &str = "pv.kubernetes.io/bind-completed";
/// On a claim or volume: the binder, not a user, chose the binding.
pub const BOUND_BY_CONTROLLER: &str = "pv.kubernetes.io/bound-by-controller";
/// On a volume: the provisioner that created it and must delete it.
pub const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";
/// On a claim: the provisioner that must create its volume.
pub const PROVISIONER: &str = "volume.kubernetes.io/storage-provisioner";
/// The deprecated name of [`PROVISIONER`].
pub const OLD_PROVISIONER: &str = "volume.beta.kubernetes.io/storage-provisioner";
/// On a claim: the node that the scheduler selected for provisioning.
pub const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";
/// On a claim or volume: the deprecated predecessor of `storageClassName`.
pub const OLD_CLASS: &str = "volume.beta.kubernetes.io/storage-class";

/// On a StorageClass, `"true"` marks the default class. The second key is the deprecated one.
pub const DEFAULT_CLASS: [&str; 2] = [
    "storageclass.kubernetes.io/is-default-class",
    "storageclass.beta.kubernetes.io/is-default-class",
];

/// The fields of a volume's spec that are not volume sources.
pub const NO_SOURCES: [&str; 9] = [
    "accessModes",
    "capacity",
    "claimRef",
    "mountOptions",
    "nodeAffinity",
    "persistentVolumeReclaimPolicy",
    "storageClassName",
    "volumeAttributesClassName",
    "volumeMode",
];

/// The provisioner of a class without dynamic provisioning.
pub const NO_PROVISIONER: &str = "kubernetes.io/no-provisioner";
/// The built-in provisioner, which uses directories on the nodes.
pub const LOCAL_PROVISIONER: &str = "local.rkube.io";
/// On a claim, the nodes from which a directory was requested, latest first; on a volume, the node that has it.
pub const LOCAL_NODE: &str = "local.rkube.io/node";
/// On a node: the bytes that the built-in provisioner can still allocate to claims.
pub const LOCAL_FREE: &str = "local.rkube.io/free-bytes";
/// On a local volume: the Lease of the backup or other operation that has exclusive use of it.
pub const OPERATION: &str = "rkube.dev/operation";
/// On a local volume: its data is about to be replaced or moved, so no pod may start with it, and its location may change.
pub const SWITCHING: &str = "rkube.dev/switching";
/// On a claim: it was created for the restore of a backup, so no pod may start with it until a restore has succeeded.
pub const AWAITS_RESTORE: &str = "rkube.dev/awaits-restore";
/// On a claim: the class to which its built-in volume was converted. See [`is_conversion`].
pub const CONVERTED_TO: &str = "rkube.dev/converted-to";
/// On a claim: `paused`, `live` or `none`.
pub const BACKUP_MODE: &str = "rkube.dev/backup";
/// On a claim: a shell command that runs before each backup, in a container that mounts the claim.
pub const BACKUP_COMMAND: &str = "rkube.dev/backup-command";

/// A parameter of a class of the built-in provisioner: `"true"` gives plain directories without a size limit.
pub const LOCAL_UNLIMITED: &str = "unlimited";

/// The StorageClass of the built-in provisioner.
pub const LOCAL_CLASS: &str = "local";
/// The default classes of k3s, and of kind and minikube.
const LOCAL_ALIASES: [&str; 2] = ["local-path", "standard"];

/// Looks up a StorageClass. `local-path` and `standard` resolve to [`LOCAL_CLASS`] while they do not exist.
pub fn find_class<T>(name: &str, get: impl Fn(&str) -> Option<T>) -> Option<T> {
    get(name).or_else(|| get(LOCAL_ALIASES.contains(&name).then_some(LOCAL_CLASS)?))
}

/// Whether an update gives a claim the class and the size to which its volume has been converted, which are otherwise
/// fixed. Admission permits that only to users who may change volumes.
pub fn is_conversion(new: &serde_json::Value, old: &serde_json::Value) -> bool {
    let class = &new["spec"]["storageClassName"];
    let is_marked = class.is_string() && new["metadata"]["annotations"][CONVERTED_TO] == *class;
    let is_newly_marked = is_marked && old["metadata"]["annotations"][CONVERTED_TO] != *class;
    is_newly_marked && old["spec"]["volumeName"].is_string()
}

/// Whether a class provisions local volumes that neither enforce nor reserve their size.
pub fn is_unlimited(class: &StorageClass) -> bool {
    let parameter =
        class.parameters.as_ref().and_then(|parameters| parameters.get(LOCAL_UNLIMITED));
    class.provisioner == LOCAL_PROVISIONER && parameter.is_some_and(|value| value == "true")
}

/// The name of the claim that backs a pod's volume.
pub fn claim_name(pod: &ObjectMeta, volume: &Volume) -> Option<String> {
    match (&volume.persistent_volume_claim, &volume.ephemeral) {
        (Some(source), _) => Some(source.claim_name.clone()),
        (None, Some(_)) => Some(format!("{}-{}", pod.name.as_deref().unwrap_or(""), volume.name)),
        (None, None) => None,
    }
}

/// Checks that the pod (`namespace/name`) controls the claim of its ephemeral volume. A manually created claim with the
/// same name must not be used.
///
/// # Errors
/// Upstream's message.
pub fn check_owner(claim: &PersistentVolumeClaim, pod: &str, uid: &str) -> Result<(), String> {
    if crate::object::typed::is_controlled_by(&claim.metadata, uid) {
        return Ok(());
    }
    let text = |text: &Option<String>| text.clone().unwrap_or_default();
    let namespace = text(&claim.metadata.namespace);
    let name = text(&claim.metadata.name);
    Err(format!("PVC {namespace}/{name} was not created for pod {pod} (pod is not owner)"))
}

/// See [`AWAITS_RESTORE`].
pub fn awaits_restore(claim: &PersistentVolumeClaim) -> bool {
    !annotation(&claim.metadata, AWAITS_RESTORE).is_empty()
}

/// Checks that a pod would not start on the empty volume of a claim that awaits its restore.
///
/// # Errors
/// A message for the pod's status or events.
pub fn check_is_restored(claim: &PersistentVolumeClaim) -> Result<(), String> {
    if !awaits_restore(claim) {
        return Ok(());
    }
    let name = claim.metadata.name.as_deref().unwrap_or_default();
    Err(format!("claim {name} waits for the restore of its backup"))
}

/// The claim's `spec.volumeName`; empty if unset.
pub fn volume_name(claim: &PersistentVolumeClaim) -> &str {
    claim.spec.as_ref().and_then(|spec| spec.volume_name.as_deref()).unwrap_or("")
}

/// The storage class of a claim. `None` if it is unset, so that the claim may still get the default class.
pub fn class_of_claim(claim: &PersistentVolumeClaim) -> Option<&str> {
    match annotation(&claim.metadata, OLD_CLASS) {
        "" => claim.spec.as_ref()?.storage_class_name.as_deref(),
        class => Some(class),
    }
}

/// The storage class of a volume; empty if unset.
pub fn class_of_volume(volume: &PersistentVolume) -> &str {
    match annotation(&volume.metadata, OLD_CLASS) {
        "" => volume.spec.as_ref().and_then(|s| s.storage_class_name.as_deref()).unwrap_or(""),
        class => class,
    }
}

/// Whether a volume's `claimRef` refers to this claim, and not to another one with the same name.
pub fn refers_to(reference: &ObjectReference, claim: &PersistentVolumeClaim) -> bool {
    let is_same = |one: &Option<String>, other: &Option<String>| {
        one.as_deref().unwrap_or("") == other.as_deref().unwrap_or("")
    };
    is_same(&reference.name, &claim.metadata.name)
        && is_same(&reference.namespace, &claim.metadata.namespace)
        && (reference.uid.as_deref().unwrap_or("").is_empty()
            || is_same(&reference.uid, &claim.metadata.uid))
}

/// Whether the built-in provisioner created a volume.
pub fn is_built_in(volume: &PersistentVolume) -> bool {
    annotation(&volume.metadata, PROVISIONED_BY) == LOCAL_PROVISIONER
}

/// The `nodeAffinity` of a local volume on a node.
pub fn affinity_to(node: &ObjectMeta) -> serde_json::Value {
    const HOSTNAME_LABEL: &str = "kubernetes.io/hostname";
    let host = node.labels.as_ref().and_then(|labels| labels.get(HOSTNAME_LABEL));
    serde_json::json!({"required": {"nodeSelectorTerms": [{"matchExpressions": [
        {"key": HOSTNAME_LABEL, "operator": "In", "values": [host.or(node.name.as_ref())]}]}]}})
}

/// Whether a volume can be used on a node.
pub fn reaches(volume: &PersistentVolume, node: &str, labels: &BTreeMap<String, String>) -> bool {
    let affinity = volume.spec.as_ref().and_then(|spec| spec.node_affinity.as_ref());
    let Some(required) = affinity.and_then(|affinity| affinity.required.as_ref()) else {
        return true;
    };
    let terms = required.node_selector_terms.iter().filter_map(NodeTerm::of);
    terms.into_iter().any(|term| term.matches(node, labels))
}

/// The storage that a claim requests.
pub fn requested(claim: &PersistentVolumeClaim) -> Option<Quantity> {
    let resources = claim.spec.as_ref()?.resources.as_ref()?;
    Quantity::parse(&resources.requests.as_ref()?.get("storage")?.0).ok()
}

/// The storage capacity of a volume.
pub fn capacity(volume: &PersistentVolume) -> Option<Quantity> {
    Quantity::parse(&volume.spec.as_ref()?.capacity.as_ref()?.get("storage")?.0).ok()
}

/// Whether a claim requests a block device.
pub fn is_block(claim: &PersistentVolumeClaim) -> bool {
    claim.spec.as_ref().is_some_and(|spec| spec.volume_mode.as_deref() == Some("Block"))
}

/// Whether a claim was created for a generic ephemeral volume.
pub fn is_ephemeral(claim: &PersistentVolumeClaim) -> bool {
    let name = claim.metadata.name.as_deref().unwrap_or_default();
    crate::object::typed::controller_of(&claim.metadata)
        .is_some_and(|owner| owner.kind == "Pod" && name.starts_with(&format!("{}-", owner.name)))
}

/// Whether a volume has the `volumeMode` that the claim requests.
pub fn is_of_mode(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    let mode = volume.spec.as_ref().and_then(|spec| spec.volume_mode.as_deref());
    (mode == Some("Block")) == is_block(claim)
}

/// Whether a volume has the capacity, volume mode and access modes that a claim requests. A pre-bound volume must
/// satisfy these too.
pub fn is_enough(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    let (Some(has), Some(wants)) = (&volume.spec, &claim.spec) else { return false };
    let offered = has.access_modes.as_deref().unwrap_or_default();
    capacity(volume) >= requested(claim)
        && is_of_mode(volume, claim)
        && wants.access_modes.iter().flatten().all(|mode| offered.contains(mode))
}

/// Whether an unbound volume can be bound to a claim without `volumeName`.
pub fn suits(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    let (Some(has), Some(wants)) = (&volume.spec, &claim.spec) else { return false };
    let phase = volume.status.as_ref().and_then(|status| status.phase.as_deref());
    let selector = wants.selector.as_ref().map(LabelSelector::from_typed);
    let labels = volume.metadata.labels.clone().unwrap_or_default();
    volume.metadata.deletion_timestamp.is_none()
        && phase == Some("Available")
        && has.claim_ref.is_none()
        && class_of_volume(volume) == class_of_claim(claim).unwrap_or("")
        && has.volume_attributes_class_name.as_deref().unwrap_or("")
            == wants.volume_attributes_class_name.as_deref().unwrap_or("")
        && is_enough(volume, claim)
        && selector.is_none_or(|s| s.is_ok_and(|s| s.matches(&labels)))
}

/// The sort key of candidate volumes: smallest first, then fewest access modes, then by name, so that all components
/// choose the same one.
pub fn preference_key(volume: &PersistentVolume) -> impl Ord + use<> {
    let modes =
        volume.spec.as_ref().and_then(|spec| spec.access_modes.as_ref()).map_or(0, Vec::len);
    (capacity(volume), modes, volume.metadata.name.clone())
}

/// The first matching volume by [`preference_key`].
pub fn smallest<'a>(
    volumes: impl IntoIterator<Item = &'a PersistentVolume>,
    claim: &PersistentVolumeClaim,
) -> Option<&'a PersistentVolume> {
    let suiting = volumes.into_iter().filter(|volume| suits(volume, claim));
    suiting.min_by_key(|volume| preference_key(volume))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn claim(spec: Value) -> PersistentVolumeClaim {
        let mut all = json!({"accessModes": ["ReadWriteOnce"], "storageClassName": "",
            "resources": {"requests": {"storage": "5Gi"}}});
        crate::patch::merge(&mut all, &spec);
        let object = json!({"metadata": {"name": "c", "namespace": "n", "uid": "u"}, "spec": all});
        serde_json::from_value(object).unwrap()
    }

    fn volume(name: &str, size: &str, more: Value) -> PersistentVolume {
        let mut object = json!({"metadata": {"name": name, "labels": {"disk": "ssd"}},
            "spec": {"accessModes": ["ReadWriteOnce"], "capacity": {"storage": size}},
            "status": {"phase": "Available"}});
        crate::patch::merge(&mut object, &more);
        serde_json::from_value(object).unwrap()
    }

    #[test]
    fn a_claim_gets_the_smallest_matching_volume() {
        let volumes = [
            volume("small", "4Gi", json!({})),
            volume("large", "50Gi", json!({})),
            volume("taken", "5Gi", json!({"spec": {"claimRef": {"name": "x", "namespace": "n"}}})),
            volume("released", "5Gi", json!({"status": {"phase": "Released"}})),
            volume("block", "5Gi", json!({"spec": {"volumeMode": "Block"}})),
            volume("classed", "5Gi", json!({"spec": {"storageClassName": "fast"}})),
            volume(
                "going",
                "5Gi",
                json!({"metadata": {"deletionTimestamp": "2020-01-01T00:00:00Z"}}),
            ),
            volume(
                "shared",
                "6Gi",
                json!({"spec": {"accessModes": ["ReadWriteOnce", "ReadWriteMany"]}}),
            ),
            volume("good", "6Gi", json!({})),
        ];
        let found = |spec: Value| {
            let found = smallest(&volumes, &claim(spec));
            found.and_then(|volume| volume.metadata.name.as_deref()).unwrap_or("none")
        };
        assert_eq!(found(json!({})), "good");
        assert_eq!(found(json!({"accessModes": ["ReadWriteMany"]})), "shared");
        assert_eq!(found(json!({"storageClassName": "fast"})), "classed");
        assert_eq!(found(json!({"volumeMode": "Block"})), "block");
        assert_eq!(found(json!({"selector": {"matchLabels": {"disk": "hdd"}}})), "none");
        assert_eq!(found(json!({"resources": {"requests": {"storage": "7Gi"}}})), "large");
        assert_eq!(found(json!({"resources": {"requests": {"storage": "1Ti"}}})), "none");
    }

    #[test]
    fn claim_ref_with_uid_matches_only_that_claim() {
        let meant = |reference: Value| {
            refers_to(&serde_json::from_value(reference).unwrap(), &claim(json!({})))
        };
        assert!(meant(json!({"name": "c", "namespace": "n"})));
        assert!(meant(json!({"name": "c", "namespace": "n", "uid": "u"})));
        assert!(!meant(json!({"name": "c", "namespace": "n", "uid": "other"})));
        assert!(!meant(json!({"name": "c", "namespace": "m"})));
    }

    #[test]
    fn a_volume_is_usable_on_nodes_that_match_its_affinity() {
        let labels = BTreeMap::from([("zone".to_owned(), "a".to_owned())]);
        let only = |zone: &str| {
            json!({"spec": {"nodeAffinity": {"required": {"nodeSelectorTerms": [
                {"matchExpressions": [{"key": "zone", "operator": "In", "values": [zone]}]}]}}}})
        };
        assert!(reaches(&volume("v", "1Gi", json!({})), "n1", &labels));
        assert!(reaches(&volume("v", "1Gi", only("a")), "n1", &labels));
        assert!(!reaches(&volume("v", "1Gi", only("b")), "n1", &labels));
    }

    #[test]
    fn manually_created_claim_is_not_owned_by_the_pod() {
        let mut claim = claim(json!({}));
        let not_owned = "PVC n/c was not created for pod n/p (pod is not owner)".to_owned();
        assert_eq!(check_owner(&claim, "n/p", "u"), Err(not_owned.clone()));
        let owner = json!([{"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": "u", "controller": true}]);
        claim.metadata.owner_references = serde_json::from_value(owner).unwrap();
        assert_eq!(check_owner(&claim, "n/p", "u"), Ok(()));
        assert_eq!(check_owner(&claim, "n/p", "other"), Err(not_owned));
    }

    #[test]
    fn class_aliases_resolve_to_local_only_while_they_do_not_exist() {
        let find = |name| find_class(name, |n| ["local", "standard"].into_iter().find(|c| *c == n));
        assert_eq!(find("local-path"), Some("local"));
        assert_eq!(find("standard"), Some("standard"));
        assert_eq!(find("fast"), None);
    }
}
