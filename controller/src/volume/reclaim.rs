//! Plans the local provisioner's actions for a released volume, and records the owner of a bound one.
//!
//! The PersistentVolume is deleted first and kept by a finalizer until its directory is removed, because a terminating
//! volume is never bound again. The node keeps the data for a day; see [`rkube_api::extensions::deletion`].

use super::{
    claim_of,
    provision::{NODE, VOLUME_FINALIZER},
    volumes::reclaim_policy,
};
use crate::common::name;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use rkube_api::claims::{OPERATION, is_built_in};
use rkube_api::extensions::deletion::{DeletedClaim, Owner};
use rkube_api::extensions::standby::Roles;
use rkube_api::object::typed::find_annotation;
use rkube_runtime::{Plan, Reconcile};
use serde_json::{Value, json};
use std::sync::Arc;

/// A volume with its claim and node.
#[derive(Clone, Debug)]
pub struct View {
    pub volume: Arc<PersistentVolume>,
    /// The claim in its `claimRef`.
    pub claim: Option<Arc<PersistentVolumeClaim>>,
    /// Whether its node exists.
    pub has_node: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Merge this into the volume, with a resource version precondition.
    Patch(Value),
    /// Verify that the volume is unclaimed, then delete it with a resource version precondition.
    Delete,
    /// Write the present [`Owner`] into the volume.
    RecordOwner,
    /// Verify that the volume is unclaimed, then let this node keep its data for a day.
    SetAside(String, Box<DeletedClaim>),
    /// Verify that the volume is unclaimed, then remove its directory from this node.
    Remove(String),
    /// Verify that this node has been deleted, then record this warning on the claim.
    WarnNodeGone(String, String),
    /// Verify that this node has been deleted, so that there is no directory to remove.
    ConfirmNodeGone(String),
    /// Record an event with the location of the retained data.
    RecordRetained(String),
}

#[derive(Debug)]
pub struct Reconciler;

impl Reconcile for Reconciler {
    type View = View;
    type Action = Action;

    fn reconcile(&self, view: &View, _now: Timestamp) -> Plan<Action> {
        let volume = &view.volume;
        if !is_built_in(volume) {
            return Plan::none();
        }
        let Some(node) = find_annotation(&volume.metadata, NODE) else { return Plan::none() };
        let phase = volume.status.as_ref().and_then(|status| status.phase.as_deref());
        let is_held = volume.metadata.finalizers.iter().flatten().any(|f| f == VOLUME_FINALIZER);
        let is_terminating = volume.metadata.deletion_timestamp.is_some();
        let is_deleted = reclaim_policy(volume) == "Delete";
        let remove_finalizer =
            || Action::Patch(json!({"metadata": {"finalizers": holders(volume)}}));
        Plan::of(match phase.unwrap_or("") {
            "Bound" if !view.has_node => {
                view.claim.iter().map(|claim| node_gone_warning(volume, claim, node)).collect()
            }
            "Bound" if has_outdated_owner(view) => vec![Action::RecordOwner],
            "Bound" => Vec::new(),
            // A running backup would otherwise save half-deleted data as the newest state.
            _ if find_annotation(&volume.metadata, OPERATION).is_some() => Vec::new(),
            _ if is_terminating && !is_held => Vec::new(),
            _ if is_terminating && !is_deleted => {
                vec![Action::RecordRetained(kept(volume, node)), remove_finalizer()]
            }
            _ if is_terminating => {
                // The primary comes first, because it would create the standby copy again.
                let own = match DeletedClaim::of(volume) {
                    _ if !view.has_node => Action::ConfirmNodeGone(node.into()),
                    Some(claim) => Action::SetAside(node.into(), claim.into()),
                    None => Action::Remove(node.into()),
                };
                let copies = copy_holders(volume).into_iter().map(Action::Remove);
                [own].into_iter().chain(copies).chain([remove_finalizer()]).collect()
            }
            "Released" | "Failed" if is_deleted && is_held => vec![Action::Delete],
            "Released" | "Failed" if is_deleted => {
                let mut holders = holders(volume);
                holders.push(VOLUME_FINALIZER.to_owned());
                vec![Action::Patch(json!({"metadata": {"finalizers": holders}}))]
            }
            _ => Vec::new(),
        })
    }
}

fn has_outdated_owner(View { volume, claim, .. }: &View) -> bool {
    let Some(claim) = claim else { return false };
    let is_bound =
        claim_of(volume).is_some_and(|(reference, _)| reference.uid == claim.metadata.uid);
    let is_current =
        |recorded: Owner| Owner::new(claim, recorded.namespace_uid.clone()) == recorded;
    is_bound && !Owner::of(volume).is_some_and(is_current)
}

/// The other nodes that may have a copy of the volume.
fn copy_holders(volume: &PersistentVolume) -> Vec<String> {
    Roles::of(volume).iter().flat_map(|roles| roles.holders().skip(1).cloned()).collect()
}

/// The volume's other finalizers.
fn holders(volume: &PersistentVolume) -> Vec<String> {
    let all = volume.metadata.finalizers.iter().flatten();
    all.filter(|finalizer| *finalizer != VOLUME_FINALIZER).cloned().collect()
}

/// The message with the location of a deleted volume's data and how to remove it.
fn kept(volume: &PersistentVolume, node: &str) -> String {
    let local = volume.spec.as_ref().and_then(|spec| spec.local.as_ref());
    let path = local.map(|local| local.path.as_str()).unwrap_or_default();
    let copies = copy_holders(volume).into_iter().map(|node| format!(", and the same for {node}"));
    let volume = name(&volume.metadata);
    let copies = String::from_iter(copies);
    format!(
        "the reclaim policy is Retain: the data remains on node {node} in {path}. To remove it: kubectl \
         delete --raw /api/v1/nodes/{node}/proxy/volumes/{volume}{copies}"
    )
}

fn node_gone_warning(
    volume: &PersistentVolume,
    claim: &PersistentVolumeClaim,
    node: &str,
) -> Action {
    let (claim, namespace) = (name(&claim.metadata), claim.metadata.namespace.as_deref());
    let message = format!(
        "node {node} was removed from the cluster, so volume {} and its data are unavailable. If the node \
         will not return, run `rkubectl volume restore --lost`, or without a backup \
         start over with an empty volume: kubectl delete pvc {claim} -n {}, then delete \
         the pods that use it",
        name(&volume.metadata),
        namespace.unwrap_or("default"),
    );
    Action::WarnNodeGone(node.to_owned(), message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::at;
    use rkube_api::claims::{LOCAL_PROVISIONER, PROVISIONED_BY};
    use rkube_api::extensions::deletion::OWNER;

    fn view(phase: &str, policy: &str, is_terminating: bool, has_node: bool) -> View {
        let volume = json!({
            "metadata": {"name": "v", "finalizers": ["other", VOLUME_FINALIZER],
                "deletionTimestamp": is_terminating.then_some("1970-01-01T00:00:00Z"),
                "annotations": {PROVISIONED_BY: LOCAL_PROVISIONER, NODE: "n1"}},
            "spec": {"persistentVolumeReclaimPolicy": policy}, "status": {"phase": phase}});
        let claim = json!({"metadata": {"name": "c", "namespace": "n"}});
        View {
            volume: serde_json::from_value(volume).unwrap(),
            claim: serde_json::from_value(claim).unwrap(),
            has_node,
        }
    }

    #[test]
    fn owner_is_recorded_and_decides_whether_the_data_is_kept() {
        for (purpose, is_kept) in [("named", true), ("anonymous", false)] {
            let labels = json!({"compose.rkube.dev/volume": purpose});
            let claim =
                json!({"metadata": {"name": "c", "namespace": "n", "uid": "u", "labels": labels}});
            let claim: Arc<PersistentVolumeClaim> = serde_json::from_value(claim).unwrap();
            let actions = |mut view: View, owner: Option<&Owner>| {
                let mut volume = json!(view.volume);
                volume["spec"]["capacity"] = json!({"storage": "1Gi"});
                volume["spec"]["claimRef"] = json!({"namespace": "n", "name": "c", "uid": "u"});
                volume["metadata"]["annotations"][OWNER] =
                    owner.map(Owner::text).unwrap_or_default().into();
                view.volume = serde_json::from_value(volume).unwrap();
                view.claim = Some(claim.clone());
                Reconciler.reconcile(&view, at(0)).actions
            };
            let owner = Owner::new(&claim, Some("namespace".into()));
            let relabelled = Owner { labels: Default::default(), ..owner.clone() };
            let bound = view("Bound", "Delete", false, true);
            assert_eq!(actions(bound.clone(), None), [Action::RecordOwner]);
            assert_eq!(actions(bound.clone(), Some(&relabelled)), [Action::RecordOwner]);
            assert_eq!(actions(bound, Some(&owner)), []);
            let released = actions(view("Released", "Delete", true, true), Some(&owner));
            let is_set_aside =
                matches!(&released[0], Action::SetAside(_, kept) if kept.owner == owner);
            assert_eq!(is_set_aside, is_kept, "{released:?}");
        }
    }

    #[test]
    fn directory_is_removed_after_its_volume_is_deleted() {
        let actions = |phase, policy, is_terminating, has_node| {
            Reconciler.reconcile(&view(phase, policy, is_terminating, has_node), at(0)).actions
        };
        let remove_finalizer = || Action::Patch(json!({"metadata": {"finalizers": ["other"]}}));
        assert_eq!(actions("Released", "Delete", false, true), [Action::Delete]);
        let removed = [Action::Remove("n1".into()), remove_finalizer()];
        assert_eq!(actions("Released", "Delete", true, true), removed);
        let forgotten = [Action::ConfirmNodeGone("n1".into()), remove_finalizer()];
        assert_eq!(actions("Released", "Delete", true, false), forgotten);
        assert_eq!(actions("Released", "Retain", false, true), []);
        let kept = actions("Released", "Retain", true, true);
        let [Action::RecordRetained(message), then] = &kept[..] else { panic!("{kept:?}") };
        assert!(message.contains("delete --raw /api/v1/nodes/n1/proxy/volumes/v"), "{message}");
        assert_eq!(*then, remove_finalizer());
        assert_eq!(actions("Bound", "Delete", true, true), []);
        let mut busy = view("Released", "Delete", false, true);
        Arc::make_mut(&mut busy.volume)
            .metadata
            .annotations
            .get_or_insert_default()
            .insert(OPERATION.into(), "backup".into());
        assert_eq!(Reconciler.reconcile(&busy, at(0)).actions, []);
        let lost = actions("Bound", "Delete", false, false);
        let [Action::WarnNodeGone(_, message)] = &lost[..] else { panic!("{lost:?}") };
        assert!(message.contains("kubectl delete pvc c -n n"), "{message}");
    }
}
