//! The requests that the API server of a plan serves. It shares the real server's keys and its routes to nodes, so it
//! accepts only requests that are known to read and write nothing but its own store.

use crate::aggregation;
use crate::core::Core;
use crate::http::plan_path;
use crate::http::request_info::RequestInfo;
use crate::sandbox::{self, Sandbox};
use rkube_api::ApiError;

/// The subresources that only read and write stored objects.
const SUBRESOURCES: [&str; 9] = [
    "",
    "approval",
    "binding",
    "ephemeralcontainers",
    "eviction",
    "finalize",
    "resize",
    "scale",
    "status",
];

/// Rejects a request that would have an effect outside the copy, whether a user or a component sends it.
///
/// # Errors
/// 400. The rejection of a user's request is also recorded for the report.
pub fn check(api: &Core, sandbox: &Sandbox, info: &RequestInfo) -> Result<(), ApiError> {
    let Some(why) = reason_to_skip(api, info) else { return Ok(()) };
    let what = if info.is_resource { info.full_resource() } else { info.path.clone() };
    let error = ApiError::bad_request(format!("{what} is not simulated in a plan: {why}"));
    if sandbox::is_user() {
        sandbox.skip(format!("the request for {what}"), why);
    }
    Err(error)
}

fn reason_to_skip(api: &Core, info: &RequestInfo) -> Option<&'static str> {
    if !info.is_resource {
        return (!plan_path::is_api(&info.path)).then_some("a plan serves only API objects");
    }
    let kind = api.registry.resource(&info.group, &info.version, &info.resource);
    let reviews_token = info.group == "authentication.k8s.io" && info.resource == "tokenreviews";
    if reviews_token || info.subresource == "token" {
        Some("a plan neither issues nor verifies credentials")
    } else if aggregation::remote_for_path(api, &info.path).is_some() {
        Some("a plan does not connect to aggregated API servers")
    } else if kind.is_some_and(|kind| kind.computed) || !SUBRESOURCES.contains(&&*info.subresource)
    {
        Some("a plan does not connect to nodes, pods or members")
    } else {
        None
    }
}
