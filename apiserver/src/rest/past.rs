//! Get and list at an earlier time.

use super::list::{self, ContinueToken, Page};
use super::options::ListOptions;
use super::respond::respond;
use crate::context::Cx;
use crate::core::Core;
use crate::crd::versions;
use crate::history::{self, Access};
use crate::http::body::Body;
use crate::object::key_of;
use http::{Response, StatusCode};
use jiff::Timestamp;
use rkube_api::ApiError;
use rkube_api::registry::Kind;
use rkube_store::{Object, Scope};
use std::sync::Arc;

/// Handles an authorized get or list.
///
/// # Errors
///
/// 410 if the time is not retained, or is before the creation of the namespace.
pub async fn read(
    api: &Core,
    cx: &Cx,
    kind: &Arc<Kind>,
    access: &Access,
    time: Timestamp,
) -> Result<Response<Body>, ApiError> {
    if cx.query.text("resourceVersion").is_some() {
        return Err(ApiError::bad_request("resourceVersion cannot be combined with a time"));
    }
    if kind.store_resource() == "secrets" {
        cx.warn(["the history has no values of Secrets: data and annotations are empty".into()]);
    }
    if !cx.info.named {
        list::check_shape(cx, kind)?;
        return list::respond_page(api, cx, kind, page(api, cx, kind, access, time).await?);
    }
    let scope = Scope::object(&key_of(kind, &cx.info.namespace, &cx.info.name));
    let object = history::objects_at(access, scope, time).await?.objects.pop();
    let missing = || ApiError::not_found(&kind.group, &kind.plural, &cx.info.name);
    let object = versions::to_served_one(&api.webhooks, kind, object.ok_or_else(missing)?).await?;
    respond(cx, kind, StatusCode::OK, &*history::mark_redacted(object)?)
}

async fn page(
    api: &Core,
    cx: &Cx,
    kind: &Kind,
    access: &Access,
    time: Timestamp,
) -> Result<Page, ApiError> {
    let ListOptions { selection, limit, continue_token, .. } = ListOptions::parse(kind, cx, false)?;
    let scope = selection.scope(kind, &cx.info.namespace, None);
    // The time determines the revision, so only the position in a token counts.
    let after = continue_token.map(|token| list::read_continue(&token, &scope)).transpose()?;
    let past = history::objects_at(access, scope, time).await?;
    if past.hidden > 0 {
        let hidden = past.hidden;
        cx.warn([format!("objects hidden because their namespace was created again: {hidden}")]);
    }
    let mut objects = past.objects;
    objects.retain(|object| after.as_ref().is_none_or(|(_, after)| object.key > *after));
    let mut objects: Vec<Arc<Object>> = versions::to_served(&api.webhooks, kind, objects).await?;
    objects.retain(|object| selection.matches(kind, object));
    let mut continue_token = None;
    if limit > 0 && objects.len() > limit {
        objects.truncate(limit);
        continue_token =
            Some(ContinueToken::encode(past.revision as i64, &objects[limit - 1].key, 0, None));
    }
    let objects = objects.into_iter().map(history::mark_redacted).collect::<Result<_, _>>()?;
    Ok(Page { objects, revision: past.revision, continue_token, remaining: None })
}
