//! Plans the local provisioner's actions for a claim: creates its volume on the node that the scheduler selected, and
//! expands it.
//!
//! Before a directory is requested from a node, the node is recorded on the claim together with a finalizer. So
//! whatever fails in between, a directory without a PersistentVolume is found and removed. The exception is a node that
//! is deleted or fails meanwhile: another one is selected, and an empty directory may stay behind.

use super::dirs::VolumeKind;
use crate::common::{name, seconds, uid};
use jiff::Timestamp;
use k8s_openapi::api::{
    core::v1::{
        Node, PersistentVolume, PersistentVolumeClaim, PersistentVolumeClaimCondition,
        ResourceQuota,
    },
    storage::v1::StorageClass,
};
use rkube_api::claims::{
    BIND_COMPLETED, LOCAL_PROVISIONER, PROVISIONER, SELECTED_NODE, capacity, class_of_claim,
    is_block, is_built_in, is_ephemeral, is_unlimited, requested, volume_name,
};
use rkube_api::extensions::standby::Policy;
use rkube_api::object::typed::{annotation, find_annotation, is_node_unreachable};
use rkube_runtime::{EventType, Plan, Reconcile};
use serde_json::{Value, json};
use std::sync::Arc;

pub(super) use rkube_api::claims::LOCAL_NODE as NODE;
pub(super) use rkube_api::extensions::provisioning::VOLUME_FINALIZER;

/// The finalizer that keeps a claim until its directory has a PersistentVolume.
pub(super) const CLAIM_FINALIZER: &str = "local.rkube.io/folder";

/// A claim with its class, volume and node.
#[derive(Clone, Debug)]
pub struct View {
    pub claim: Arc<PersistentVolumeClaim>,
    pub class: Option<Arc<StorageClass>>,
    /// The volume that it is bound to, or that was provisioned for it.
    pub volume: Option<Arc<PersistentVolume>>,
    /// The node that the scheduler selected for the claim.
    pub node: Option<Arc<Node>>,
    /// The quotas of the claim's namespace.
    pub quotas: Vec<Arc<ResourceQuota>>,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Apply this merge patch to the claim, with a resource version precondition.
    Patch(Value),
    /// Apply this merge patch to the claim's status, with the same precondition.
    Status(Value),
    /// Create the directory on the selected node, then its PersistentVolume.
    Provision(Arc<Node>),
    /// Remove the directory from this node, unless it has a PersistentVolume.
    Remove(String),
    /// Verify that the selected node is gone or unreachable, then let the scheduler select another.
    ChooseAgain(String),
    /// Expand the directory to this size, then update the volume's capacity.
    Expand(Arc<PersistentVolume>, String, i64),
    RecordEvent(EventType, &'static str, String),
}

#[derive(Debug)]
pub struct Reconciler;

impl Reconcile for Reconciler {
    type View = View;
    type Action = Action;

    fn reconcile(&self, view: &View, now: Timestamp) -> Plan<Action> {
        let metadata = &view.claim.metadata;
        let is_held = metadata.finalizers.iter().flatten().any(|held| held == CLAIM_FINALIZER);
        let is_terminating = metadata.deletion_timestamp.is_some();
        let is_bound = !annotation(metadata, BIND_COMPLETED).is_empty();
        let is_wanted = !is_bound && !is_terminating && view.volume.is_none() && is_ours(view);
        Plan::of(if is_wanted {
            provision(view, is_held)
        } else if is_held {
            settle(view)
        } else if is_bound && !is_terminating {
            grow(view, now)
        } else {
            Vec::new()
        })
    }
}

/// Whether the claim is waiting for this provisioner.
fn is_ours(view: &View) -> bool {
    annotation(&view.claim.metadata, PROVISIONER) == LOCAL_PROVISIONER
        && volume_name(&view.claim).is_empty()
        && view.class.as_ref().is_some_and(|class| class.provisioner == LOCAL_PROVISIONER)
}

fn provision(view: &View, is_held: bool) -> Vec<Action> {
    let metadata = &view.claim.metadata;
    if let Some(why) = unsupported(view).or_else(|| exceeded_quota(view)) {
        let class = class_of_claim(&view.claim).unwrap_or("");
        let message = format!("failed to provision volume with StorageClass {class:?}: {why}");
        return vec![Action::RecordEvent(EventType::Warning, "ProvisioningFailed", message)];
    }
    let chosen = annotation(metadata, SELECTED_NODE);
    if chosen.is_empty() && is_held {
        return settle(view);
    }
    if chosen.is_empty() {
        let binding = view.class.as_ref().and_then(|class| class.volume_binding_mode.as_deref());
        let message = "no node is selected for this node-local volume; use a class with volumeBindingMode \
             WaitForFirstConsumer, and a pod that uses the claim";
        let warning =
            Action::RecordEvent(EventType::Warning, "ProvisioningFailed", message.to_owned());
        return if binding == Some("Immediate") { vec![warning] } else { Vec::new() };
    }
    let requested_on = requested_nodes(&view.claim);
    vec![match &view.node {
        None => Action::ChooseAgain(chosen.to_owned()),
        Some(node) if is_node_unreachable(node) => Action::ChooseAgain(chosen.to_owned()),
        Some(node) if is_held && requested_on.first() == Some(&chosen) => {
            Action::Provision(node.clone())
        }
        Some(_) => {
            let others = requested_on.into_iter().filter(|node| *node != chosen);
            Action::Patch(hold(
                &view.claim,
                &[chosen].into_iter().chain(others).collect::<Vec<_>>(),
            ))
        }
    }]
}

/// The nodes that may have a directory for a claim.
pub(super) fn requested_nodes(claim: &PersistentVolumeClaim) -> Vec<&str> {
    annotation(&claim.metadata, NODE).split(',').filter(|node| !node.is_empty()).collect()
}

/// Why this provisioner cannot satisfy a claim.
fn unsupported(View { claim, class, .. }: &View) -> Option<String> {
    let spec = claim.spec.as_ref()?;
    let mut modes = spec.access_modes.iter().flatten();
    if let Some(mode) = modes.find(|m| !["ReadWriteOnce", "ReadWriteOncePod"].contains(&m.as_str()))
    {
        return Some(format!(
            "node-local volumes support the access modes ReadWriteOnce or ReadWriteOncePod, not {mode}"
        ));
    }
    let why = if spec.data_source.is_some() || spec.data_source_ref.is_some() {
        "dataSource is not supported: node-local volumes are created empty"
    } else if spec.selector.is_some() {
        "selector is not supported for dynamically provisioned volumes"
    } else if (is_block(claim) || is_ephemeral(claim))
        && class.as_deref().and_then(Policy::of).is_some()
    {
        "block volumes and ephemeral volumes cannot have a standby copy"
    } else {
        return None;
    };
    Some(why.to_owned())
}

/// The kind of volume that a claim gets. A block device always has a size.
pub(super) fn kind_of(view: &View) -> VolumeKind {
    match view.class.as_deref() {
        _ if is_block(&view.claim) => VolumeKind::Block,
        Some(class) if is_unlimited(class) => VolumeKind::Unlimited,
        Some(class) if Policy::of(class).is_some() => VolumeKind::Replicated,
        _ => VolumeKind::Limited,
    }
}

/// Describes a quota on storage that a volume without a size limit would bypass.
fn exceeded_quota(view: &View) -> Option<String> {
    let class = class_of_claim(&view.claim)?;
    if kind_of(view) != VolumeKind::Unlimited {
        return None;
    }
    let of_class = format!("{class}.storageclass.storage.k8s.io/requests.storage");
    let quota = view.quotas.iter().find(|quota| {
        let hard = quota.spec.as_ref().and_then(|spec| spec.hard.as_ref());
        hard.is_some_and(|hard| {
            hard.contains_key("requests.storage") || hard.contains_key(&of_class)
        })
    })?;
    Some(format!(
        "its volumes have no size limit, but ResourceQuota {:?} limits the storage of this namespace",
        name(&quota.metadata)
    ))
}

/// The patch that records these nodes on the claim, with the finalizer unless the list is empty.
pub(super) fn hold(claim: &PersistentVolumeClaim, nodes: &[&str]) -> Value {
    let mut held = claim.metadata.finalizers.clone().unwrap_or_default();
    held.retain(|finalizer| finalizer != CLAIM_FINALIZER);
    held.extend((!nodes.is_empty()).then(|| CLAIM_FINALIZER.to_owned()));
    let nodes = (!nodes.is_empty()).then(|| nodes.join(","));
    json!({"metadata": {"annotations": {NODE: nodes}, "finalizers": held}})
}

/// Cleans up once the claim has its volume or no longer needs one.
fn settle(view: &View) -> Vec<Action> {
    let made = provisioned_name(&view.claim);
    let volume = view.volume.as_ref().filter(|volume| name(&volume.metadata) == made);
    let has_it = |node: &str| volume.is_some_and(|v| annotation(&v.metadata, NODE) == node);
    let others = requested_nodes(&view.claim).into_iter().filter(|node| !has_it(node));
    let removed = others.map(|node| Action::Remove(node.to_owned()));
    removed.chain([Action::Patch(hold(&view.claim, &[]))]).collect()
}

/// The name of the volume provisioned for a claim.
pub(super) fn provisioned_name(claim: &PersistentVolumeClaim) -> String {
    format!("pvc-{}", uid(&claim.metadata))
}

/// Expands the volume of a claim that requests more than its capacity.
fn grow(view: &View, now: Timestamp) -> Vec<Action> {
    let Some(volume) = view.volume.as_ref().filter(|v| is_built_in(v)) else {
        return Vec::new();
    };
    let Some(node) = find_annotation(&volume.metadata, NODE) else { return Vec::new() };
    let (Some(wanted), Some(has)) = (requested(&view.claim), capacity(volume)) else {
        return Vec::new();
    };
    let status = view.claim.status.as_ref();
    let conditions = status.and_then(|status| status.conditions.clone()).unwrap_or_default();
    let is_growing = is_growing(&view.claim);
    let others = conditions.iter().filter(|c| !is_resize_condition(c)).cloned();
    if wanted > has && is_growing {
        return vec![Action::Expand(volume.clone(), node.to_owned(), wanted.value())];
    }
    if wanted > has {
        let growing = PersistentVolumeClaimCondition {
            type_: "Resizing".into(),
            status: "True".into(),
            last_transition_time: Some(seconds(now)),
            ..PersistentVolumeClaimCondition::default()
        };
        let conditions: Vec<_> = others.chain([growing]).collect();
        let message = format!("External resizer is resizing volume {}", name(&volume.metadata));
        return vec![
            Action::Status(json!({"conditions": conditions})),
            Action::RecordEvent(EventType::Normal, "Resizing", message),
        ];
    }
    if !is_growing {
        return Vec::new();
    }
    let conditions: Vec<_> = others.collect();
    let capacity = json!({"storage": has.to_string()});
    vec![
        Action::Status(json!({"conditions": conditions, "capacity": capacity})),
        Action::RecordEvent(
            EventType::Normal,
            "VolumeResizeSuccessful",
            "Resize volume succeeded".into(),
        ),
    ]
}

/// Whether the claim has the `Resizing` condition.
pub(super) fn is_growing(claim: &PersistentVolumeClaim) -> bool {
    let conditions = claim.status.as_ref().and_then(|status| status.conditions.as_ref());
    conditions.into_iter().flatten().any(|condition| condition.type_ == "Resizing")
}

fn is_resize_condition(condition: &PersistentVolumeClaimCondition) -> bool {
    ["Resizing", "ControllerResizeError"].contains(&condition.type_.as_str())
}

/// The status patch for a failed expansion; `None` if one is already reported. The first message is kept, since one
/// that changed with every attempt would cause a write each time.
pub(super) fn resize_failed(
    claim: &PersistentVolumeClaim,
    why: &str,
    now: Timestamp,
) -> Option<Value> {
    const RESIZE_ERROR: &str = "ControllerResizeError";
    let conditions = claim.status.as_ref().and_then(|status| status.conditions.clone());
    let mut conditions = conditions.unwrap_or_default();
    if conditions.iter().any(|condition| condition.type_ == RESIZE_ERROR) {
        return None;
    }
    conditions.push(PersistentVolumeClaimCondition {
        type_: RESIZE_ERROR.into(),
        status: "True".into(),
        message: Some(why.to_owned()),
        last_transition_time: Some(seconds(now)),
        ..PersistentVolumeClaimCondition::default()
    });
    Some(json!({"conditions": conditions}))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::at;
    use rkube_api::claims::PROVISIONED_BY;
    use rkube_api::extensions::provisioning::built_in_volume;
    use rkube_api::patch::merge;

    fn view(more: Value) -> View {
        let mut claim = json!({"metadata": {"name": "c", "namespace": "n", "uid": "u",
                "finalizers": ["other"], "annotations": {PROVISIONER: LOCAL_PROVISIONER}},
            "spec": {"accessModes": ["ReadWriteOnce"], "storageClassName": "local",
                "resources": {"requests": {"storage": "5Gi"}}}});
        merge(&mut claim, &more);
        let class = json!({"metadata": {"name": "local"}, "provisioner": LOCAL_PROVISIONER,
            "volumeBindingMode": "WaitForFirstConsumer"});
        View {
            claim: serde_json::from_value(claim).unwrap(),
            class: serde_json::from_value(class).unwrap(),
            volume: None,
            node: None,
            quotas: Vec::new(),
        }
    }

    fn node() -> Arc<Node> {
        serde_json::from_value(json!({"metadata": {"name": "n1"}})).unwrap()
    }

    fn actions(view: &View) -> Vec<Action> {
        Reconciler.reconcile(view, at(0)).actions
    }

    fn requested_from(node: &str, chosen: Option<&str>) -> Value {
        json!({"metadata": {"finalizers": ["other", CLAIM_FINALIZER],
            "annotations": {NODE: node, SELECTED_NODE: chosen}}})
    }

    fn volume_of(View { claim, class, .. }: &View) -> PersistentVolume {
        built_in_volume(&provisioned_name(claim), claim, class.as_ref().unwrap(), &node(), "/v")
            .unwrap()
    }

    #[test]
    fn storage_quota_excludes_volumes_without_a_size_limit() {
        let is_provisioned = |class: Option<Value>, resource: &str| {
            let mut view = View { node: Some(node()), ..view(requested_from("n1", Some("n1"))) };
            view.class = class.map(|class| serde_json::from_value(class).unwrap()).or(view.class);
            let quota = json!({"metadata": {"name": "q"}, "spec": {"hard": {resource: "9"}}});
            view.quotas = vec![serde_json::from_value(quota).unwrap()];
            actions(&view) == [Action::Provision(node())]
        };
        let unlimited = || Some(rkube_api::extensions::docker::directory_class());
        assert!(is_provisioned(None, "requests.storage"));
        assert!(is_provisioned(unlimited(), "pods"));
        assert!(!is_provisioned(unlimited(), "requests.storage"));
        assert!(!is_provisioned(unlimited(), "local.storageclass.storage.k8s.io/requests.storage"));
    }

    #[test]
    fn another_node_is_chosen_if_the_selected_one_fails_first() {
        let conditions = json!([{"type": "Ready", "status": "Unknown"}]);
        let failed = json!({"metadata": {"name": "n1"}, "status": {"conditions": conditions}});
        let node = serde_json::from_value(failed).unwrap();
        let view = View { node, ..view(requested_from("n1", Some("n1"))) };
        assert_eq!(actions(&view), [Action::ChooseAgain("n1".into())]);
    }

    #[test]
    fn node_is_recorded_before_directory_is_created() {
        assert_eq!(actions(&view(json!({}))), [], "no node is chosen yet");
        let chosen = json!({"metadata": {"annotations": {SELECTED_NODE: "n1"}}});
        let mut first = view(chosen);
        assert_eq!(actions(&first), [Action::ChooseAgain("n1".into())]);
        first.node = Some(node());
        let held = json!({"metadata": {"annotations": {NODE: "n1"},
            "finalizers": ["other", CLAIM_FINALIZER]}});
        assert_eq!(actions(&first), [Action::Patch(held.clone())]);
        let noted = View { node: Some(node()), ..view(requested_from("n1", Some("n1"))) };
        assert_eq!(actions(&noted), [Action::Provision(node())]);
        // The scheduler has since selected another node, or none.
        let free = Action::Patch(json!({"metadata": {"annotations": {NODE: null},
            "finalizers": ["other"]}}));
        let mut moved = View { node: Some(node()), ..view(requested_from("n0", Some("n1"))) };
        let both = json!({"metadata": {"annotations": {NODE: "n1,n0"},
            "finalizers": ["other", CLAIM_FINALIZER]}});
        assert_eq!(actions(&moved), [Action::Patch(both)]);
        let deselected = view(requested_from("n0", None));
        assert_eq!(actions(&deselected), [Action::Remove("n0".into()), free.clone()]);
        // The volume already exists.
        let mut made = view(requested_from("n1", Some("n1")));
        let volume = volume_of(&made);
        made.volume = Some(Arc::new(volume));
        assert_eq!(actions(&made), std::slice::from_ref(&free));
        moved.claim = view(requested_from("n1,n0", Some("n1"))).claim;
        moved.volume = made.volume;
        assert_eq!(actions(&moved), [Action::Remove("n0".into()), free]);
    }

    #[test]
    fn volume_has_the_claims_volume_mode() {
        for mode in ["Block", "Filesystem"] {
            let view = view(json!({"spec": {"volumeMode": mode}}));
            let made = volume_of(&view);
            assert_eq!(made.spec.unwrap().volume_mode.as_deref(), Some(mode));
        }
    }

    #[test]
    fn unsupported_claim_is_reported() {
        for (spec, why) in [
            (json!({"accessModes": ["ReadWriteMany"]}), "not ReadWriteMany"),
            (
                json!({"selector": {}}),
                "selector is not supported for dynamically provisioned volumes",
            ),
        ] {
            let planned = actions(&view(json!({"spec": spec})));
            let [Action::RecordEvent(EventType::Warning, "ProvisioningFailed", message)] =
                &planned[..]
            else {
                panic!("{planned:?}")
            };
            assert!(message.ends_with(why), "{message}");
        }
    }

    #[test]
    fn volume_is_expanded_in_steps() {
        let bound = json!({"metadata": {"annotations": {BIND_COMPLETED: "yes"}}});
        let mut view = view(bound);
        let sized = |size: &str| {
            let volume = json!({"metadata": {"name": "v", "annotations": {
                    PROVISIONED_BY: LOCAL_PROVISIONER, NODE: "n1"}},
                "spec": {"capacity": {"storage": size}}});
            serde_json::from_value::<Arc<PersistentVolume>>(volume).unwrap()
        };
        view.volume = Some(sized("5Gi"));
        assert_eq!(actions(&view), []);
        view.volume = Some(sized("1Gi"));
        let first = actions(&view);
        let [Action::Status(status), Action::RecordEvent(_, "Resizing", _)] = &first[..] else {
            panic!("{first:?}")
        };
        let mut claim = view.claim.as_ref().clone();
        claim.status = serde_json::from_value(status.clone()).unwrap();
        view.claim = Arc::new(claim);
        assert_eq!(actions(&view), [Action::Expand(sized("1Gi"), "n1".into(), 5 << 30)]);
        view.volume = Some(sized("5Gi"));
        let last = actions(&view);
        let done = json!({"conditions": [], "capacity": {"storage": "5Gi"}});
        assert_eq!(last[0], Action::Status(done));
    }
}
