//! Converts the journal's changes to those of the API: who is behind a write, and which fields it changed.

use super::access::time_of;
use rkube_api::extensions::annotations;
use rkube_api::object::is_terminating;
use rkube_store::{self as store, JournalError, JournalReader, Object, Versions};
use rkube_wire::diff::{Diff, HIDDEN};
use rkube_wire::history::{Author, Change, ObjectRef, Operation, Origin};
use serde_json::Value;

/// The users that the control plane writes as.
const CONTROL_PLANE: [&str; 4] =
    ["system:kube-controller-manager", "system:kube-scheduler", "rkube-apiserver", "rkube-status"];

/// Converts a change without reading its object. [`add_fields`] may still find that a controller is its origin.
pub fn outline(change: &store::Change, kind: &str) -> Change {
    let key = &change.key;
    let (resource, group) = key.resource.split_once('.').unwrap_or((&key.resource, ""));
    let author = change.author.as_ref().map(|author| Author {
        user: author.user.clone(),
        impersonator: author.impersonator.clone(),
        client: author.client.clone(),
    });
    Change {
        revision: change.revision,
        time: time_of(change.time),
        author: author.unwrap_or_default(),
        origin: origin(change.author.as_ref(), !change.owners.is_empty()),
        operation: match change.operation {
            store::Operation::Create => Operation::Create,
            store::Operation::Update => Operation::Update,
            store::Operation::Delete => Operation::Delete,
        },
        object: ObjectRef {
            group: group.into(),
            resource: resource.into(),
            kind: kind.into(),
            namespace: key.namespace.to_string(),
            name: key.name.to_string(),
            uid: change.uid.clone(),
        },
        ..Change::default()
    }
}

fn origin(author: Option<&store::Author>, is_owned: bool) -> Origin {
    let Some(author) = author else {
        return if is_owned { Origin::Controller } else { Origin::User };
    };
    // A person must not be able to hide a change among those of a controller.
    let is_component = author.impersonator.is_empty()
        && (CONTROL_PLANE.contains(&&*author.user) || author.user.starts_with("system:node:"));
    match (is_component, author.subresource.as_str()) {
        (true, "scale") => Origin::Autoscaler,
        (true, _) | (_, "status") => Origin::Controller,
        (false, _) => Origin::User,
    }
}

/// Decodes an object of the journal; null for none.
pub fn decode(object: Option<&Object>) -> Result<Value, JournalError> {
    let Some(object) = object else { return Ok(Value::Null) };
    serde_json::from_slice(&object.json()).map_err(|error| {
        JournalError::Damaged(format!("failed to decode {:?}: {error}", object.key))
    })
}

/// Completes an outline with the changed fields. Returns the object before and after the change.
pub fn add_fields(
    journal: &JournalReader,
    stored: &store::Change,
    change: &mut Change,
) -> Result<[Value; 2], JournalError> {
    let versions = journal.versions(stored)?;
    let before = decode(versions.before.as_deref())?;
    let mut after = decode(versions.after.as_deref())?;
    if change.operation != Operation::Update {
        return Ok([before, after]);
    }
    if is_terminating(&after) && !is_terminating(&before) {
        change.operation = Operation::Terminate;
        return Ok([before, after]);
    }
    mark_changed_values(&mut after, &versions);
    change.diff = Diff::between(&before, &after);
    if change.diff.is_empty() {
        change.origin = Origin::Controller;
        change.diff = Diff::with_status(&before, &after);
    } else if change.author.user == "rkube-volumes" && change.author.impersonator.is_empty() {
        // This component executes the operations of users, and also maintains the status of volumes and claims.
        let [old, new] = [&before, &after].map(without_status_annotations);
        if Diff::between(&old, &new).is_empty() {
            change.origin = Origin::Controller;
        }
    }
    Ok([before, after])
}

/// The map of annotations is always present in the result, so that an object's first status is no difference.
fn without_status_annotations(object: &Value) -> Value {
    let mut settings = object["metadata"]["annotations"].as_object().cloned().unwrap_or_default();
    settings.retain(|key, _| !annotations::is_status(key));
    let mut object = object.clone();
    object["metadata"]["annotations"] = settings.into();
    object
}

/// Makes the values of a Secret differ where they differed before the journal emptied them.
fn mark_changed_values(after: &mut Value, versions: &Versions) {
    for key in &versions.changed_keys {
        after["data"][key] = HIDDEN.into();
    }
    for key in &versions.changed_annotations {
        after["metadata"]["annotations"][key] = HIDDEN.into();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_components_and_status_writes_count_as_controllers() {
        let of = |user: &str, impersonator: &str, subresource: &str| {
            let [user, impersonator, subresource] =
                [user, impersonator, subresource].map(Into::into);
            origin(
                Some(&store::Author { user, impersonator, subresource, ..Default::default() }),
                true,
            )
        };
        assert_eq!(of("system:kube-controller-manager", "", ""), Origin::Controller);
        assert_eq!(of("system:kube-controller-manager", "", "scale"), Origin::Autoscaler);
        assert_eq!(of("system:kube-controller-manager", "eve", ""), Origin::User);
        assert_eq!(of("system:serviceaccount:db:operator", "", ""), Origin::User);
        assert_eq!(of("system:serviceaccount:db:operator", "", "status"), Origin::Controller);
    }
}
