//! Lists objects in all namespaces that the user may read.
//!
//! # Guarantees
//!
//! Only a denial omits a namespace. Any other failure fails the list, so that no caller takes it for an absence.
//!
//! # Assumptions
//!
//! No request tells a user in which namespaces they have a role. A user who may not list namespaces has roles only in
//! those of their kubeconfig's contexts, and in those that the caller suggests.

use futures::future::try_join_all;
use rkube_api::kinds::{self, Kind};
use rkube_api::meta::ACCEPT_METADATA;
use rkube_api::object::{list, name};
use rkube_cli::client::{JSON, query};
use rkube_cli::context::Context;
use rkube_cli::error::Result;
use serde_json::Value;
use std::collections::BTreeSet;

/// A request for the objects of one kind.
pub struct Search {
    pub kind: Kind,
    query: String,
    accept: &'static str,
}

impl Search {
    /// `selector` is a label selector, and may be empty.
    pub fn new(kind: Kind, selector: &str) -> Self {
        Search { kind, query: query(&[("labelSelector", selector.to_owned())]), accept: JSON }
    }

    pub fn only_metadata(self) -> Self {
        Search { accept: ACCEPT_METADATA, ..self }
    }

    /// The objects of one namespace. An empty name stands for all, and needs a permission for the whole cluster.
    pub async fn within(&self, ctx: &Context, namespace: &str) -> Result<Vec<Value>> {
        let path = self.kind.collection(namespace) + &self.query;
        Ok(self.kind.items(ctx.http().await?.get_as(&path, self.accept).await?))
    }

    /// The objects that the user may read. `suggested` are namespaces in which they may have a role.
    pub async fn everywhere(&self, ctx: &Context, suggested: &[String]) -> Result<Vec<Value>> {
        if let Some(objects) = unless_denied(self.within(ctx, "").await)? {
            return Ok(objects);
        }
        let namespaces = known_namespaces(ctx, suggested).await?;
        let lists = namespaces.iter().map(async |namespace| {
            unless_denied(self.within(ctx, namespace).await).map(Option::unwrap_or_default)
        });
        Ok(try_join_all(lists).await?.concat())
    }
}

/// `None` if the user lacks the permission.
pub fn unless_denied<T>(response: Result<T>) -> Result<Option<T>> {
    match response {
        Err(error) if error.is_forbidden() => Ok(None),
        response => response.map(Some),
    }
}

async fn known_namespaces(ctx: &Context, suggested: &[String]) -> Result<BTreeSet<String>> {
    let search = Search::new(kinds::NAMESPACE, "").only_metadata();
    if let Some(listed) = unless_denied(search.within(ctx, "").await)? {
        return Ok(listed.iter().map(|namespace| name(namespace).to_owned()).collect());
    }
    let contexts = list(&ctx.kubeconfig().await?.value["contexts"]).iter();
    let of_contexts = contexts.filter_map(|entry| entry["context"]["namespace"].as_str());
    let mut known = BTreeSet::from_iter(of_contexts.map(String::from));
    known.extend(suggested.iter().cloned());
    known.remove("");
    Ok(known)
}
