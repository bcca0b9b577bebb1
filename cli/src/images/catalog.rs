//! Adds built images to the catalog of the cluster or of a namespace, and removes names from it.
//!
//! A tenant sees only the catalog of its namespace, in the place of the cluster's.

use super::{Audience, Namespaces, call, decode, route};
use crate::client::escape;
use crate::context::Context;
use crate::error::{Error, Result, found};
use crate::scope::Scope;
use http::Method;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ConfigMap, Node};
use rkube_api::extensions::images::{
    CONFIG_MAP, Catalogs, Entry, check_tag, config_map_path, copy_name, pod_reference, qualified,
};
use rkube_api::extensions::tenancy;
use rkube_api::kinds::NAMESPACE;
use rkube_api::object::typed::is_node_ready;
use serde_json::json;
use std::collections::BTreeMap;

/// How often a change is attempted while other builds change the catalog.
const MAX_ATTEMPTS: usize = 50;

/// Gives the image that `node` has built its names, once a second node has a copy. Warns if no other node accepts one.
/// Returns the reference with which a pod runs exactly this image.
pub async fn publish(
    ctx: &Context,
    node: &str,
    digest: &str,
    tags: &[String],
    audience: Audience,
) -> Result<String> {
    share(ctx, node, digest, tags, audience, None).await
}

/// Like [`publish`], and marks the image as a build, which may expire.
pub async fn publish_build(
    ctx: &Context,
    node: &str,
    digest: &str,
    tags: &[String],
    audience: Audience,
) -> Result<String> {
    share(ctx, node, digest, tags, audience, Some(ctx.now())).await
}

async fn share(
    ctx: &Context,
    node: &str,
    digest: &str,
    tags: &[String],
    audience: Audience,
    built: Option<Timestamp>,
) -> Result<String> {
    let names: Result<Vec<String>, String> = tags.iter().map(|tag| check_tag(tag)).collect();
    let names = names.map_err(Error::msg)?;
    let scope = Scope::of(ctx).await?;
    let (mut stored, nodes) = futures::try_join!(read(ctx), scope.nodes(ctx.http().await?))?;
    let catalogs = stored_catalogs(stored.as_ref())?;
    let namespaces = Namespaces::of(ctx).await?;
    let mut names_by_owner = BTreeMap::<_, Vec<String>>::new();
    for name in &names {
        names_by_owner
            .entry(namespaces.owner(audience, Some(name), &catalogs))
            .or_default()
            .push(name.clone());
    }
    if names.is_empty() {
        names_by_owner.insert(namespaces.owner(audience, None, &catalogs), Vec::new());
    }
    for namespace in
        names_by_owner.keys().flatten().filter(|name| !catalogs.namespaces.contains_key(**name))
    {
        ensure_namespace(ctx, namespace).await?;
    }
    let targets =
        Vec::from_iter(catalogs.iter().filter(|(owner, _)| names_by_owner.contains_key(owner)));
    let known = targets
        .iter()
        .copied()
        .chain(catalogs.iter())
        .find_map(|(_, catalog)| catalog.images.get(digest))
        .cloned();
    let is_new = known.is_none();
    let mut entry: Entry = match known {
        Some(entry) => entry,
        None => {
            decode(&call(ctx, Method::GET, &copy_path(&scope, node, digest), None::<&()>).await?)?
        }
    };
    entry.nodes.insert(node.to_owned());
    // An unchanged build writes nothing, because every node reacts to a change of the catalog.
    let is_named = |name: &String| {
        targets.iter().any(|(_, catalog)| catalog.names.get(name).is_some_and(|old| old == digest))
    };
    let has_names = names.iter().all(is_named);
    if entry.built.is_none() || !has_names {
        entry.built = built.or(entry.built);
    }
    if is_new && scope != Scope::Cluster {
        // A node copies for a tenant only what the catalog has.
        edit(ctx, stored, |catalogs| catalogs.cluster.publish(digest, &entry, &[])).await?;
        stored = read(ctx).await?;
    }
    if let Err(failures) = replicate(ctx, &scope, digest, &mut entry, &nodes).await {
        ctx.io.warn(&format!("only {node} has the image, because copying it failed: {failures}"));
    }
    let trusted = namespaces.trusted();
    let publish = |catalogs: &mut Catalogs| {
        for (owner, names) in &names_by_owner {
            catalogs.entry(*owner).publish(digest, &entry, names);
        }
        // An earlier build of a project would hide the new image.
        for namespace in trusted.preferred.iter().chain(&trusted.lenders) {
            let Some(catalog) = catalogs.namespaces.get_mut(namespace) else { continue };
            catalog.names.retain(|name, _| {
                names_by_owner.get(&None).is_none_or(|shared| !shared.contains(name))
            });
        }
    };
    edit(ctx, stored, publish).await?;
    Ok(pod_reference(names.first(), digest))
}

/// A catalog is deleted unless its namespace exists.
async fn ensure_namespace(ctx: &Context, name: &str) -> Result<()> {
    let http = ctx.http().await?;
    if found(http.get(&NAMESPACE.path("", name)).await)?.is_some() {
        return Ok(());
    }
    match http
        .post(&NAMESPACE.collection(""), &NAMESPACE.typed(json!({"metadata": {"name": name}})))
        .await
    {
        Err(error) if error.is_already_exists() => Ok(()),
        created => created.map(drop),
    }
}

/// Lets the pods of the context's namespace run the builds of other namespaces that an administrator has chosen for them.
/// `prepare` runs before the catalog changes.
pub async fn lend(
    ctx: &Context,
    digests: &[&str],
    prepare: impl Future<Output = Result<()>>,
) -> Result<()> {
    if digests.is_empty() {
        return Ok(());
    }
    let own = &Namespaces::of(ctx).await?.own;
    if own.is_empty() {
        return Ok(());
    }
    let stored = read(ctx).await?;
    let catalogs = stored_catalogs(stored.as_ref())?;
    let foreign =
        digests.iter().filter(|digest| catalogs.find(Some(own), &copy_name(digest)).is_none());
    let entry = |digest: &&str| {
        catalogs.iter().find_map(|(_, catalog)| catalog.images.get_key_value(*digest))
    };
    let entries = Vec::from_iter(foreign.filter_map(entry));
    if entries.is_empty() {
        return Ok(());
    }
    prepare.await?;
    let add = |catalogs: &mut Catalogs| {
        entries
            .iter()
            .for_each(|(digest, entry)| catalogs.entry(Some(own)).publish(digest, entry, &[]));
    };
    edit(ctx, stored, add).await.map(drop)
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
    let search = &Namespaces::of(ctx).await?.search;
    let stored = read(ctx).await?;
    let before = stored_catalogs(stored.as_ref())?;
    // A pulled image takes precedence over those of lenders, so a pull leaves these.
    let is_borrowed = except.is_none()
        && before.find_preferred(search, &name).is_none()
        && before.borrow(search, &name).is_some();
    let owners = if is_borrowed { &search.lenders } else { &search.preferred };
    let remove = |catalogs: &mut Catalogs| {
        for owner in owners.iter().map(|owner| Some(owner.as_str())).chain([None]) {
            catalogs.entry(owner).names.remove(&name);
        }
    };
    if !edit(ctx, stored, remove).await? {
        return Ok(false);
    }
    if Scope::of(ctx).await? != Scope::Cluster || !before.cluster.names.contains_key(&name) {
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
            Err(error) => failures.push(format!("{node}: {}", error.unprefixed())),
        }
    }
    if failures.is_empty() { Ok(()) } else { Err(failures.join("; ")) }
}

/// The API path of the catalog's ConfigMap. That of a namespace always exists.
async fn path(ctx: &Context) -> Result<String> {
    let scope = Scope::of(ctx).await?;
    Ok(scope.namespace().map_or_else(config_map_path, |name| tenancy::path(name, "catalog")))
}

pub(super) fn stored_catalogs(stored: Option<&ConfigMap>) -> Result<Catalogs> {
    stored.map_or(Ok(Catalogs::default()), Catalogs::read).map_err(Error::msg)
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
    change: impl Fn(&mut Catalogs),
) -> Result<bool> {
    let http = ctx.http().await?;
    let collection = format!("/api/v1/namespaces/{}/configmaps", CONFIG_MAP.0);
    for _ in 0..MAX_ATTEMPTS {
        let Some(map) = Catalogs::edit(stored.as_ref(), &change).map_err(Error::msg)? else {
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
