//! Folds the writes of controllers under the change that caused them.
//!
//! A write does not record its cause, so the cause is inferred. Objects that owner references connect form a family. A
//! controller's write belongs to the latest change in its family, unless the family has been idle since then. A write
//! without such a cause, for example the first one after a node has failed, starts an entry of its own.

use super::{Change, Effect, Operation, Origin};
use jiff::{SignedDuration, Timestamp};
use std::collections::{BTreeMap, HashMap};

/// After this time without a write, a change has no further effects.
const IDLE_TIMEOUT: SignedDuration = SignedDuration::from_mins(2);
/// Owner references can form a cycle.
const MAX_OWNER_DEPTH: usize = 8;

/// A write before folding.
#[derive(Clone, Debug, Default)]
pub struct Write {
    pub change: Change,
    /// The UID of the object's owner, if it has one.
    pub owner: Option<String>,
}

/// A change that collects effects.
struct Entry<'a> {
    index: usize,
    last_write: Timestamp,
    /// Whether each object was created and whether it was deleted, by kind, resource and UID.
    objects: BTreeMap<(&'a str, &'a str, &'a str), (bool, bool)>,
}

/// Folds writes that are ordered from newest to oldest. Returns the index and the effects of each write that remains, in
/// the same order.
pub fn fold(writes: &[Write]) -> Vec<(usize, Vec<Effect>)> {
    let owners: HashMap<&str, &str> =
        writes.iter().filter_map(|w| Some((&*w.change.object.uid, w.owner.as_deref()?))).collect();
    let mut entries: Vec<Entry<'_>> = Vec::new();
    let mut by_family: HashMap<&str, usize> = HashMap::new();
    // The creation and the deletion of a namespace have effects on objects without an owner.
    let mut by_namespace: HashMap<&str, usize> = HashMap::new();
    for (index, Write { change, .. }) in writes.iter().enumerate().rev() {
        let object = &change.object;
        let lineage = std::iter::successors(Some(&*object.uid), |uid| owners.get(uid).copied());
        let family = lineage.take(MAX_OWNER_DEPTH).last().unwrap_or_default();
        let candidates = [by_family.get(family), by_namespace.get(&*object.namespace)];
        let cause = candidates.into_iter().flatten().copied().filter(|entry| {
            change.origin == Origin::Controller
                && change.time.duration_since(entries[*entry].last_write) <= IDLE_TIMEOUT
        });
        let Some(cause) = cause.max() else {
            by_family.insert(family, entries.len());
            if object.kind == "Namespace" && change.operation != Operation::Update {
                by_namespace.insert(&object.name, entries.len());
            }
            entries.push(Entry { index, last_write: change.time, objects: BTreeMap::new() });
            continue;
        };
        let entry = &mut entries[cause];
        entry.last_write = change.time;
        // The status of the changed object itself is not worth a mention.
        let is_same = writes[entry.index].change.object.uid == object.uid;
        if !is_same || change.operation == Operation::Delete {
            let key = (&*object.kind, &*object.resource, &*object.uid);
            let (created, deleted) = entry.objects.entry(key).or_default();
            *created |= change.operation == Operation::Create;
            *deleted |= change.operation == Operation::Delete;
        }
    }
    entries.iter().rev().map(|entry| (entry.index, effects(entry))).collect()
}

fn effects(entry: &Entry<'_>) -> Vec<Effect> {
    let mut effects: BTreeMap<(&str, &str), Effect> = BTreeMap::new();
    for (&(kind, resource, _), &(created, deleted)) in &entry.objects {
        let effect = effects.entry((kind, resource)).or_insert_with(|| Effect {
            kind: kind.into(),
            resource: resource.into(),
            ..Effect::default()
        });
        effect.created += usize::from(created);
        effect.deleted += usize::from(deleted);
        effect.updated += usize::from(!created && !deleted);
    }
    effects.into_values().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::ObjectRef;
    use Operation::{Create, Delete, Terminate, Update};
    use Origin::{Autoscaler, Controller, User};

    /// Folds writes given from oldest to newest as second, origin, operation, `Kind/uid` and the owner's UID.
    fn folded(writes: &[(i64, Origin, Operation, &str, &str)]) -> Vec<String> {
        let write = |&(second, origin, operation, object, owner): &(i64, _, _, &str, &str)| {
            let (kind, name) = object.split_once('/').unwrap();
            let object = ObjectRef {
                resource: format!("{}s", kind.to_lowercase()),
                kind: kind.into(),
                namespace: if kind == "Namespace" { "" } else { "shop" }.into(),
                name: name.into(),
                uid: name.into(),
                ..ObjectRef::default()
            };
            let time = Timestamp::from_second(second).unwrap();
            let change = Change { time, origin, operation, object, ..Change::default() };
            Write { change, owner: (!owner.is_empty()).then(|| owner.into()) }
        };
        let writes: Vec<Write> = writes.iter().rev().map(write).collect();
        let line = |(index, effects): (usize, Vec<Effect>)| {
            let effects: Vec<String> = effects.iter().map(Effect::to_string).collect();
            format!("{}: {}", writes[index].change.object, effects.join(", "))
        };
        fold(&writes).into_iter().rev().map(line).collect()
    }

    #[test]
    fn writes_of_controllers_fold_under_the_latest_change_of_their_family() {
        let lines = folded(&[
            (0, User, Update, "Deployment/web", ""),
            (1, User, Update, "ConfigMap/other", ""),
            (1, Controller, Create, "ReplicaSet/new", "web"),
            (2, Controller, Create, "Pod/b", "new"),
            (3, Controller, Update, "Pod/b", "new"),
            (4, Controller, Update, "ReplicaSet/old", "web"),
            (5, Controller, Delete, "Pod/a", "old"),
            (6, Controller, Update, "Deployment/web", ""),
            (7, Autoscaler, Update, "Deployment/web", ""),
            (8, Controller, Create, "Pod/c", "new"),
            (9, User, Terminate, "Pod/c", "new"),
            (10, Controller, Create, "Pod/d", "new"),
            (11, Controller, Delete, "Pod/c", "new"),
            (900, Controller, Terminate, "Pod/d", "new"),
            (901, Controller, Create, "Pod/e", "new"),
        ]);
        assert_eq!(
            lines,
            [
                "deployment/web: replaced 1 pod, created 1 replicaset, updated 1 replicaset",
                "configmap/other: ",
                "deployment/web: created 1 pod",
                "pod/c: replaced 1 pod",
                "pod/d: created 1 pod",
            ]
        );
    }

    #[test]
    fn deletion_of_a_namespace_collects_its_content_and_owner_cycles_terminate() {
        let lines = folded(&[
            (0, User, Terminate, "Namespace/shop", ""),
            (1, Controller, Delete, "ConfigMap/a", "b"),
            (2, Controller, Delete, "ConfigMap/b", "a"),
        ]);
        assert_eq!(lines, ["namespace/shop: deleted 2 configmaps"]);
    }
}
