//! The objects at an earlier time.

use super::access::{Access, namespace_of};
use jiff::{SignedDuration, Timestamp};
use rkube_api::ApiError;
use rkube_store::{Key, NewObject, Object, Scope};
use rkube_wire::history::REDACTED_ANNOTATION;
use serde_json::Value;
use std::sync::Arc;

/// A client computes times with its own clock. Times this far in the future mean the present.
const MAX_CLOCK_SKEW: SignedDuration = SignedDuration::from_mins(1);

/// The objects of a scope at one revision.
pub struct Past {
    pub revision: u64,
    /// In key order.
    pub objects: Vec<Arc<Object>>,
    /// How many objects were left out because they belong to an earlier namespace of the same name.
    pub hidden: usize,
}

fn reject_future(time: Timestamp) -> Result<(), ApiError> {
    let now = Timestamp::now();
    if time.duration_since(now) > MAX_CLOCK_SKEW {
        Err(ApiError::bad_request(format!("{time:.0} is in the future: it is {now:.0}")))
    } else {
        Ok(())
    }
}

/// Checks that the journal reaches back to a time.
///
/// # Errors
///
/// 400 for the future, 410 for a time that is not retained.
pub async fn check_time(access: &Access, time: Timestamp) -> Result<(), ApiError> {
    reject_future(time)?;
    access.read(move |journal, _| journal.revision_at(time.as_microsecond()).map(drop)).await
}

/// Reads the objects of an authorized scope. Secrets have no values.
///
/// # Errors
///
/// As [`check_time`], and 410 for a time before the creation of the scope's namespace.
pub async fn objects_at(access: &Access, scope: Scope, time: Timestamp) -> Result<Past, ApiError> {
    reject_future(time)?;
    let namespace = scope.namespace.as_deref();
    let name = scope.name.as_deref();
    let key = Key::new(&scope.resource, namespace.unwrap_or(""), name.unwrap_or(""));
    let namespace = namespace_of(&key).to_owned();
    let read = access.read(move |journal, access| {
        let revision = journal.revision_at(time.as_microsecond())?;
        let mut objects: Vec<Arc<Object>> = if scope.namespace.is_some() && scope.name.is_some() {
            // A single object can often be read from before a gap.
            journal.object_at(&key, revision)?.into_iter().collect()
        } else {
            journal.view_at(&scope, revision)?.range(&scope, None).collect()
        };
        let total = objects.len();
        objects.retain(|object| access.first_revision(namespace_of(&object.key)) <= revision);
        Ok(Past { revision, hidden: total - objects.len(), objects })
    });
    let past = read.await?;
    if past.revision < access.first_revision(&namespace) {
        return Err(ApiError::expired(format!(
            "the namespace {namespace:?} was created after {time:.0}, and its history starts at its creation"
        )));
    }
    Ok(past)
}

/// Annotates a Secret from the journal, so that its empty values are not taken for real ones. Other objects are returned
/// unchanged.
///
/// # Errors
///
/// 500 if the Secret is not valid JSON.
pub fn mark_redacted(object: Arc<Object>) -> Result<Arc<Object>, ApiError> {
    if &*object.key.resource != "secrets" {
        return Ok(object);
    }
    let mut value: Value = serde_json::from_slice(&object.json()).map_err(ApiError::internal)?;
    value["metadata"]["annotations"][REDACTED_ANNOTATION] = "true".into();
    let new = NewObject::encode(&value, object.header.clone()).map_err(ApiError::internal)?;
    Ok(Arc::new(Object::place(object.key.clone(), &new, object.created_revision, object.revision)))
}
