//! Runs the rules of `rkube-why` against a server.

use crate::client::{Http, JSON};
use crate::context::Context;
use crate::discovery::ApiResource;
use crate::error::Result;
use http::Method;
use rkube_why::source::ReadError;
use rkube_why::{Options, Report, Source};
use std::collections::BTreeMap;
use std::time::Duration;

/// How long a node may take to send a log or its diagnostics, for which it may query a registry.
const NODE_TIMEOUT: Duration = Duration::from_secs(5);
/// The group of rkube's built-in kinds, one of which is a view of all pods.
const OWN_GROUP: &str = "rkube.dev";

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
    let is_custom = |resource: &&ApiResource| {
        resource.group.contains('.')
            && !resource.group.ends_with(".k8s.io")
            && resource.group != OWN_GROUP
            && resource.verbs.iter().any(|verb| verb == "watch")
            && (resource.namespaced || scope.is_none())
    };
    let mut custom = BTreeMap::new();
    for resource in ctx.resources().await?.iter().filter(is_custom) {
        let name = format!("{}.{}", resource.plural, resource.group);
        custom.entry(name).or_insert_with(|| resource.collection(scope));
    }
    Ok(rkube_why::survey(http, scope.unwrap_or_default(), &Vec::from_iter(custom), options).await)
}

impl Source for Http {
    async fn get(&self, path: &str, accept: &str) -> Result<Vec<u8>, ReadError> {
        let request = self.bytes(Method::GET, path, accept, JSON, Vec::new());
        let response = match path.contains("?container=") {
            true => tokio::time::timeout(NODE_TIMEOUT, request)
                .await
                .map_err(|_| ReadError::Failed("the node did not respond".into()))?,
            false => request.await,
        };
        response.map(Vec::from).map_err(|error| match error.status().map(|status| status.code) {
            Some(403) => ReadError::Forbidden,
            Some(404) => ReadError::NotFound,
            _ => ReadError::Failed(error.unprefixed()),
        })
    }
}
