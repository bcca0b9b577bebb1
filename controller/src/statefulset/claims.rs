//! A StatefulSet's PersistentVolumeClaims: created from its templates, kept across pods, and given the owner that the
//! retention policy requires.

use super::{
    identity::{claim_name, pod_name},
    plan::{Action, Work},
};
use crate::common::{controlled_by, name, uid};
use k8s_openapi::{
    api::{apps::v1::StatefulSet, core::v1::PersistentVolumeClaim},
    apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference},
};
use rkube_runtime::Pod;
use std::sync::Arc;

/// The existing claims of an ordinal.
fn present<'a>(
    work: &'a Work,
    ordinal: i32,
) -> impl Iterator<Item = &'a Arc<PersistentVolumeClaim>> {
    let templates = work.set.spec.volume_claim_templates.iter().flatten();
    templates.filter_map(move |template| {
        work.view.claims.get(&claim_name(work.set, name(&template.metadata), ordinal))
    })
}

/// The claims of an ordinal that must still be created.
pub(super) fn missing(work: &Work, ordinal: i32) -> Vec<PersistentVolumeClaim> {
    let templates = work.set.spec.volume_claim_templates.iter().flatten();
    let new = templates.map(|template| new_claim(work.set, template, ordinal));
    new.filter(|claim| !work.view.claims.contains_key(name(&claim.metadata))).collect()
}

fn new_claim(
    set: &StatefulSet,
    template: &PersistentVolumeClaim,
    ordinal: i32,
) -> PersistentVolumeClaim {
    let mut labels = template.metadata.labels.clone().unwrap_or_default();
    labels.extend(set.spec.selector.match_labels.clone().unwrap_or_default());
    let owner = deletes(set, When::Deleted).then(|| vec![set_owner(set)]);
    let metadata = ObjectMeta {
        name: Some(claim_name(set, name(&template.metadata), ordinal)),
        namespace: set.metadata.namespace.clone(),
        labels: (!labels.is_empty()).then_some(labels),
        annotations: template.metadata.annotations.clone(),
        owner_references: owner,
        ..ObjectMeta::default()
    };
    PersistentVolumeClaim { metadata, spec: template.spec.clone(), status: None }
}

/// A claim that must be gone before the ordinal gets a new pod: it is being deleted, or is about to be because it is
/// owned by the previous pod or by a former StatefulSet of this name.
pub(super) fn outgoing<'a>(work: &'a Work, ordinal: i32) -> Option<&'a Arc<PersistentVolumeClaim>> {
    let pod = pod_name(work.set, ordinal);
    let set = &work.set.metadata;
    let is_former = |owner: &OwnerReference| match owner.kind.as_str() {
        "Pod" => owner.name == pod,
        "StatefulSet" => owner.name == name(set) && owner.uid != uid(set),
        _ => false,
    };
    let goes = |claim: &&Arc<PersistentVolumeClaim>| {
        claim.metadata.deletion_timestamp.is_some() || owners(claim).any(is_former)
    };
    present(work, ordinal).find(goes)
}

/// Warns about an ordinal's claims that another controller owns; the retention policy does not apply to them.
pub(super) fn contested(work: &Work, ordinal: i32) -> Vec<Action> {
    let is_policy = deletes(work.set, When::Deleted) || deletes(work.set, When::Scaled);
    let is_foreign =
        |o: &OwnerReference| o.controller == Some(true) && o.uid != uid(&work.set.metadata);
    let foreign = present(work, ordinal).filter(|claim| is_policy && owners(claim).any(is_foreign));
    let warning = |claim: &Arc<PersistentVolumeClaim>| Action::Warn {
        reason: "ConflictingController",
        message: format!(
            "PersistentVolumeClaim {} has a conflicting OwnerReference that acts as a managing controller, the retention policy is ignored for this claim",
            name(&claim.metadata)
        ),
    };
    foreign.map(warning).collect()
}

/// Plans the owners that the retention policy requires for a pod's claims. `leaves` marks a pod that is scaled away:
/// with `whenScaled: Delete` its claims are deleted with it.
pub(super) fn own(work: &mut Work, ordinal: i32, pod: &Pod, leaves: bool) {
    let set = work.set;
    let wanted = if leaves && deletes(set, When::Scaled) {
        Some(controlled_by(&pod.metadata, "v1", "Pod"))
    } else {
        deletes(set, When::Deleted).then(|| set_owner(set))
    };
    let changes: Vec<Action> = present(work, ordinal)
        .filter_map(|claim| {
            let owners = owners_with(claim, set, pod, wanted.clone())?;
            Some(Action::OwnClaim { claim: claim.clone(), owners })
        })
        .collect();
    work.plan.actions.extend(changes);
}

/// The claim's owners with `wanted` replacing any reference to the StatefulSet or the pod; `None` if nothing changes. A
/// claim with another controller does not get `wanted`, and one owned by a former StatefulSet or pod is left unchanged.
fn owners_with(
    claim: &PersistentVolumeClaim,
    set: &StatefulSet,
    pod: &Pod,
    wanted: Option<OwnerReference>,
) -> Option<Vec<OwnerReference>> {
    let named =
        |o: &OwnerReference, kind: &str, meta: &ObjectMeta| o.kind == kind && o.name == name(meta);
    let is_ours = |o: &&OwnerReference| {
        named(o, "StatefulSet", &set.metadata) || named(o, "Pod", &pod.metadata)
    };
    let known = [uid(&set.metadata), uid(&pod.metadata)];
    if owners(claim).filter(is_ours).any(|owner| !known.contains(&owner.uid.as_str())) {
        return None;
    }
    let mut new: Vec<_> = owners(claim).filter(|owner| !is_ours(owner)).cloned().collect();
    let foreign = new.iter().any(|owner| owner.controller == Some(true));
    if !foreign {
        new.extend(wanted);
    }
    let same = new.len() == owners(claim).count() && owners(claim).all(|o| new.contains(o));
    (!same).then_some(new)
}

fn owners(claim: &PersistentVolumeClaim) -> impl Iterator<Item = &OwnerReference> {
    claim.metadata.owner_references.iter().flatten()
}

fn set_owner(set: &StatefulSet) -> OwnerReference {
    controlled_by(&set.metadata, "apps/v1", "StatefulSet")
}

/// The two cases of the retention policy.
#[derive(Clone, Copy)]
enum When {
    Deleted,
    Scaled,
}

/// Whether the retention policy deletes claims in this case.
fn deletes(set: &StatefulSet, when: When) -> bool {
    let policy = set.spec.persistent_volume_claim_retention_policy.as_ref();
    let word = policy.and_then(|policy| match when {
        When::Deleted => policy.when_deleted.as_deref(),
        When::Scaled => policy.when_scaled.as_deref(),
    });
    word == Some("Delete")
}
