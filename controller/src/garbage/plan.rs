//! Plans the actions for an object that has owners or waits for its dependents.

use crate::common::uid;
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use rkube_runtime::{Plan, Reconcile};

pub(super) const FOREGROUND: &str = "foregroundDeletion";
pub(super) const ORPHAN: &str = "orphan";

/// An object with its owners and dependents.
#[derive(Clone, Debug)]
pub struct View {
    pub meta: ObjectMeta,
    /// One entry per owner reference.
    pub owners: Vec<Owner>,
    /// The object's dependents; filled only if [`dependents_matter`].
    pub dependents: Vec<Dependent>,
}

/// An owner reference and the state of the owner.
#[derive(Clone, Debug, PartialEq)]
pub struct Owner {
    pub reference: OwnerReference,
    /// The state according to the caches or a live read.
    pub state: OwnerState,
}

/// The state of an owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OwnerState {
    /// The owner exists.
    Solid,
    /// The owner is being deleted and waits for its dependents to be deleted.
    Waiting,
    /// The owner is not in the caches.
    Missing,
    /// The API server has confirmed that the owner does not exist.
    Absent,
    /// The owner is in another namespace, so the reference is invalid.
    Foreign,
}

/// An object that names another as its owner.
#[derive(Clone, Debug, PartialEq)]
pub struct Dependent {
    /// The index of the dependent's kind in the graph.
    pub kind: usize,
    pub meta: ObjectMeta,
    /// Whether its reference has `blockOwnerDeletion`.
    pub blocks: bool,
}

/// The deletion propagation policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Policy {
    /// Dependents are deleted after the object.
    Background,
    /// Dependents are deleted before the object.
    Foreground,
    /// Dependents are kept.
    Orphan,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Read these owners from the API server, then decide with [`collect`].
    Verify(Vec<OwnerReference>),
    /// Delete the object.
    Delete(Policy),
    /// Remove the owner references with these uids.
    DropOwners(Vec<String>),
    /// Clear `blockOwnerDeletion` on all owner references.
    Unblock,
    /// Remove this object from a dependent's owner references.
    Orphan(Box<Dependent>),
    /// Enqueue a dependent.
    Examine(Box<Dependent>),
    /// Remove a finalizer from the object.
    RemoveFinalizer(&'static str),
    /// Record a warning about an owner in another namespace.
    WarnForeign(OwnerReference),
}

#[derive(Debug)]
pub struct Reconciler;

impl Reconcile for Reconciler {
    type View = View;
    type Action = Action;

    fn reconcile(&self, view: &View, _now: Timestamp) -> Plan<Action> {
        if view.meta.deletion_timestamp.is_some() {
            return Plan::of(deleting(view));
        }
        let foreign = view.owners.iter().filter(|o| o.state == OwnerState::Foreign);
        let mut plan = Plan::none();
        foreign.for_each(|o| plan.push(Action::WarnForeign(o.reference.clone())));
        let unsure = |o: &&Owner| matches!(o.state, OwnerState::Missing | OwnerState::Foreign);
        let missing: Vec<_> =
            view.owners.iter().filter(unsure).map(|o| o.reference.clone()).collect();
        if missing.is_empty() {
            plan.actions.extend(collect(view));
        } else {
            plan.push(Action::Verify(missing));
        }
        plan
    }
}

fn has_finalizer(meta: &ObjectMeta, finalizer: &str) -> bool {
    meta.finalizers.iter().flatten().any(|f| f == finalizer)
}

/// Whether the reconciler may need an object's dependents. Usually it does not, and finding them queries every kind.
pub(super) fn dependents_matter(meta: &ObjectMeta, owners: &[Owner]) -> bool {
    match meta.deletion_timestamp {
        Some(_) => has_finalizer(meta, ORPHAN) || has_finalizer(meta, FOREGROUND),
        None => owners.iter().any(|owner| owner.state != OwnerState::Solid),
    }
}

/// Handles a terminating object according to its `orphan` or `foregroundDeletion` finalizer.
fn deleting(view: &View) -> Vec<Action> {
    if has_finalizer(&view.meta, ORPHAN) {
        let orphan = |d: &Dependent| Action::Orphan(Box::new(d.clone()));
        let mut actions: Vec<_> = view.dependents.iter().map(orphan).collect();
        actions.push(Action::RemoveFinalizer(ORPHAN));
        return actions;
    }
    if !has_finalizer(&view.meta, FOREGROUND) {
        return Vec::new();
    }
    if !view.dependents.iter().any(|d| d.blocks) {
        return vec![Action::RemoveFinalizer(FOREGROUND)];
    }
    let staying = view.dependents.iter().filter(|d| d.meta.deletion_timestamp.is_none());
    staying.map(|d| Action::Examine(Box::new(d.clone()))).collect()
}

/// The actions once every owner's state is confirmed. An object is kept as long as one owner exists; references to
/// absent or waiting owners are then removed.
pub fn collect(view: &View) -> Vec<Action> {
    let of = |state: OwnerState| view.owners.iter().filter(move |o| o.state == state);
    let gone: Vec<String> = of(OwnerState::Absent)
        .chain(of(OwnerState::Waiting))
        .map(|o| o.reference.uid.clone())
        .collect();
    if gone.is_empty() {
        return Vec::new();
    }
    if of(OwnerState::Solid).next().is_some() {
        return vec![Action::DropOwners(gone)];
    }
    if of(OwnerState::Waiting).next().is_some() && !view.dependents.is_empty() {
        return foreground(view);
    }
    let policy = match () {
        () if has_finalizer(&view.meta, ORPHAN) => Policy::Orphan,
        () if has_finalizer(&view.meta, FOREGROUND) => Policy::Foreground,
        () => Policy::Background,
    };
    vec![Action::Delete(policy)]
}

/// An owner waits for this object, whose own dependents must be deleted first. If a dependent is waiting too, there may
/// be a cycle that would block forever, so the object first stops blocking its owners; that change triggers the next
/// sync.
fn foreground(view: &View) -> Vec<Action> {
    let cycle = view.dependents.iter().any(|d| {
        d.blocks && d.meta.deletion_timestamp.is_some() && has_finalizer(&d.meta, FOREGROUND)
    });
    let holds = view.owners.iter().any(|o| o.reference.block_owner_deletion == Some(true));
    if cycle && holds { vec![Action::Unblock] } else { vec![Action::Delete(Policy::Foreground)] }
}

/// Whether the object's reference to the owner has `blockOwnerDeletion`.
pub(super) fn blocks(meta: &ObjectMeta, owner: &ObjectMeta) -> bool {
    let references = meta.owner_references.iter().flatten();
    references.into_iter().any(|r| r.uid == uid(owner) && r.block_owner_deletion == Some(true))
}

/// The owners that an object blocked and no longer blocks; they may have been waiting for it.
pub(super) fn freed<'a>(
    old: &'a ObjectMeta,
    new: &'a ObjectMeta,
) -> impl Iterator<Item = &'a OwnerReference> {
    let holds = |r: &&OwnerReference| r.block_owner_deletion == Some(true);
    let still = move |owner: &OwnerReference| {
        new.owner_references.iter().flatten().filter(holds).any(|r| r.uid == owner.uid)
    };
    old.owner_references.iter().flatten().filter(holds).filter(move |owner| !still(owner))
}

/// The state of an existing owner.
pub(super) fn state_of(owner: &ObjectMeta) -> OwnerState {
    let waits = owner.deletion_timestamp.is_some() && has_finalizer(owner, FOREGROUND);
    if waits { OwnerState::Waiting } else { OwnerState::Solid }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{common::seconds, testing::at};

    fn meta(name: &str, finalizers: &[&str], deleting: bool) -> ObjectMeta {
        ObjectMeta {
            name: Some(name.into()),
            uid: Some(name.into()),
            finalizers: Some(finalizers.iter().map(|f| (*f).to_owned()).collect()),
            deletion_timestamp: deleting.then(|| seconds(at(1))),
            ..Default::default()
        }
    }

    fn owner(uid: &str, state: OwnerState) -> Owner {
        let reference = OwnerReference {
            uid: uid.into(),
            block_owner_deletion: Some(true),
            ..Default::default()
        };
        Owner { reference, state }
    }

    fn dependent(name: &str, blocks: bool) -> Dependent {
        Dependent { kind: 0, meta: meta(name, &[], false), blocks }
    }

    fn actions(view: &View) -> Vec<Action> {
        Reconciler.reconcile(view, at(9)).actions
    }

    #[test]
    fn dependents_are_omitted_only_if_they_do_not_affect_the_plan() {
        use OwnerState::{Absent, Solid, Waiting};
        let metas =
            ["other", ORPHAN, FOREGROUND].map(|f| [true, false].map(|d| meta("o", &[f], d)));
        let mut left_out = 0;
        for meta in metas.as_flattened() {
            for state in [Solid, Waiting, Absent] {
                let view = |dependents| View {
                    meta: meta.clone(),
                    owners: vec![owner("0", state)],
                    dependents,
                };
                let with = view(vec![dependent("d", true)]);
                let without = view(Vec::new());
                if !dependents_matter(meta, &with.owners) {
                    assert_eq!(actions(&with), actions(&without), "{with:?}");
                    left_out += 1;
                }
            }
        }
        assert_eq!(left_out, 6);
    }

    #[test]
    fn actions_follow_from_owner_states() {
        use OwnerState::{Absent, Foreign, Missing, Solid, Waiting};
        let reference = |uid: &str| owner(uid, Solid).reference;
        let cases: Vec<(Vec<OwnerState>, Vec<Dependent>, Vec<Action>)> = vec![
            (vec![], vec![], vec![]),
            (vec![Solid], vec![], vec![]),
            (vec![Missing], vec![], vec![Action::Verify(vec![reference("0")])]),
            (vec![Absent], vec![], vec![Action::Delete(Policy::Background)]),
            (vec![Absent, Solid], vec![], vec![Action::DropOwners(vec!["0".into()])]),
            (vec![Waiting], vec![], vec![Action::Delete(Policy::Background)]),
            (vec![Waiting], vec![dependent("d", true)], vec![Action::Delete(Policy::Foreground)]),
            (
                vec![Foreign],
                vec![],
                vec![Action::WarnForeign(reference("0")), Action::Verify(vec![reference("0")])],
            ),
        ];
        for (states, dependents, expected) in cases {
            let owners: Vec<_> =
                states.iter().enumerate().map(|(n, s)| owner(&n.to_string(), *s)).collect();
            let view = View { meta: meta("x", &[], false), owners, dependents };
            assert_eq!(actions(&view), expected, "{states:?}");
        }
    }

    #[test]
    fn ownership_cycle_is_unblocked() {
        let waiting =
            |name: &str| Dependent { kind: 0, meta: meta(name, &[FOREGROUND], true), blocks: true };
        let mut view = View {
            meta: meta("x", &[], false),
            owners: vec![owner("o", OwnerState::Waiting)],
            dependents: vec![waiting("d")],
        };
        assert_eq!(actions(&view), [Action::Unblock]);
        view.owners[0].reference.block_owner_deletion = Some(false);
        assert_eq!(actions(&view), [Action::Delete(Policy::Foreground)]);
        view.owners[0].state = OwnerState::Absent;
        assert_eq!(actions(&view), [Action::Delete(Policy::Background)]);
    }

    #[test]
    fn freed_returns_owners_that_are_no_longer_blocked() {
        let held = |owners: &[(&str, Option<bool>)]| ObjectMeta {
            owner_references: Some(
                owners
                    .iter()
                    .map(|(uid, blocks)| OwnerReference {
                        uid: (*uid).into(),
                        block_owner_deletion: *blocks,
                        ..Default::default()
                    })
                    .collect(),
            ),
            ..Default::default()
        };
        let old = held(&[("a", Some(true)), ("b", Some(true)), ("c", None), ("d", Some(true))]);
        let new = held(&[("a", Some(true)), ("b", Some(false)), ("e", Some(true))]);
        let found: Vec<_> = freed(&old, &new).map(|r| r.uid.as_str()).collect();
        assert_eq!(found, ["b", "d"]);
    }

    #[test]
    fn terminating_object_follows_its_finalizers() {
        let dependents = vec![dependent("a", true), dependent("b", false)];
        let view = |finalizer: &str, dependents: &[Dependent]| View {
            meta: meta("x", &[finalizer], true),
            owners: vec![],
            dependents: dependents.to_vec(),
        };
        let examine = |d: &Dependent| Action::Examine(Box::new(d.clone()));
        let orphan = |d: &Dependent| Action::Orphan(Box::new(d.clone()));
        let both: Vec<_> = dependents.iter().map(examine).collect();
        assert_eq!(actions(&view(FOREGROUND, &dependents)), both);
        let unblocked = vec![Action::RemoveFinalizer(FOREGROUND)];
        assert_eq!(actions(&view(FOREGROUND, &dependents[1..])), unblocked);
        let mut orphans: Vec<_> = dependents.iter().map(orphan).collect();
        orphans.push(Action::RemoveFinalizer(ORPHAN));
        assert_eq!(actions(&view(ORPHAN, &dependents)), orphans);
        assert_eq!(actions(&view("other", &dependents)), []);
    }
}
