//! Adds built images to the catalog of the cluster or of a tenant's namespace, and removes names from it.

use super::{call, decode, route};
use crate::client::escape;
use crate::context::Context;
use crate::error::{Error, Result};
use crate::scope::Scope;
use http::Method;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ConfigMap, Node};
use rkube_api::extensions::images::{
    CONFIG_MAP, Catalog, Entry, check_tag, config_map_path, pod_reference, qualified,
};
use rkube_api::extensions::tenancy;
use rkube_api::object::typed::is_node_ready;
use serde_json::json;

/// How often a change is attempted while other builds change the catalog.
const MAX_ATTEMPTS: usize = 50;

/// Gives the image that `node` has built its names, once a second node has a copy. Warns if no other node accepts one.
/// Returns the reference with which a pod runs exactly this image.
pub async fn publish(ctx: &Context, node: &str, digest: &str, tags: &[String]) -> Result<String> {
    share(ctx, node, digest, tags, None).await
}

/// Like [`publish`], and marks the image as a build, which may expire.
pub async fn publish_build(
    ctx: &Context,
    node: &str,
    digest: &str,
    tags: &[String],
) -> Result<String> {
    share(ctx, node, digest, tags, Some(ctx.now())).await
}

async fn share(
    ctx: &Context,
    node: &str,
    digest: &str,
    tags: &[String],
    built: Option<Timestamp>,
) -> Result<String> {
    let names: Result<Vec<String>, String> = tags.iter().map(|tag| check_tag(tag)).collect();
    let names = names.map_err(Error::msg)?;
    let scope = Scope::of(ctx).await?;
    let (mut stored, nodes) = futures::try_join!(read(ctx), scope.nodes(ctx.http().await?))?;
    let mut catalog = stored_catalog(stored.as_ref())?;
    let known = catalog.images.remove(digest);
    let is_new = known.is_none();
    let mut entry: Entry = match known {
        Some(entry) => entry,
        None => {
            decode(&call(ctx, Method::GET, &copy_path(&scope, node, digest), None::<&()>).await?)?
        }
    };
    entry.nodes.insert(node.to_owned());
    // An unchanged build writes nothing, because every node reacts to a change of the catalog.
    let has_names =
        names.iter().all(|name| catalog.names.get(name).is_some_and(|old| old == digest));
    if entry.built.is_none() || !has_names {
        entry.built = built.or(entry.built);
    }
    if is_new && scope != Scope::Cluster {
        // A node copies for a tenant only what the catalog has.
        edit(ctx, stored, |catalog| catalog.publish(digest, &entry, &[])).await?;
        stored = read(ctx).await?;
    }
    if let Err(failures) = replicate(ctx, &scope, digest, &mut entry, &nodes).await {
        ctx.io.warn(&format!("only {node} has the image, because copying it failed: {failures}"));
    }
    edit(ctx, stored, |catalog| catalog.publish(digest, &entry, &names)).await?;
    Ok(pod_reference(names.first(), digest))
}

fn copy_path(scope: &Scope, node: &str, digest: &str) -> String {
    scope.node_path(node, &format!("images/shared/{digest}"))
}

/// Deletes the name of a shared image, and returns whether there was one. The image is collected once it has neither
/// a name nor a workload.
pub async fn unpublish(ctx: &Context, name: &str) -> Result<bool> {
    withdraw(ctx, name, None).await
}

/// Deletes a shared name from the catalog, and from all ready nodes other than `except`.
pub(super) async fn withdraw(ctx: &Context, name: &str, except: Option<&str>) -> Result<bool> {
    let http = ctx.http().await?;
    let name = qualified(name);
    if !edit(ctx, read(ctx).await?, |catalog| drop(catalog.names.remove(&name))).await? {
        return Ok(false);
    }
    if Scope::of(ctx).await? != Scope::Cluster {
        // Nodes do not have the names of a namespace.
        return Ok(true);
    }
    let nodes = http.nodes().await?.into_iter().filter(is_node_ready);
    for node in Vec::from_iter(nodes.filter_map(|node| node.metadata.name)) {
        let path = route(ctx, &node, &format!("tags?name={}", escape(&name))).await?;
        if except != Some(&node)
            && let Err(error) = call(ctx, Method::DELETE, &path, None::<&()>).await
        {
            ctx.io.warn(&format!("{node} may still have {name}: {error}"));
        }
    }
    Ok(true)
}

/// Copies an image to a second node if it needs one, and adds that node to `entry`.
async fn replicate(
    ctx: &Context,
    scope: &Scope,
    digest: &str,
    entry: &mut Entry,
    nodes: &[Node],
) -> Result<(), String> {
    let mut failures = Vec::new();
    for node in entry.placement(nodes).candidates {
        match call(ctx, Method::PUT, &copy_path(scope, &node, digest), Some(&*entry)).await {
            Ok(_) => {
                entry.nodes.insert(node);
                return Ok(());
            }
            Err(Error::Message(why)) => failures.push(format!("{node}: {why}")),
            Err(error) => failures.push(format!("{node}: {error}")),
        }
    }
    if failures.is_empty() { Ok(()) } else { Err(failures.join("; ")) }
}

/// The API path of the catalog's ConfigMap. That of a namespace always exists.
async fn path(ctx: &Context) -> Result<String> {
    let scope = Scope::of(ctx).await?;
    Ok(scope.namespace().map_or_else(config_map_path, |name| tenancy::path(name, "catalog")))
}

pub(super) fn stored_catalog(stored: Option<&ConfigMap>) -> Result<Catalog> {
    stored.map_or(Ok(Catalog::default()), Catalog::read).map_err(Error::msg)
}

pub(super) async fn read(ctx: &Context) -> Result<Option<ConfigMap>> {
    match ctx.http().await?.get(&path(ctx).await?).await {
        Err(error) if error.is_not_found() => Ok(None),
        map => serde_json::from_value(map?)
            .map_err(|e| Error::msg(format!("failed to decode the catalog of shared images: {e}"))),
    }
}

/// Changes the catalog, starting from the version `stored`. Returns whether there was anything to change.
pub(super) async fn edit(
    ctx: &Context,
    mut stored: Option<ConfigMap>,
    change: impl Fn(&mut Catalog),
) -> Result<bool> {
    let http = ctx.http().await?;
    let collection = format!("/api/v1/namespaces/{}/configmaps", CONFIG_MAP.0);
    for _ in 0..MAX_ATTEMPTS {
        let Some(map) = Catalog::edit(stored.as_ref(), &change).map_err(Error::msg)? else {
            return Ok(false);
        };
        let written = match stored {
            Some(_) => http.put(&path(ctx).await?, &json!(map)).await,
            None => http.post(&collection, &json!(map)).await,
        };
        match written {
            Err(Error::Status(status)) if status.code == 409 => stored = read(ctx).await?,
            written => return written.map(|_| true),
        }
    }
    Err(Error::msg("failed to update the catalog of shared images: too many concurrent changes"))
}
