//! Plans the actions for a claim: binds a volume, or reports what the claim is waiting for.

use crate::common::{merge_diff, name, uid};
use jiff::Timestamp;
use k8s_openapi::api::{
    core::v1::{Node, PersistentVolume, PersistentVolumeClaim, PersistentVolumeClaimStatus},
    storage::v1::StorageClass,
};
use rkube_api::claims::{
    BIND_COMPLETED, BOUND_BY_CONTROLLER, LOCAL_FREE, LOCAL_PROVISIONER, OLD_PROVISIONER,
    PROVISIONER, SELECTED_NODE, capacity, class_of_claim, class_of_volume, is_enough, is_of_mode,
    reaches, refers_to, requested, smallest, volume_name,
};
use rkube_api::extensions::standby;
use rkube_api::object::typed::{annotation, is_node_unreachable};
use rkube_runtime::{EventType, Plan, Reconcile};
use serde_json::{Value, json};
use std::sync::Arc;

/// A claim and everything that its plan depends on.
#[derive(Clone, Debug)]
pub struct View {
    pub claim: Arc<PersistentVolumeClaim>,
    /// The volume in the claim's `volumeName`.
    pub named: Option<Arc<PersistentVolume>>,
    /// If the claim names no volume: the unclaimed volumes, and those reserved for a claim of its name.
    pub volumes: Vec<Arc<PersistentVolume>>,
    pub class: Option<Arc<StorageClass>>,
    /// The name of the default StorageClass.
    pub default_class: Option<String>,
    /// The unscheduled pods that use the claim.
    pub waiting_pods: Vec<String>,
    /// The node of a pod that uses the unbound claim: with `nodeName`, a pod bypasses the scheduler.
    pub consumer_node: Option<Arc<Node>>,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Set the volume's `claimRef` to this claim, with a resource version precondition. The flag is true if the
    /// controller chose the volume.
    Take(Arc<PersistentVolume>, bool),
    /// Merge this into the claim, with a resource version precondition.
    Patch(Value),
    /// Apply this merge patch to the claim's status.
    Status(Value),
    /// Verify with a live read that the claim has lost its volume, then merge this into its status.
    Lose(Value),
    RecordEvent(EventType, &'static str, String),
}

#[derive(Debug)]
pub struct Reconciler;

impl Reconcile for Reconciler {
    type View = View;
    type Action = Action;

    fn reconcile(&self, view: &View, _now: Timestamp) -> Plan<Action> {
        let claim = &view.claim;
        let is_bound = !annotation(&claim.metadata, BIND_COMPLETED).is_empty();
        let actions = match (volume_name(claim), is_bound) {
            (name, true) => bound(view, name),
            ("", false) if claim.metadata.deletion_timestamp.is_some() => Vec::new(),
            ("", false) => unbound(view),
            (_, false) => chosen(view),
        };
        Plan::of(actions)
    }
}

/// A claim that has been bound keeps its volume or becomes `Lost`.
fn bound(view: &View, volume_name: &str) -> Vec<Action> {
    let lost = |reason, message| match status(&view.claim, "Lost", None) {
        Some(lost) => vec![Action::Lose(lost), event(EventType::Warning, reason, message)],
        None => Vec::new(),
    };
    let reference = view.named.as_ref().and_then(|v| v.spec.as_ref()?.claim_ref.as_ref());
    match (&view.named, reference) {
        (None, _) if volume_name.is_empty() => lost(
            "ClaimLost",
            "Bound claim has lost reference to PersistentVolume. Data on the volume is lost!",
        ),
        (None, _) => lost(
            "ClaimLost",
            "Bound claim has lost its PersistentVolume. Data on the volume is lost!",
        ),
        (Some(_), Some(reference)) if !refers_to(reference, &view.claim) => lost(
            "ClaimMisbound",
            "Two claims are bound to the same volume, this one is bound incorrectly",
        ),
        (Some(volume), _) => bind(&view.claim, volume),
    }
}

/// Reconciles a claim that the user has pre-bound to a volume.
fn chosen(view: &View) -> Vec<Action> {
    let pending = || status(&view.claim, "Pending", None).map(Action::Status).into_iter().collect();
    let Some(volume) = &view.named else { return pending() };
    match volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref()) {
        Some(reference) if refers_to(reference, &view.claim) => bind(&view.claim, volume),
        Some(_) => pending(),
        None => match mismatch(volume, &view.claim) {
            None => bind(&view.claim, volume),
            Some(why) => {
                let volume = name(&volume.metadata);
                let message = format!("Cannot bind to requested volume {volume:?}: {why}");
                let mut actions = vec![event(EventType::Warning, "VolumeMismatch", message)];
                actions.extend(status(&view.claim, "Pending", None).map(Action::Status));
                actions
            }
        },
    }
}

/// Why a pre-bound volume cannot be bound to the claim.
fn mismatch(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> Option<&'static str> {
    if volume.metadata.deletion_timestamp.is_some() {
        Some("the volume is being deleted")
    } else if capacity(volume) < requested(claim) {
        Some("requested PV is too small")
    } else if class_of_volume(volume) != class_of_claim(claim).unwrap_or("") {
        Some("storageClassName does not match")
    } else if !is_of_mode(volume, claim) {
        Some("incompatible volumeMode")
    } else {
        (!is_enough(volume, claim)).then_some("incompatible accessMode")
    }
}

/// Reconciles a claim without a `volumeName`.
fn unbound(view: &View) -> Vec<Action> {
    let claim = &view.claim;
    if let Some(volume) = reserved_for(view) {
        return bind(claim, volume);
    }
    let binding = view.class.as_ref().and_then(|class| class.volume_binding_mode.as_deref());
    let waits = binding == Some("WaitForFirstConsumer");
    let has_node = !annotation(&claim.metadata, SELECTED_NODE).is_empty();
    let node = if waits && !has_node { view.consumer_node.as_deref() } else { None };
    // A class name without a StorageClass binds static volumes immediately, even if it is an alias.
    let is_alias = view
        .class
        .as_ref()
        .is_some_and(|class| class.metadata.name.as_deref() != class_of_claim(claim));
    let volumes = view.volumes.iter().map(Arc::as_ref);
    let best = match node {
        Some(node) => {
            let labels = node.metadata.labels.clone().unwrap_or_default();
            smallest(volumes.filter(|volume| reaches(volume, name(&node.metadata), &labels)), claim)
        }
        None if waits && !is_alias => None,
        None => smallest(volumes, claim),
    };
    if let Some(best) = best
        && let Some(volume) = view.volumes.iter().find(|v| std::ptr::eq(v.as_ref(), best))
    {
        return bind(claim, volume);
    }
    if class_of_claim(claim).is_none()
        && let Some(class) = &view.default_class
    {
        return vec![Action::Patch(json!({"spec": {"storageClassName": class}}))];
    }
    let mut actions = match class_of_claim(claim).unwrap_or("") {
        _ if waits && !has_node => {
            vec![node.map_or_else(|| waits_for(&view.waiting_pods), |node| select_node(view, node))]
        }
        "" => {
            let message =
                "no persistent volumes available for this claim and no storage class is set";
            vec![event(EventType::Normal, "FailedBinding", message)]
        }
        class => request_provisioning(view, class),
    };
    actions.extend(status(claim, "Pending", None).map(Action::Status));
    actions
}

/// Requests a volume on the node of a pod that bypassed the scheduler.
fn select_node(view: &View, node: &Node) -> Action {
    let provisioner = view.class.as_ref().map_or("", |class| &class.provisioner);
    let free: u64 = annotation(&node.metadata, LOCAL_FREE).parse().unwrap_or(0);
    let is_unreachable = is_node_unreachable(node);
    let node = name(&node.metadata);
    let is_replicated = view.class.as_deref().and_then(standby::Policy::of).is_some();
    let needed = |bytes| if is_replicated { standby::image_size(bytes) } else { bytes };
    // In the last two cases, the provisioner would remove the annotation again, in an endless loop.
    let problem = if provisioner.starts_with("kubernetes.io/") {
        "no available volume matches the claim".to_owned()
    } else if provisioner == LOCAL_PROVISIONER
        && requested(&view.claim).is_some_and(|size| needed(size.value().unsigned_abs()) > free)
    {
        format!("only {} MiB are free for volumes", free >> 20)
    } else if provisioner == LOCAL_PROVISIONER && is_unreachable {
        "it is unreachable".to_owned()
    } else {
        return Action::Patch(json!({"metadata": {"annotations": {SELECTED_NODE: node}}}));
    };
    let message = format!("cannot bind a volume on node {node}, the pod's nodeName: {problem}");
    event(EventType::Warning, "FailedBinding", message)
}

/// The volume that a user, the scheduler or a provisioner has reserved for this claim.
fn reserved_for(view: &View) -> Option<&Arc<PersistentVolume>> {
    let is_kept = |volume: &&Arc<PersistentVolume>| {
        let reference = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref());
        reference.is_some_and(|reference| refers_to(reference, &view.claim))
            && volume.metadata.deletion_timestamp.is_none()
            && is_enough(volume, &view.claim)
    };
    // A volume whose `claimRef` has the claim's uid is already bound to it.
    let has_uid = |volume: &PersistentVolume| {
        let reference = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref());
        reference.is_some_and(|reference| reference.uid.as_ref().is_some_and(|uid| !uid.is_empty()))
    };
    let kept = view.volumes.iter().filter(is_kept);
    kept.min_by_key(|volume| (!has_uid(volume), volume.metadata.name.clone()))
}

fn waits_for(pods: &[String]) -> Action {
    let (reason, message) = match pods {
        [] => (
            "WaitForFirstConsumer",
            "waiting for first consumer to be created before binding".to_owned(),
        ),
        [pod] => ("WaitForPodScheduled", format!("waiting for pod {pod} to be scheduled")),
        pods => {
            ("WaitForPodScheduled", format!("waiting for pods {} to be scheduled", pods.join(",")))
        }
    };
    event(EventType::Normal, reason, message)
}

/// Annotates the claim with the provisioner that is to create its volume.
fn request_provisioning(view: &View, class: &str) -> Vec<Action> {
    let failed = |message: String| vec![event(EventType::Warning, "ProvisioningFailed", message)];
    let Some(class) = &view.class else {
        return failed(format!("storageclass.storage.k8s.io {class:?} not found"));
    };
    let provisioner = class.provisioner.as_str();
    if provisioner.starts_with("kubernetes.io/") {
        return failed(format!("no volume plugin matched name: {provisioner}"));
    }
    let mut actions = Vec::new();
    if annotation(&view.claim.metadata, PROVISIONER) != provisioner {
        // Old provisioners read the beta annotation.
        let annotations = json!({PROVISIONER: provisioner, OLD_PROVISIONER: provisioner});
        actions.push(Action::Patch(json!({"metadata": {"annotations": annotations}})));
    }
    if provisioner != LOCAL_PROVISIONER {
        actions.push(event(EventType::Normal, "ExternalProvisioning", format!(
            "Waiting for a volume to be created either by the external provisioner '{provisioner}' or manually by the system administrator. If volume creation is delayed, please verify that the provisioner is running and correctly registered."
        )));
    }
    actions
}

/// The remaining steps to bind a claim and a volume. The volume is written first, so that only one of two competing
/// claims succeeds.
fn bind(claim: &PersistentVolumeClaim, volume: &Arc<PersistentVolume>) -> Vec<Action> {
    let mut actions = Vec::new();
    let reference = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref());
    let is_ours = |reference: &k8s_openapi::api::core::v1::ObjectReference| {
        reference.uid.as_deref() == Some(uid(&claim.metadata))
    };
    if !reference.is_some_and(is_ours) {
        actions.push(Action::Take(volume.clone(), reference.is_none()));
    }
    let wanted = name(&volume.metadata);
    let named = volume_name(claim);
    if named != wanted || annotation(&claim.metadata, BIND_COMPLETED).is_empty() {
        let mut patch = json!({"metadata": {"annotations": {BIND_COMPLETED: "yes"}}});
        if named != wanted {
            patch["metadata"]["annotations"][BOUND_BY_CONTROLLER] = "yes".into();
            patch["spec"] = json!({"volumeName": wanted});
        }
        actions.push(Action::Patch(patch));
    }
    actions.extend(status(claim, "Bound", Some(volume)).map(Action::Status));
    actions
}

/// Syncs the phase, access modes and capacity from the volume. Once the claim is bound, only the resizer changes its
/// capacity.
fn status(
    claim: &PersistentVolumeClaim,
    phase: &str,
    volume: Option<&PersistentVolume>,
) -> Option<Value> {
    let old = claim.status.clone().unwrap_or_default();
    let spec = volume.and_then(|volume| volume.spec.clone()).unwrap_or_default();
    let mut new = PersistentVolumeClaimStatus {
        phase: Some(phase.to_owned()),
        access_modes: spec.access_modes,
        ..old.clone()
    };
    if volume.is_none() {
        new.capacity = None;
    } else if old.phase.as_deref() != Some(phase) {
        new.capacity = spec.capacity;
        new.current_volume_attributes_class_name = spec.volume_attributes_class_name;
    }
    (new != old).then(|| merge_diff(&json!(old), &json!(new)))
}

fn event(kind: EventType, reason: &'static str, message: impl Into<String>) -> Action {
    Action::RecordEvent(kind, reason, message.into())
}
