//! Delegated authentication and authorization for non-administrators, as upstream, so that monitoring can scrape agents
//! directly. The API server reviews the token and the access.

use super::handler::{Body, text};
use crate::caller::Caller;
use crate::context::Context;
use http::{HeaderMap, Response, StatusCode, header};
use k8s_openapi::api::authentication::v1::{TokenReview, TokenReviewSpec};
use k8s_openapi::api::authorization::v1::{
    ResourceAttributes, SubjectAccessReview, SubjectAccessReviewSpec,
};
use kube::api::{Api, PostParams};

/// The node subresources that authorize reading a path; any one suffices. Empty for admin-only paths.
pub fn subresources(path: &str) -> &'static [&'static str] {
    match path.split('/').nth(1) {
        Some("metrics") => &["metrics"],
        Some("stats") => &["stats"],
        Some("logs") => &["log"],
        Some("healthz") => &["healthz", "proxy"],
        Some("pods" | "runningpods") => &["pods", "proxy"],
        _ => &[],
    }
}

/// Authorizes a caller to read one of these subresources of this node.
///
/// # Errors
/// The response: 401 if unauthenticated, 403 if unauthorized, 500 if a review fails.
pub async fn authorize(
    context: &Context,
    caller: &Caller,
    headers: &HeaderMap,
    subresources: &[&str],
) -> Result<(), Response<Body>> {
    let failed = |error: kube::Error| text(StatusCode::INTERNAL_SERVER_ERROR, error.to_string());
    let caller = match bearer(headers) {
        _ if caller.is_authenticated() => Some(caller.clone()),
        Some(token) => review(context, token).await.map_err(failed)?,
        None => None,
    };
    let Some(caller) = caller else { return Err(text(StatusCode::UNAUTHORIZED, "Unauthorized")) };
    let user = caller.user.clone();
    for subresource in subresources {
        if is_allowed(context, caller.clone(), subresource).await.map_err(failed)? {
            return Ok(());
        }
    }
    let subresource = subresources.join(" ");
    let why = format!(
        "Forbidden (user={user}, verb=get, resource=nodes, subresource(s)=[{subresource}])\n"
    );
    Err(text(StatusCode::FORBIDDEN, why))
}

fn bearer(headers: &HeaderMap) -> Option<&str> {
    let (scheme, token) = headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim()).filter(|token| !token.is_empty())
}

/// Authenticates a token with a TokenReview; `None` if it is invalid.
async fn review(context: &Context, token: &str) -> kube::Result<Option<Caller>> {
    let spec = TokenReviewSpec { token: token.to_owned(), ..TokenReviewSpec::default() };
    let review = TokenReview { spec, ..TokenReview::default() };
    let reviews: Api<TokenReview> = Api::all(context.client.clone());
    let status = reviews.create(&PostParams::default(), &review).await?.status.unwrap_or_default();
    if status.authenticated != Some(true) {
        return Ok(None);
    }
    Ok(status.user.map(|user| Caller {
        user: user.username.unwrap_or_default(),
        groups: user.groups.unwrap_or_default(),
    }))
}

async fn is_allowed(context: &Context, caller: Caller, subresource: &str) -> kube::Result<bool> {
    let attributes = ResourceAttributes {
        verb: Some("get".into()),
        version: Some("v1".into()),
        resource: Some("nodes".into()),
        subresource: Some(subresource.into()),
        name: Some(context.config.node_name.clone()),
        ..ResourceAttributes::default()
    };
    let spec = SubjectAccessReviewSpec {
        user: Some(caller.user),
        groups: Some(caller.groups),
        resource_attributes: Some(attributes),
        ..SubjectAccessReviewSpec::default()
    };
    let review = SubjectAccessReview { spec, ..SubjectAccessReview::default() };
    let reviews: Api<SubjectAccessReview> = Api::all(context.client.clone());
    let response = reviews.create(&PostParams::default(), &review).await?;
    Ok(response.status.is_some_and(|status| status.allowed))
}
