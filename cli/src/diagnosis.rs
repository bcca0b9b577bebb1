//! Runs the rules of `rkube-why` against a server.

use crate::client::{Http, JSON};
use crate::context::Context;
use crate::error::Result;
use http::Method;
use rkube_why::source::{ReadError, with_node_timeout};
use rkube_why::{Options, Report, Source};

/// Finds everything that is wrong in a namespace, or in the cluster, including custom resources.
pub async fn survey(ctx: &Context, scope: Option<&str>, options: &Options) -> Result<Report> {
    let http = ctx.http().await?;
    // A misspelled namespace must not look healthy.
    if let Some(name) = scope {
        match http.get(&rkube_api::kinds::NAMESPACE.path("", name)).await {
            Err(error) if !error.is_forbidden() => return Err(error),
            _ => {}
        }
    }
    Ok(rkube_why::survey(http, scope, ctx.resources().await?, options).await)
}

impl Source for Http {
    async fn get(&self, path: &str, accept: &str) -> Result<Vec<u8>, ReadError> {
        let request = self.bytes(Method::GET, path, accept, JSON, Vec::new());
        let response = with_node_timeout(path, request).await?;
        response.map(Vec::from).map_err(|error| {
            ReadError::new(error.status().map(|status| status.code), error.unprefixed())
        })
    }
}
