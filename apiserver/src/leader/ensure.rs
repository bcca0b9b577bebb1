//! Objects that have to be there.

use crate::context::Cx;
use crate::core::Core;
use crate::{object, rest};
use rkube_api::{ApiError, Reason};
use serde_json::Value;
use std::sync::Arc;

/// Creates an object unless it is there.
///
/// # Errors
/// What refused it.
pub async fn ensure(
    api: &Arc<Core>,
    term: u64,
    resource: (&str, &str, &str),
    namespace: &str,
    object: Value,
) -> Result<(), ApiError> {
    let kind = api.kind(resource)?;
    let name = rkube_api::meta::metadata_str(&object, "name");
    if api.storage.view().get(&object::key_of(kind, namespace, name)).is_some() {
        return Ok(());
    }
    let cx = Cx::own(resource, namespace)?.in_term(Some(term));
    // Many are joined in one future, which would hold each with all that a create needs.
    match Box::pin(rest::create_value(api, &cx, kind, object, false, false)).await {
        Err(error) if error.reason != Reason::AlreadyExists => Err(error),
        _ => Ok(()),
    }
}

/// Changes an object that is there.
///
/// # Errors
/// What refused it.
pub async fn amend(
    api: &Arc<Core>,
    term: u64,
    resource: (&str, &str, &str),
    (namespace, name): (&str, &str),
    change: &(dyn Fn(&mut Value) + Sync),
) -> Result<(), ApiError> {
    let mut cx = Cx::own(resource, namespace)?.in_term(Some(term));
    cx.info.name = name.to_owned();
    Box::pin(rest::change_main(api, &cx, api.kind(resource)?, |old| {
        let mut new = old.clone();
        change(&mut new);
        Ok(new)
    }))
    .await
}
