//! The user's images as one collection, like that of a Docker host: the shared images, and those that the node which
//! builds has pulled. A tenant cannot list the latter, but finds them by name.

use super::{Audience, Image, Namespaces, call, catalog, decode, find, publish, unpublish};
use crate::build::{
    self, BuildOptions, DockerfileSource, Progress, builders, choose_node, unready_agents,
};
use crate::client::escape;
use crate::context::Context;
use crate::error::{Error, Result};
use crate::scope::Scope;
use futures::StreamExt;
use http::Method;
use rkube_api::extensions::images::{
    check_tag, copy_name, digest_of, is_valid, qualified, registry,
};
use rkube_api::object::list as items;
use std::collections::{BTreeMap, BTreeSet};

/// How many images are resolved at a time.
const MAX_PARALLEL_REQUESTS: usize = 8;
/// The fewest digits that are taken for the start of an image's ID.
const MIN_ID_DIGITS: usize = 4;

/// One name of an image.
#[derive(Clone, Debug)]
pub struct Named {
    /// Fully qualified.
    pub name: String,
    /// In bytes, as the layers are stored. A tenant does not learn that of a pulled image.
    pub size: Option<u64>,
    pub image: Image,
}

/// All names that the user can list, and those of `typed` that exist, in their order. An image that the node fails to
/// read is left out with a warning, unless one of `typed` may mean it.
pub async fn list(ctx: &Context, typed: &[String]) -> Result<Vec<Named>> {
    let node = choose_node(ctx).await?;
    let mut shared = catalog::stored_catalogs(catalog::read(ctx).await?.as_ref())?;
    let search = &Namespaces::of(ctx).await?.search;
    shared
        .namespaces
        .retain(|name, _| search.preferred.contains(name) || search.lenders.contains(name));

    let mut names =
        BTreeSet::from_iter(shared.iter().flat_map(|(_, catalog)| catalog.names.keys().cloned()));
    names.extend(sizes(ctx, &node).await?.into_keys().filter(|name| digest_of(name).is_none()));
    names.extend(typed.iter().filter(|name| is_valid(name)).map(|name| qualified(name)));
    names.retain(|name| is_valid(name) && registry(name) != "rkube.local");
    let lookups = Vec::from_iter(names.iter().map(|name| find(ctx, &node, name)));
    let found: Vec<_> =
        futures::stream::iter(lookups).buffered(MAX_PARALLEL_REQUESTS).collect().await;
    // The lookups have given the node the shared images that it lacked.
    let sizes = sizes(ctx, &node).await?;
    let mut listed = Vec::new();
    for (name, found) in names.into_iter().zip(found) {
        match found {
            Ok(Some(image)) => {
                let size = sizes.get(&name).or(sizes.get(&copy_name(&image.digest))).copied();
                listed.push(Named { name, size, image });
            }
            // It was only typed, or another command has removed it.
            Ok(None) => {}
            Err(error) if may_mean(typed, &name) => {
                return Err(Error::msg(format!(
                    "failed to read the image {name}: {}",
                    error.unprefixed()
                )));
            }
            Err(error) => ctx.io.warn(&format!("{name} is not listed: {}", error.unprefixed())),
        }
    }
    Ok(listed)
}

/// Whether one of the texts is that name, or could be the ID of its image.
fn may_mean(typed: &[String], name: &str) -> bool {
    typed.iter().any(|typed| qualified(typed) == name || id_prefix(typed).is_some())
}

async fn sizes(ctx: &Context, node: &str) -> Result<BTreeMap<String, u64>> {
    let path = Scope::of(ctx).await?.node_path(node, "images?untagged=true");
    decode(&call(ctx, Method::GET, &path, None::<&()>).await?)
}

/// The digits of the text, if it could be the start of an image's ID.
fn id_prefix(typed: &str) -> Option<&str> {
    let digits = typed.strip_prefix("sha256:").unwrap_or(typed);
    let is_hexadecimal = digits.bytes().all(|byte| byte.is_ascii_hexdigit());
    (is_hexadecimal && digits.len() >= MIN_ID_DIGITS).then_some(digits)
}

/// The entry with a name, or else all names of the image whose ID starts with the text.
pub fn select<'a>(listed: &'a [Named], typed: &str) -> Result<Vec<&'a Named>> {
    let name = qualified(typed);
    if let Some(entry) = listed.iter().find(|entry| entry.name == name) {
        return Ok(vec![entry]);
    }
    let prefix = id_prefix(typed).map(|digits| format!("sha256:{digits}"));
    let has_id =
        |entry: &&Named| prefix.as_ref().is_some_and(|prefix| entry.image.id.starts_with(prefix));
    let selected = Vec::from_iter(listed.iter().filter(has_id));
    if selected.iter().any(|entry| entry.image.id != selected[0].image.id) {
        return Err(Error::msg(format!("the IDs of several images start with {typed}")));
    }
    Ok(selected)
}

pub fn no_such_image(typed: &str) -> Error {
    Error::msg(format!("No such image: {typed}"))
}

/// An image by its name, or by the start of its ID, with the name under which it was found.
pub async fn lookup(ctx: &Context, node: &str, typed: &str) -> Result<Option<(String, Image)>> {
    if let Some(image) = find(ctx, node, typed).await? {
        return Ok(Some((typed.to_owned(), image)));
    }
    if id_prefix(typed).is_none() {
        return Ok(None);
    }
    let listed = list(ctx, &[typed.to_owned()]).await?;
    Ok(select(&listed, typed)?.first().map(|entry| (entry.name.clone(), entry.image.clone())))
}

/// Gives an image a further name, which is shared.
pub async fn tag(ctx: &Context, source: &str, target: &str, audience: Audience) -> Result<()> {
    check_tag(target).map_err(Error::msg)?;
    let node = choose_node(ctx).await?;
    let (_, image) = lookup(ctx, &node, source).await?.ok_or_else(|| no_such_image(source))?;
    let tags = vec![target.to_owned()];
    if image.shared {
        return publish(ctx, &node, &image.digest, &tags, audience).await.map(drop);
    }
    // Nodes share only what they have built or loaded. A build without steps has the same layers and settings.
    if !items(&image.config["config"]["OnBuild"]).is_empty() {
        return Err(Error::msg(format!(
            "cannot tag {source}: a pulled image is tagged by a build, which would execute its ONBUILD instructions"
        )));
    }
    let text = format!("FROM {}\n", image.reference);
    let dockerfile = DockerfileSource::Inline { name: "tag".into(), text };
    let options = BuildOptions {
        dockerfile,
        tags,
        audience,
        node: Some(node),
        progress: Progress::Quiet,
        ..BuildOptions::default()
    };
    build::build(ctx, &options).await.map(drop)
}

/// Removes one name of `listed`. A shared image is collected later. A pulled one is deleted with its last name.
pub async fn remove(ctx: &Context, listed: &[Named], removed: &Named) -> Result<()> {
    if removed.image.shared && unpublish(ctx, &removed.name).await? {
        return Ok(());
    }
    if let Scope::Namespace(namespace) = Scope::of(ctx).await? {
        return Err(Error::msg(format!(
            "cannot remove {}: it belongs to the cluster, and not to the namespace {namespace}",
            removed.name
        )));
    }

    let has_other_name =
        listed.iter().any(|other| other.image.id == removed.image.id && other.name != removed.name);
    let route = if has_other_name { "/tags" } else { "" };
    let mut errors = Vec::new();
    for node in unready_agents(ctx).await? {
        ctx.io.warn(&format!(
            "node {node} is not Ready, so it keeps {} if it has pulled it",
            removed.name
        ));
    }
    for node in builders(ctx, None).await? {
        let path = format!(
            "{}{route}?name={}",
            Scope::Cluster.node_path(&node.name, "images"),
            escape(&removed.name)
        );
        if let Err(error) = call(ctx, Method::DELETE, &path, None::<&()>).await {
            errors.push(Error::msg(format!("node {}: {}", node.name, error.unprefixed())));
        }
    }
    Error::collect(errors)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn named(name: &str, id: &str) -> Named {
        let id = format!("sha256:{id}");
        let image = Image {
            reference: name.into(),
            digest: String::new(),
            id,
            config: ().into(),
            shared: true,
        };
        Named { name: qualified(name), size: None, image }
    }

    #[test]
    fn unreadable_image_matters_for_its_name_and_for_any_id() {
        let matters = |typed: &str| may_mean(&[typed.to_owned()], "docker.io/library/app:latest");
        assert_eq!(["app", "cafe1", "app:2", "db"].map(matters), [true, true, false, false]);
    }

    #[test]
    fn name_takes_precedence_over_an_id_and_an_ambiguous_id_is_rejected() {
        let listed = [
            named("cafe", "00001"),
            named("app", "cafe1"),
            named("app:2", "cafe1"),
            named("db", "00002"),
        ];
        let count =
            |typed| select(&listed, typed).map(|names| names.len()).map_err(|e| e.to_string());
        assert_eq!(select(&listed, "cafe").unwrap()[0].image.id, "sha256:00001");
        assert_eq!(count("sha256:cafe1"), Ok(2));
        assert!(count("0000").unwrap_err().contains("several images"));
        assert_eq!(count("app:3"), Ok(0));
    }
}
