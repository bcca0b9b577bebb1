//! Adds built images to the cluster's catalog of shared images, and removes names from it.

use super::{call, decode, route};
use crate::client::{Http, escape};
use crate::context::Context;
use crate::error::{Error, Result};
use http::Method;
use k8s_openapi::api::core::v1::{ConfigMap, Node};
use rkube_api::extensions::images::{
    CONFIG_MAP, Catalog, Entry, check_tag, config_map_path, copy_path, pod_reference, qualified,
};
use rkube_api::object::typed::is_node_ready;
use serde_json::json;

/// How often a change is attempted while other builds change the catalog.
const MAX_ATTEMPTS: usize = 50;

/// Gives the image that `node` has built its names, once a second node has a copy. Warns if no other node accepts one.
/// Returns the reference with which a pod runs exactly this image.
pub async fn publish(ctx: &Context, node: &str, digest: &str, tags: &[String]) -> Result<String> {
    let names: Result<Vec<String>, String> = tags.iter().map(|tag| check_tag(tag)).collect();
    let names = names.map_err(Error::msg)?;
    let http = ctx.http().await?;
    let (stored, nodes) = futures::try_join!(read(http), http.nodes())?;
    let mut catalog =
        stored.as_ref().map_or(Ok(Catalog::default()), Catalog::read).map_err(Error::msg)?;
    let mut entry: Entry = match catalog.images.remove(digest) {
        Some(entry) => entry,
        None => decode(&call(ctx, Method::GET, &copy_path(node, digest), None::<&()>).await?)?,
    };
    entry.nodes.insert(node.to_owned());
    if let Err(failures) = replicate(ctx, digest, &mut entry, &nodes).await {
        ctx.io.warn(&format!("only {node} has the image, because copying it failed: {failures}"));
    }
    edit(http, stored, |catalog| catalog.publish(digest, &entry, &names)).await?;
    Ok(pod_reference(names.first(), digest))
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
    if !edit(http, read(http).await?, |catalog| drop(catalog.names.remove(&name))).await? {
        return Ok(false);
    }
    let nodes = http.nodes().await?.into_iter().filter(is_node_ready);
    for node in Vec::from_iter(nodes.filter_map(|node| node.metadata.name)) {
        let path = route(&node, &format!("tags?name={}", escape(&name)));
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
    digest: &str,
    entry: &mut Entry,
    nodes: &[Node],
) -> Result<(), String> {
    let mut failures = Vec::new();
    for node in entry.placement(nodes).candidates {
        match call(ctx, Method::PUT, &copy_path(&node, digest), Some(&*entry)).await {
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

async fn read(http: &Http) -> Result<Option<ConfigMap>> {
    match http.get(&config_map_path()).await {
        Err(error) if error.is_not_found() => Ok(None),
        map => serde_json::from_value(map?)
            .map_err(|e| Error::msg(format!("failed to decode the catalog of shared images: {e}"))),
    }
}

/// Changes the catalog, starting from the version `stored`. Returns whether there was anything to change.
async fn edit(
    http: &Http,
    mut stored: Option<ConfigMap>,
    change: impl Fn(&mut Catalog),
) -> Result<bool> {
    let collection = format!("/api/v1/namespaces/{}/configmaps", CONFIG_MAP.0);
    for _ in 0..MAX_ATTEMPTS {
        let Some(map) = Catalog::edit(stored.as_ref(), &change).map_err(Error::msg)? else {
            return Ok(false);
        };
        let written = match stored {
            Some(_) => http.put(&config_map_path(), &json!(map)).await,
            None => http.post(&collection, &json!(map)).await,
        };
        match written {
            Err(Error::Status(status)) if status.code == 409 => stored = read(http).await?,
            written => return written.map(|_| true),
        }
    }
    Err(Error::msg("failed to update the catalog of shared images: too many concurrent changes"))
}
