//! Idempotent helpers that create and update the objects that the leader maintains.

use crate::context::Cx;
use crate::core::Core;
use crate::{object, rest};
use rkube_api::{ApiError, Reason};
use serde_json::Value;
use std::sync::Arc;

/// Creates an object unless it exists.
pub async fn ensure(
    api: &Arc<Core>,
    term: u64,
    resource: (&str, &str, &str),
    namespace: &str,
    object: Value,
) -> Result<(), ApiError> {
    let kind = api.kind(resource)?;
    let name = rkube_api::object::name(&object);
    if api.storage.view().get(&object::key_of(kind, namespace, name)).is_some() {
        return Ok(());
    }
    let cx = Cx::own(resource, namespace)?.in_term(Some(term));
    // Boxed, because many calls are joined in one future, which would otherwise hold the full state of each create
    // inline.
    match Box::pin(rest::create_value(api, &cx, kind, object, false, false)).await {
        Err(error) if error.reason != Reason::AlreadyExists => Err(error),
        _ => Ok(()),
    }
}

/// Updates an existing object.
pub async fn amend(
    api: &Arc<Core>,
    term: u64,
    resource: (&str, &str, &str),
    (namespace, name): (&str, &str),
    change: &(dyn Fn(&mut Value) + Sync),
) -> Result<(), ApiError> {
    let kind = api.kind(resource)?;
    let changed = |old: &Value| {
        let mut new = old.clone();
        change(&mut new);
        new
    };
    let stored = api.storage.view().get(&object::key_of(kind, namespace, name));
    let stored = stored.and_then(|object| serde_json::from_slice::<Value>(&object.json()).ok());
    // Skip no-op updates, so that a user's admission webhook or policy cannot block startup.
    if stored.is_some_and(|old| changed(&old) == old) {
        return Ok(());
    }
    let mut cx = Cx::own(resource, namespace)?.in_term(Some(term));
    cx.info.name = name.to_owned();
    Box::pin(rest::change_main(api, &cx, kind, |old| Ok(changed(old)))).await
}
