//! Decides to which nodes a volume is attached and from which it may be detached.

use crate::{
    common::{after, is_terminal, name, namespace},
    node::{condition, is_out_of_service},
};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::{
    core::v1::{ContainerState, Node, PersistentVolume},
    storage::v1::VolumeAttachment,
};
use rkube_runtime::{EventType, Plan, Pod, Reconcile};
use std::{collections::BTreeMap, sync::Arc};

/// How long a node that is not ready keeps a mounted volume that none of its pods uses.
const FORCE_DETACH_TIMEOUT: SignedDuration = SignedDuration::from_mins(6);

/// A volume with the pods that use it and its attachments.
#[derive(Clone, Debug)]
pub struct View {
    /// The unique name by which nodes report it.
    pub name: String,
    pub volume: Arc<PersistentVolume>,
    /// The pods that use it, by node.
    pub users: BTreeMap<String, Vec<Arc<Pod>>>,
    pub attachments: Vec<Arc<VolumeAttachment>>,
    /// The nodes of `users` and `attachments`.
    pub nodes: BTreeMap<String, Arc<Node>>,
    /// For each node that has it attached, since when no pod there has used it.
    pub unused: BTreeMap<String, Timestamp>,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Attach it to this node. The flag is true if it must not be attached anywhere else.
    Attach(String, bool),
    /// Detach it, after checking that the node does not use it.
    Detach(Arc<VolumeAttachment>),
    /// Detach it even if the node has it mounted.
    ForceDetach(Arc<VolumeAttachment>),
    /// Add it to, or remove it from, the node's `volumesAttached`.
    Report(String, bool),
    /// Record an event about a pod.
    RecordEvent(Arc<Pod>, EventType, &'static str, String),
}

#[derive(Debug)]
pub struct Reconciler;

impl Reconcile for Reconciler {
    type View = View;
    type Action = Action;

    fn reconcile(&self, view: &View, now: Timestamp) -> Plan<Action> {
        let mut plan = Plan::none();
        for attachment in &view.attachments {
            let node = &attachment.spec.node_name;
            if is_detaching(attachment) {
                report(&mut plan, view, node, false);
            } else if view.users.contains_key(node) {
                keep(&mut plan, view, attachment);
            } else {
                detach_unused(&mut plan, view, attachment, now);
            }
        }
        attach(&mut plan, view);
        plan
    }
}

/// Handles an attachment that is still needed.
fn keep(plan: &mut Plan<Action>, view: &View, attachment: &VolumeAttachment) {
    let node = &attachment.spec.node_name;
    let status = attachment.status.as_ref();
    let is_attached = status.is_some_and(|status| status.attached);
    let is_changed = report(plan, view, node, is_attached);
    let volume = name(&view.volume.metadata);
    if is_attached && is_changed {
        let message = format!("AttachVolume.Attach succeeded for volume {volume:?}");
        record_events(plan, view, node, EventType::Normal, "SuccessfulAttachVolume", &message);
    }
    let error = status.and_then(|status| status.attach_error.as_ref());
    if !is_attached && let Some(error) = error {
        let why = error.message.as_deref().unwrap_or_default();
        let message = format!("AttachVolume.Attach failed for volume {volume:?} : {why}");
        record_events(plan, view, node, EventType::Warning, "FailedAttachVolume", &message);
    }
}

/// Handles an attachment that no pod on its node uses any more.
fn detach_unused(
    plan: &mut Plan<Action>,
    view: &View,
    attachment: &Arc<VolumeAttachment>,
    now: Timestamp,
) {
    let node_name = &attachment.spec.node_name;
    let node = view.nodes.get(node_name);
    let Some(node) = node.filter(|node| is_in_use(node, &view.name)) else {
        plan.push(Action::Detach(attachment.clone()));
        return;
    };
    let since = view.unused.get(node_name).copied().unwrap_or(now);
    let due = after(since, FORCE_DETACH_TIMEOUT);
    let is_ready = condition(node, "Ready") == "True";
    if is_out_of_service(node) || (!is_ready && due <= now) {
        plan.push(Action::ForceDetach(attachment.clone()));
        return;
    }
    if !is_ready {
        plan.recheck_at(due, now);
    }
    let is_attached = attachment.status.as_ref().is_some_and(|status| status.attached);
    report(plan, view, node_name, is_attached);
}

/// Attaches the volume to the nodes that need it and lack it, starting with the node of the oldest pod.
fn attach(plan: &mut Plan<Action>, view: &View) {
    let has_it = |node: &str| view.attachments.iter().any(|a| a.spec.node_name == node);
    let wants = view.users.iter().filter(|(node, _)| view.nodes.contains_key(*node));
    let mut wants: Vec<_> = wants.filter(|(node, _)| !has_it(node)).collect();
    let age = |pod: &Arc<Pod>| (pod.metadata.creation_timestamp.clone(), pod.metadata.uid.clone());
    wants.sort_by_key(|(_, pods)| pods.iter().map(age).min());
    let is_exclusive = is_for_one_node(&view.volume);
    let mut is_taken = is_exclusive && !view.attachments.is_empty();
    for (node, pods) in wants {
        if is_taken {
            let multi_attach_event = |pod: &Arc<Pod>| {
                let message = multi_attach(view, node, pod);
                Action::RecordEvent(pod.clone(), EventType::Warning, "FailedAttachVolume", message)
            };
            plan.actions.extend(pods.iter().map(multi_attach_event));
        } else {
            plan.push(Action::Attach(node.clone(), is_exclusive));
            is_taken = is_exclusive;
        }
    }
}

/// Upstream's Multi-Attach error message.
fn multi_attach(view: &View, node: &str, pod: &Pod) -> String {
    let elsewhere = view.users.iter().filter(|(other, _)| *other != node);
    let (near, far): (Vec<_>, Vec<_>) = elsewhere
        .flat_map(|(_, pods)| pods)
        .partition(|other| namespace(&other.metadata) == namespace(&pod.metadata));
    let names: Vec<_> = near.iter().map(|pod| name(&pod.metadata)).collect();
    let names = names.join(", ");
    let far = far.len();
    let why = match (near.len(), far) {
        (0, 0) => "Volume is already exclusively attached to one node and can't be attached to \
            another"
            .to_owned(),
        (0, _) => format!("Volume is already used by {far} pod(s) in different namespaces"),
        (_, 0) => format!("Volume is already used by pod(s) {names}"),
        _ => format!(
            "Volume is already used by pod(s) {names} and {far} pod(s) in different namespaces"
        ),
    };
    format!("Multi-Attach error for volume {:?} {why}", name(&view.volume.metadata))
}

/// Updates the node's `volumesAttached` if needed; returns whether it changes.
fn report(plan: &mut Plan<Action>, view: &View, node: &str, is_attached: bool) -> bool {
    let is_known = view.nodes.get(node).map(|node| is_reported(node, &view.name));
    let is_changed = is_known.is_some_and(|known| known != is_attached);
    if is_changed {
        plan.push(Action::Report(node.to_owned(), is_attached));
    }
    is_changed
}

fn record_events(
    plan: &mut Plan<Action>,
    view: &View,
    node: &str,
    kind: EventType,
    reason: &'static str,
    message: &str,
) {
    let pods = view.users.get(node).into_iter().flatten();
    plan.actions
        .extend(pods.map(|p| Action::RecordEvent(p.clone(), kind, reason, message.to_owned())));
}

/// Whether the volume is in the node's `volumesInUse`.
pub(super) fn is_in_use(node: &Node, volume: &str) -> bool {
    let status = node.status.as_ref();
    let names = status.and_then(|status| status.volumes_in_use.as_ref());
    names.into_iter().flatten().any(|name| name == volume)
}

/// Whether the volume is in the node's `volumesAttached`.
pub(super) fn is_reported(node: &Node, volume: &str) -> bool {
    let status = node.status.as_ref();
    let all = status.and_then(|status| status.volumes_attached.as_ref());
    all.into_iter().flatten().any(|attached| attached.name == volume)
}

fn is_detaching(attachment: &VolumeAttachment) -> bool {
    attachment.metadata.deletion_timestamp.is_some()
}

/// Whether the access modes allow only one node.
fn is_for_one_node(volume: &PersistentVolume) -> bool {
    let modes = volume.spec.as_ref().and_then(|spec| spec.access_modes.as_deref());
    let modes = modes.unwrap_or_default();
    !modes.is_empty() && !modes.iter().any(|m| m == "ReadWriteMany" || m == "ReadOnlyMany")
}

/// Whether a pod needs its volumes: it is not terminal and, if it is terminating, a container may still run.
pub(super) fn needs_volumes(pod: &Pod) -> bool {
    let containers = pod.status.as_ref().and_then(|status| status.container_statuses.as_ref());
    let mut states = containers.into_iter().flatten().map(|status| status.state.as_ref());
    let has_stopped =
        |state: &ContainerState| state.terminated.is_some() || state.waiting.is_some();
    let may_run = states.any(|state| !state.is_some_and(has_stopped));
    !is_terminal(pod) && (pod.metadata.deletion_timestamp.is_none() || may_run)
}
