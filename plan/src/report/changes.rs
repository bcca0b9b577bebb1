//! The objects that the user's requests write, and the objects that are deleted as a consequence.

use super::{Outcome, Writer};
use crate::object::{
    self, CLAIMS, DEPLOYMENTS, PODS, REPLICA_SETS, VOLUMES, reference, version_in,
};
use rkube_apiserver::plans::{Change, Key, Object};
use rkube_wire::diff::Diff;
use rkube_wire::plan::{self, Action};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The resources that the API server and the controllers maintain for themselves.
const BOOKKEEPING: [&str; 5] = [
    "events",
    "endpoints",
    "ipaddresses.networking.k8s.io",
    "controllerrevisions.apps",
    "endpointslices.discovery.k8s.io",
];

/// The net effect of the user's requests on one object.
pub struct Edit {
    pub action: Action,
    /// The object after the last request, or before its deletion.
    pub object: Arc<Object>,
    /// The object before the first request.
    pub before: Option<Arc<Object>>,
    pub diff: Diff,
}

/// The versions of an object before the first and after the last of some changes.
type Versions = (Option<Arc<Object>>, Option<Arc<Object>>);

/// Combines the changes of each object, in the order of the first change.
fn combine<'a>(changes: impl Iterator<Item = &'a Change>) -> Vec<Versions> {
    let mut positions: BTreeMap<&Key, usize> = BTreeMap::new();
    let mut combined: Vec<Versions> = Vec::new();
    for change in changes {
        let position = *positions.entry(&change.object().key).or_insert(combined.len());
        match combined.get_mut(position) {
            Some((_, after)) => after.clone_from(&change.after),
            None => combined.push((change.before.clone(), change.after.clone())),
        }
    }
    combined
}

/// The user's edits. Writes that change only a status, such as the charge of a quota, are left out.
pub fn of_user(outcome: &Outcome) -> Vec<Edit> {
    let is_edit = |change: &&Change| {
        let key = &change.object().key;
        let is_allocation = key.resource.starts_with("ipaddresses.");
        change.by_user && !is_allocation && !Key::is_internal(&key.resource)
    };
    let edit = |(before, after): Versions| {
        let Some(old) = before else {
            return Some(Edit {
                action: Action::Create,
                object: after?,
                before: None,
                diff: Diff::default(),
            });
        };
        let is_same = |new: &Object| new.header.uid == old.header.uid;
        let stays =
            |new: &Arc<Object>| !new.header.terminating || (is_same(new) && old.header.terminating);
        let Some(new) = after.filter(stays) else {
            // A pod that exists only in the copy may be evicted again, as in a drain of several nodes.
            let object = outcome.baseline.view.get(&old.key)?;
            return Some(Edit {
                action: Action::Delete,
                object,
                before: Some(old),
                diff: Diff::default(),
            });
        };
        let mut diff = Diff::between(&object::json(&old), &object::json(&new));
        // The server derives these labels of a Job from its UID.
        diff.fields.retain(|field| !field.path.contains("controller-uid"));
        let action = if is_same(&new) { Action::Update } else { Action::Replace };
        let edit = Edit { action, object: new, before: Some(old), diff };
        (action == Action::Replace || !edit.diff.is_empty()).then_some(edit)
    };
    combine(outcome.changes.iter().filter(is_edit)).into_iter().filter_map(edit).collect()
}

/// The objects of the baseline that are gone or have begun to terminate at the end.
pub fn deleted(outcome: &Outcome, is_wanted: impl Fn(&Key) -> bool) -> Vec<Arc<Object>> {
    let changes = outcome.changes.iter().filter(|change| is_wanted(&change.object().key));
    combine(changes)
        .into_iter()
        .filter_map(|(before, _)| before)
        .filter(|old| {
            version_in(&outcome.end, old)
                .is_none_or(|new| new.header.terminating && !old.header.terminating)
        })
        .collect()
}

pub fn write(outcome: &Outcome, edits: &[Edit], writer: &mut Writer) {
    for edit in edits {
        let is_readable =
            edit.before.iter().chain([&edit.object]).all(|o| outcome.fork.may_read(o));
        let change = plan::Change {
            object: reference(&edit.object),
            action: edit.action,
            diff: if is_readable { edit.diff.clone() } else { Diff::default() },
            diff_hidden: !is_readable && !edit.diff.is_empty(),
        };
        // The user has named the object, so the entry needs no permission.
        writer.add(|report| &mut report.changes, &[], change);
    }

    let is_removal = |edit: &&Edit| matches!(edit.action, Action::Delete | Action::Replace);
    let requested: BTreeSet<&Key> =
        edits.iter().filter(is_removal).map(|e| &e.object.key).collect();
    let is_listed = |key: &Key| {
        let resource = &*key.resource;
        let is_elsewhere = [PODS, CLAIMS, VOLUMES].contains(&resource) || requested.contains(key);
        !is_elsewhere && !BOOKKEEPING.contains(&resource) && !resource.starts_with("rkube/")
    };
    for object in deleted(outcome, is_listed) {
        let is_revision = *object.key.resource == *REPLICA_SETS
            && *outcome.workload_of(&object).key.resource == *DEPLOYMENTS;
        if !is_revision {
            writer.add(|report| &mut report.deleted, &[&object], reference(&object));
        }
    }
}
