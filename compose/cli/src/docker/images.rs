//! The commands for images, and the image of `docker run`.

use super::args::{ImagesArgs, InspectArgs, PullArgs, PushArgs, RemoveArgs, TagArgs, TransferArgs};
use super::filters::{Filter, PruneFlags};
use super::host::Host;
use super::output::{docker_time, print_documents};
use super::survey::Survey;
use crate::commands::ps::age;
use crate::table::{Columns, DOCKER_LAYOUT};
use regex::Regex;
use rkube_api::extensions::images::{digest_of, qualified, repository};
use rkube_api::object::{fields, text};
use rkube_api::terminal::printable;
use rkube_cli::build::{self, choose_node, size};
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_cli::images::inventory::{self, Named, no_such_image};
use rkube_cli::images::{self, Audience, Image, PullPolicy, UnusedBuild};
use rkube_cli::scope::Scope;
use serde::Serialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;

const COLUMNS: Columns = Columns {
    default_format: "table {{.Repository}}\t{{.Tag}}\t{{.ID}}\t{{.CreatedSince}}\t{{.Size}}",
    titles: &[("ID", "IMAGE ID"), ("CreatedSince", "CREATED"), ("CreatedAt", "CREATED AT")],
    layout: DOCKER_LAYOUT,
};

const WITH_DIGESTS: &str =
    "table {{.Repository}}\t{{.Tag}}\t{{.Digest}}\t{{.ID}}\t{{.CreatedSince}}\t{{.Size}}";

#[derive(Default, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Row {
    #[serde(rename = "ID")]
    id: String,
    repository: String,
    tag: String,
    digest: String,
    created_at: String,
    created_since: String,
    size: String,
}

/// A qualified name as Docker shows it: without the registry and the namespace that are its defaults.
pub fn familiar(name: &str) -> &str {
    let Some(path) = name.strip_prefix("docker.io/") else { return name };
    path.strip_prefix("library/").filter(|rest| !rest.contains('/')).unwrap_or(path)
}

fn tag_of(name: &str) -> &str {
    name[repository(name).len()..].trim_start_matches(':')
}

/// Finds or pulls the image of a service, and replaces an ID with a name. `None` if only the node of the container can
/// resolve it.
pub async fn obtain(ctx: &Context, service: &mut Value, is_quiet: bool) -> Result<Option<Image>> {
    let typed = text(&service["image"]).to_owned();
    let policy = text(&service["pull_policy"]).to_owned();
    let node = match choose_node(ctx).await {
        Err(_) if build::is_simulated(ctx).await => return Ok(None),
        node => node?,
    };
    let mut before = None;
    if policy == "always" {
        before = images::find(ctx, &node, &typed).await?;
    } else {
        if let Some((name, image)) = inventory::lookup(ctx, &node, &typed).await? {
            service["image"] = familiar(&name).into();
            return Ok(Some(image));
        }
        if policy == "never" {
            return Err(no_such_image(&typed));
        }
        if !is_quiet {
            ctx.io.note(format!("Unable to find image '{}' locally", familiar(&qualified(&typed))));
        }
    }
    let (image, report) = download(ctx, &node, &typed, before).await?;
    if !is_quiet {
        ctx.io.note(report);
    }
    Ok(Some(image))
}

/// Pulls an image, which replaces `before`. Also returns the lines with which Docker reports that.
async fn download(
    ctx: &Context,
    node: &str,
    name: &str,
    before: Option<Image>,
) -> Result<(Image, String)> {
    let image = images::resolve(ctx, node, name, PullPolicy::Always).await?;
    let is_unchanged = before.is_some_and(|before| before.id == image.id);
    let status =
        if is_unchanged { "Image is up to date for" } else { "Downloaded newer image for" };
    let report =
        format!("Digest: {}\nStatus: {status} {}", image.digest, familiar(&qualified(name)));
    Ok((image, report))
}

fn report_default_tag(ctx: &Context, args: &TransferArgs) {
    if !args.quiet && repository(&args.image) == args.image {
        ctx.io.line("Using default tag: latest");
    }
}

pub async fn pull(ctx: &Context, PullArgs { transfer: args, platform }: &PullArgs) -> Result<()> {
    report_default_tag(ctx, args);
    let node = choose_node(ctx).await?;
    let before = images::find(ctx, &node, &args.image).await?;
    let (image, report) = download(ctx, &node, &args.image, before).await?;
    let architecture = text(&image.config["architecture"]);
    if let Some(platform) =
        platform.as_ref().filter(|name| !name.split('/').any(|part| part == architecture))
    {
        return Err(Error::msg(format!(
            "{platform} was not pulled: a node pulls only its own platform, and has got linux/{architecture}"
        )));
    }
    if !args.quiet {
        ctx.io.line(report);
    }
    ctx.io.line(qualified(&args.image));
    Ok(())
}

pub async fn push(ctx: &Context, args: &PushArgs) -> Result<()> {
    let TransferArgs { image, quiet } = &args.transfer;
    if !args.all_tags {
        return push_one(ctx, &args.transfer).await;
    }
    if repository(image) != image {
        return Err(Error::msg("a tag cannot be combined with --all-tags"));
    }
    let mut listed = inventory::list(ctx, &[]).await?;
    listed.retain(|entry| repository(&entry.name) == repository(&qualified(image)));
    if listed.is_empty() {
        return Err(no_such_image(image));
    }
    for Named { name, .. } in listed {
        push_one(ctx, &TransferArgs { image: name, quiet: *quiet }).await?;
    }
    Ok(())
}

async fn push_one(ctx: &Context, args: &TransferArgs) -> Result<()> {
    report_default_tag(ctx, args);
    let name = qualified(&args.image);
    let node = choose_node(ctx).await?;
    let image = images::find(ctx, &node, &name).await?.ok_or_else(|| no_such_image(&args.image))?;
    if !image.shared {
        return Err(Error::msg(format!(
            "{name} was pulled; only an image that was built, loaded or tagged can be pushed"
        )));
    }
    if !args.quiet {
        ctx.io.line(format!("The push refers to repository [{}]", repository(&name)));
    }
    let digest = images::push(ctx, &node, &image.digest, &name).await?;
    ctx.io.line(if args.quiet { name } else { format!("{}: digest: {digest}", tag_of(&name)) });
    Ok(())
}

pub async fn tag(ctx: &Context, args: &TagArgs) -> Result<()> {
    let audience =
        if ctx.flags.namespace.is_some() { Audience::Namespace } else { Audience::ByName };
    inventory::tag(ctx, &args.source, &args.target, audience).await
}

/// Whether a name matches `REPOSITORY[:TAG]`, in which `*` stands for any text without a slash, and `?` for one character.
fn matches_reference(pattern: &str, name: &str) -> bool {
    let parts = Vec::from_iter(pattern.split('*').map(regex::escape));
    let pattern = Regex::new(&format!("^{}$", parts.join("[^/]*").replace("\\?", "[^/]")));
    let name = familiar(name);
    pattern.is_ok_and(|pattern| pattern.is_match(name) || pattern.is_match(repository(name)))
}

pub async fn list(ctx: &Context, args: &ImagesArgs) -> Result<()> {
    let flags = &args.list;
    flags.check_filters(&["reference", "label", "dangling"])?;
    let mut listed = inventory::list(ctx, args.repository.as_slice()).await?;
    listed.retain(|Named { name, image, .. }| {
        let labels = fields(&image.config["config"]["Labels"]);
        let labels =
            BTreeMap::from_iter(labels.map(|(key, value)| (key.clone(), text(value).to_owned())));
        let matches = |filter: &Filter| match filter.key.as_str() {
            "reference" => matches_reference(&filter.value, name),
            "label" => filter.matches_labels(&labels),
            // A build without a name is not listed, because it expires.
            _ => filter.matches_boolean(false),
        };
        flags.selects(matches)
            && args.repository.as_ref().is_none_or(|pattern| matches_reference(pattern, name))
    });
    let created =
        |entry: &Named| text(&entry.image.config["created"]).parse::<jiff::Timestamp>().ok();
    listed.sort_by_key(|entry| std::cmp::Reverse(created(entry)));
    let rows = Vec::from_iter(listed.iter().map(|entry| {
        Row {
            id: flags.id(&entry.image.id),
            repository: repository(familiar(&entry.name)).into(),
            tag: tag_of(&entry.name).into(),
            digest: entry.image.digest.clone(),
            created_at: created(entry).map(docker_time).unwrap_or_default(),
            created_since: created(entry)
                .map_or("N/A".into(), |time| format!("{} ago", age(&json!(time), ctx.now()))),
            size: entry.size.map_or("N/A".into(), size),
        }
    }));
    if let Scope::Namespace(namespace) = Scope::of(ctx).await?
        && !flags.quiet
        && args.repository.is_none()
    {
        ctx.io.note(format!(
            "This lists the shared images of the namespace {namespace}, but no pulled ones."
        ));
    }
    let columns =
        if args.digests { Columns { default_format: WITH_DIGESTS, ..COLUMNS } } else { COLUMNS };
    flags.print(ctx, &columns, &rows, |row| &row.id)
}

pub async fn inspect(ctx: &Context, args: &InspectArgs) -> Result<()> {
    let listed = inventory::list(ctx, &args.names).await?;
    let document =
        async |typed: &str| describe(&listed, typed)?.ok_or_else(|| no_such_image(typed));
    print_documents(ctx, args, document).await
}

pub fn describe(listed: &[Named], typed: &str) -> Result<Option<Value>> {
    let Some(Named { image, size, .. }) = inventory::select(listed, typed)?.first() else {
        return Ok(None);
    };
    let entries = listed.iter().filter(|entry| entry.image.id == image.id);
    let names = entries.clone().map(|entry| familiar(&entry.name));
    let digests = entries
        .map(|entry| format!("{}@{}", repository(familiar(&entry.name)), entry.image.digest));
    let mut digests = Vec::from_iter(digests);
    // Scripts read the first one after a push, so it must name the registry.
    digests.sort_by_key(|digest| {
        (repository(digest) != repository(familiar(&qualified(typed))), digest.clone())
    });
    digests.dedup();
    let config = &image.config;
    Ok(Some(json!({
        "Id": image.id,
        "RepoTags": Vec::from_iter(names),
        "RepoDigests": digests,
        "Created": config["created"],
        "Architecture": config["architecture"],
        "Os": config["os"],
        "Size": size,
        "Config": config["config"],
        "RootFS": {"Type": "layers", "Layers": config["rootfs"]["diff_ids"]},
    })))
}

pub async fn remove(host: &Host, args: &RemoveArgs) -> Result<()> {
    let ctx = &host.ctx;
    let users = Survey::read(host, &[]).await?.map(|known, _, container| {
        let digest = digest_of(text(&container.spec()["image"])).map(String::from);
        Some((known, digest))
    })?;
    let mut listed = inventory::list(ctx, &args.names).await?;
    let mut errors = Vec::new();
    for typed in &args.names {
        let removal = async {
            let selected = Vec::from_iter(inventory::select(&listed, typed)?.into_iter().cloned());
            let Some(first) = selected.first() else {
                return if args.force { Ok(()) } else { Err(no_such_image(typed)) };
            };
            let id = &first.image.id;
            let keeps_a_name =
                listed.iter().filter(|entry| entry.image.id == *id).count() > selected.len();
            let user = users.iter().find(|(known, digest)| match &known.definition {
                Some(definition) => definition.image_id == *id,
                None => digest.as_ref() == Some(&first.image.digest),
            });
            if !args.force {
                if selected.len() > 1 {
                    return Err(Error::msg(format!(
                        "conflict: the image {typed} has several names; use --force"
                    )));
                }
                if let Some((user, _)) = user
                    && !keeps_a_name
                {
                    let user = printable(&user.name);
                    return Err(Error::msg(format!(
                        "conflict: the container {user} uses the image {typed}; use --force"
                    )));
                }
            }
            for entry in &selected {
                inventory::remove(ctx, &listed, entry).await?;
                listed.retain(|other| other.name != entry.name);
                ctx.io.line(format!("Untagged: {}", familiar(&entry.name)));
            }
            Ok(())
        };
        errors.extend(removal.await.err());
    }
    Error::collect(errors)
}

/// Removes the builds that neither a workload nor a recorded release uses: those without a name, or with `all` every one.
pub async fn prune(ctx: &Context, flags: &PruneFlags, all: bool) -> Result<()> {
    if flags.has_label_filter() {
        return Err(Error::msg("images can be pruned only by the filter `until`"));
    }
    flags.confirm(
        ctx,
        if all { "the built images that nothing uses" } else { "the unused builds without a name" },
    )?;
    if let Some(namespace) = &ctx.flags.namespace {
        Scope::confine(ctx, namespace).await;
    }
    let is_selected = |build: UnusedBuild| {
        (all || !build.has_name) && flags.selects(&BTreeMap::new(), build.built)
    };
    for name in images::prune(ctx, is_selected).await? {
        ctx.io.line(format!("Deleted: {}", familiar(&name)));
    }
    if all {
        ctx.io
            .note("Pulled images remain; `rkubectl docker system prune --all` removes those too.");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_shown_and_matched_without_dockers_defaults() {
        let shown = ["app", "ann/app:2", "docker.io/library/a/b", "reg.x:5000/app"]
            .map(|name| familiar(&qualified(name)).to_owned());
        assert_eq!(
            shown,
            ["app:latest", "ann/app:2", "library/a/b:latest", "reg.x:5000/app:latest"]
        );
        let matches = |pattern| matches_reference(pattern, "docker.io/library/app.js:2");
        assert_eq!(["app.js", "app.js:2", "a*", "*:2"].map(matches), [true; 4]);
        assert_eq!(["app", "app.js:1", "app_js", "*/app.js"].map(matches), [false; 4]);
    }
}
