//! Determines the next step for a promised volume, and the write that records the choice in the API server.
//!
//! An existing volume gets the claim as its `claimRef`. A claim that needs provisioning gets the node as its
//! `selected-node`. The binder and the provisioner do the rest. Progress is derived from the objects alone, so it does
//! not matter which client wrote them or whether a response was lost. Each write is conditional on the observed
//! `resourceVersion`, so a delayed request cannot overwrite a later change.

use super::needs::is_bound;
use super::{Choice, Volumes};
use crate::node::NodeState;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use rkube_api::claims::{BOUND_BY_CONTROLLER, SELECTED_NODE, refers_to, volume_name};
use rkube_api::object::typed::annotation;
use rkube_runtime::ObjectKey;
use serde_json::{Value, json};

/// The next step for a promised volume.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Step {
    /// The claim is bound.
    Done,
    /// Wait for the binder or a provisioner.
    Wait,
    /// The choice has to be written to the API server.
    Write(BindingPatch),
    /// The choice can no longer be fulfilled, with the reason.
    Broken(String),
}

/// A patch for a volume or a claim.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct BindingPatch {
    /// The object's key. An empty namespace means a volume.
    pub key: ObjectKey,
    /// A merge patch, conditional on the observed `resourceVersion`.
    pub patch: Value,
}

/// The next step for one volume choice of a pod assumed on `node`. `written` means that the API server had recorded the
/// choice earlier, so if it is missing now, it was reverted.
pub(crate) fn next(
    choice: &Choice,
    written: bool,
    node: &NodeState,
    volumes: &Volumes,
    is_node: impl Fn(&str) -> bool,
) -> Step {
    let name = &choice.claim.name;
    let claim = volumes.claim(&choice.claim);
    let same = |claim: &&_| uid_of(claim) == &*choice.uid;
    let Some(claim) = claim.map(|claim| &**claim).filter(same) else {
        return Step::Broken(format!("persistentvolumeclaim {name:?} not found"));
    };
    if claim.metadata.deletion_timestamp.is_some() {
        return Step::Broken(format!("persistentvolumeclaim {name:?} is being deleted"));
    }
    if !volume_name(claim).is_empty() {
        return match volumes.volume(volume_name(claim)) {
            Some(volume) if !volume.reaches(node) => Step::Broken(format!(
                "PVC {name:?} got volume {}, which can't be used on node {}",
                volume.name, node.name
            )),
            Some(_) if is_bound(claim) => Step::Done,
            _ => Step::Wait,
        };
    }
    match &choice.volume {
        Some(volume) => prebind(claim, volume, written, volumes),
        None => provision(claim, written, node, is_node),
    }
}

/// The next step for an existing volume, whose `claimRef` must refer to the claim.
fn prebind(claim: &PersistentVolumeClaim, name: &str, written: bool, volumes: &Volumes) -> Step {
    let wanted = claim.metadata.name.as_deref().unwrap_or("");
    let Some(volume) = volumes.volume(name) else {
        return Step::Broken(format!("volume {name} for PVC {wanted:?} no longer exists"));
    };
    let referred = volume.claim();
    match referred {
        Some(other) if !refers_to(other, claim) => {
            let text = |text: &Option<String>| text.clone().unwrap_or_default();
            let other = ObjectKey::new(text(&other.namespace), text(&other.name));
            return Step::Broken(format!("volume {name} was bound to another PVC, {other}"));
        }
        Some(reference) if reference.uid == claim.metadata.uid => return Step::Wait,
        None if written => {
            return Step::Broken(format!("volume {name} is no longer reserved for PVC {wanted:?}"));
        }
        _ => {}
    }
    let metadata = &volume.object.metadata;
    let reference = json!({
        "apiVersion": "v1",
        "kind": "PersistentVolumeClaim",
        "namespace": claim.metadata.namespace,
        "name": claim.metadata.name,
        "uid": claim.metadata.uid,
        "resourceVersion": claim.metadata.resource_version,
    });
    let mut patch = json!({
        "metadata": {"uid": metadata.uid, "resourceVersion": metadata.resource_version},
        "spec": {"claimRef": reference},
    });
    if referred.is_none() {
        patch["metadata"]["annotations"] = json!({BOUND_BY_CONTROLLER: "yes"});
    }
    Step::Write(BindingPatch { key: ObjectKey::cluster(name), patch })
}

/// The next step for dynamic provisioning: the claim's `selected-node` must name the node.
fn provision(
    claim: &PersistentVolumeClaim,
    written: bool,
    node: &NodeState,
    is_node: impl Fn(&str) -> bool,
) -> Step {
    let metadata = &claim.metadata;
    let wanted = claim.metadata.name.as_deref().unwrap_or("");
    match annotation(metadata, SELECTED_NODE) {
        selected if selected == &*node.name => return Step::Wait,
        "" if written => {
            return Step::Broken(format!(
                "provisioning failed for PVC {wanted:?} on node {}; see the PVC's events",
                node.name
            ));
        }
        other if is_node(other) => {
            return Step::Broken(format!(
                "the volume of PVC {wanted:?} is being provisioned on {other}"
            ));
        }
        _ => {}
    }
    let patch = json!({"metadata": {
        "uid": metadata.uid,
        "resourceVersion": metadata.resource_version,
        "annotations": {SELECTED_NODE: &*node.name},
    }});
    Step::Write(BindingPatch { key: ObjectKey::of(metadata), patch })
}

fn uid_of(claim: &PersistentVolumeClaim) -> &str {
    claim.metadata.uid.as_deref().unwrap_or("")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::snapshot::{Snapshot, tests as fixture};
    use crate::volumes::tests::{bound, claim, class, set_claim, set_volume, volume, volume_on};

    fn cluster() -> Snapshot {
        let mut s = Snapshot::default();
        for name in ["n", "m"] {
            fixture::set(&mut s, fixture::node(name, "4"));
        }
        class(&mut s, "local", json!({"provisioner": "local.rkube.io"}));
        set_claim(&mut s, claim("data", "1Gi", "local"));
        s
    }

    /// The next step for the claim `data` on node `n`, as text.
    fn next_step(s: &Snapshot, volume: Option<&str>, written: bool) -> String {
        let choice = Choice {
            claim: ObjectKey::new("default", "data").into(),
            uid: "data-uid".into(),
            volume: volume.map(Into::into),
        };
        let is_node = |name: &str| s.node(name).is_some();
        match next(&choice, written, s.node("n").unwrap(), s.volumes(), is_node) {
            Step::Done => "done".into(),
            Step::Wait => "wait".into(),
            Step::Write(note) => format!("write {}", note.key),
            Step::Broken(why) => why,
        }
    }

    #[test]
    fn selected_node_is_set_until_provisioning_fails() {
        let mut s = cluster();
        assert_eq!(next_step(&s, None, false), "write default/data");
        assert!(next_step(&s, None, true).starts_with("provisioning failed for PVC \"data\""));
        for (node, expected) in [
            ("n", "wait"),
            ("m", "the volume of PVC \"data\" is being provisioned on m"),
            ("gone", "write default/data"),
        ] {
            let mut selected = claim("data", "1Gi", "local");
            selected["metadata"]["annotations"] = json!({SELECTED_NODE: node});
            set_claim(&mut s, selected);
            assert_eq!(next_step(&s, None, false), expected);
        }
    }

    #[test]
    fn a_volume_refers_to_the_claim_by_its_uid() {
        let mut s = cluster();
        let take = |s: &Snapshot, written: bool| next_step(s, Some("v"), written);
        assert_eq!(take(&s, false), "volume v for PVC \"data\" no longer exists");
        set_volume(&mut s, volume("v", "1Gi", "local"));
        assert_eq!(take(&s, false), "write v");
        assert_eq!(take(&s, true), "volume v is no longer reserved for PVC \"data\"");
        for (reference, expected) in [
            (json!({"namespace": "default", "name": "data"}), "write v"),
            (json!({"namespace": "default", "name": "data", "uid": "data-uid"}), "wait"),
            (
                json!({"namespace": "default", "name": "data", "uid": "earlier"}),
                "volume v was bound to another PVC, default/data",
            ),
        ] {
            let mut taken = volume("v", "1Gi", "local");
            taken["spec"]["claimRef"] = reference;
            set_volume(&mut s, taken);
            assert_eq!(take(&s, false), expected);
        }
    }

    #[test]
    fn bound_claim_is_done_if_volume_affinity_matches_the_node() {
        let mut s = cluster();
        set_claim(&mut s, bound("data", "1Gi", "local", "v"));
        assert_eq!(next_step(&s, None, true), "wait", "the volume has not been seen yet");
        set_volume(&mut s, volume_on("n", "v", "1Gi", "local"));
        assert_eq!(next_step(&s, None, true), "done");
        set_volume(&mut s, volume_on("m", "v", "1Gi", "local"));
        let why = "PVC \"data\" got volume v, which can't be used on node n";
        assert_eq!(next_step(&s, None, true), why);
        let mut another = claim("data", "1Gi", "local");
        another["metadata"]["uid"] = "another".into();
        set_claim(&mut s, another);
        assert_eq!(next_step(&s, None, true), "persistentvolumeclaim \"data\" not found");
    }
}
