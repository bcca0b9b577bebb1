//! Tests the credentials for a registry, and stores them for later commands.

pub use super::credentials::{Storage, registry_of_server, store};

use super::{call, route};
use crate::build::choose_node;
use crate::context::Context;
use crate::error::{Error, Result};
use crate::scope::Scope;
use http::Method;
use rkube_api::extensions::images::LoginRequest;

/// The result of a test that the registry has not rejected.
pub enum Verdict {
    Accepted,
    /// No node could contact the registry for this user. Holds the cause.
    Untested(Error),
}

/// Tests credentials on a node, because the nodes pull and push, with their own certificates and proxies.
///
/// # Errors
/// The registry has rejected the credentials, or the node cannot reach it.
pub async fn test(ctx: &Context, request: &LoginRequest) -> Result<Verdict> {
    let path = match login_path(ctx).await {
        Ok(path) => path,
        Err(cause) => return Ok(Verdict::Untested(cause)),
    };
    match call(ctx, Method::POST, &path, Some(request)).await {
        Ok(_) => Ok(Verdict::Accepted),
        Err(Error::Image(cause)) => {
            Err(Error::msg(format!("failed to log in to {}: {cause}", request.registry)))
        }
        Err(cause) => Ok(Verdict::Untested(cause)),
    }
}

async fn login_path(ctx: &Context) -> Result<String> {
    if Scope::of(ctx).await? != Scope::Cluster {
        return Err(Error::msg("nodes test credentials only for an administrator"));
    }
    route(ctx, &choose_node(ctx).await?, "login").await
}
