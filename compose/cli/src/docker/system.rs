//! `system df` and `system prune`: the disk space of the nodes.

use super::filters::confirm_prune;
use super::images::familiar;
use crate::table::DOCKER_LAYOUT;
use futures::StreamExt;
use http::Method;
use kube::ResourceExt;
use rkube_api::object::typed::is_node_ready;
use rkube_api::object::{list, name, text};
use rkube_api::release::{self, Release};
use rkube_api::terminal;
use rkube_cli::build::size;
use rkube_cli::client::Http;
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_cli::images;
use rkube_cli::printers::tabwriter::align;
use rkube_cli::scope::Scope;
use rkube_wire::space::{Consumer, Disk, IMAGES_PARAMETER, Kind, ROUTE};
use std::cmp::Reverse;
use std::collections::BTreeMap;

const MAX_PARALLEL_NODES: usize = 16;
const KINDS: [(Kind, &str); 7] = [
    (Kind::Image, "Images"),
    (Kind::Container, "Containers"),
    (Kind::Volume, "Local Volumes"),
    (Kind::KeptData, "Kept Data"),
    (Kind::Log, "Logs"),
    (Kind::BuildCache, "Build Cache"),
    (Kind::Reserve, "Reserve"),
];

/// The names of the ready nodes, and an error for each other one.
async fn ready_nodes(ctx: &Context) -> Result<(Vec<String>, Vec<Error>)> {
    if Scope::of(ctx).await? != Scope::Cluster {
        return Err(Error::msg(
            "the disks of the nodes are only for administrators; see `rkubectl volume list` and `rkubectl builder`",
        ));
    }
    let (ready, unready): (Vec<_>, Vec<_>) =
        ctx.http().await?.nodes().await?.into_iter().partition(is_node_ready);
    release::require(Release::V0_4, "measuring disk space", &ready)?;
    let unready = unready.iter().map(|node| format!("node {} is not Ready", node.name_any()));
    Ok((ready.iter().map(ResourceExt::name_any).collect(), unready.map(Error::msg).collect()))
}

/// The results of a request to each node. A node that fails adds to `errors`.
async fn on_each<'a, T>(
    nodes: &'a [String],
    errors: &mut Vec<Error>,
    request: impl AsyncFn(&str) -> Result<T>,
) -> Vec<(&'a str, T)> {
    let requests = Vec::from_iter(nodes.iter().map(|node| request(node)));
    let results: Vec<_> =
        futures::stream::iter(requests).buffered(MAX_PARALLEL_NODES).collect().await;
    let mut succeeded = Vec::new();
    for (node, result) in nodes.iter().zip(results) {
        match result {
            Ok(value) => succeeded.push((node.as_str(), value)),
            Err(error) => errors.push(Error::msg(format!("node {node}: {}", error.unprefixed()))),
        }
    }
    succeeded
}

async fn disks(http: &Http, node: &str) -> Result<Vec<Disk>> {
    http.get_typed(&Scope::Cluster.node_path(node, ROUTE)).await
}

pub async fn df(ctx: &Context, is_verbose: bool) -> Result<()> {
    let http = ctx.http().await?;
    let (nodes, mut errors) = ready_nodes(ctx).await?;
    let claims = if is_verbose { claims_by_volume(http).await? } else { BTreeMap::new() };
    let mut sections = Vec::new();
    for (node, disks) in on_each(&nodes, &mut errors, async |node| disks(http, node).await).await {
        for disk in disks {
            let table = if is_verbose { details(&disk, &claims) } else { summary(&disk) };
            sections.push(format!("{}\n{}", heading(node, &disk), align(&table, DOCKER_LAYOUT)));
        }
    }
    ctx.io.print(sections.join("\n"));
    Error::collect(errors)
}

/// `NAMESPACE/NAME` of the claim of each PersistentVolume that has one.
async fn claims_by_volume(http: &Http) -> Result<BTreeMap<String, String>> {
    let volumes = http.get("/api/v1/persistentvolumes").await?;
    let named = list(&volumes["items"]).iter().filter_map(|volume| {
        let claim = &volume["spec"]["claimRef"];
        let claim = format!("{}/{}", claim["namespace"].as_str()?, text(&claim["name"]));
        Some((name(volume).to_owned(), claim))
    });
    Ok(named.collect())
}

fn heading(node: &str, disk: &Disk) -> String {
    let path = terminal::escape(&disk.path);
    let free = size(disk.bytes.free);
    let total = size(disk.bytes.total);
    format!("{node}: {path} is {}% full, with {free} of {total} free", disk.bytes.used_percent())
}

fn bytes<'a>(consumers: impl IntoIterator<Item = &'a Consumer>) -> u64 {
    consumers.into_iter().map(|consumer| consumer.bytes).sum()
}

fn summary(disk: &Disk) -> String {
    let mut table = String::from("TYPE\tSIZE\tRECLAIMABLE\n");
    for (kind, title) in KINDS {
        let of_kind = || disk.consumers.iter().filter(|consumer| consumer.kind == kind);
        let reclaimable = bytes(of_kind().filter(|consumer| consumer.is_reclaimable));
        table += &format!("{title}\t{}\t{}\n", size(bytes(of_kind())), size(reclaimable));
    }
    let other = disk.bytes.used().saturating_sub(bytes(&disk.consumers));
    table + &format!("Other Files\t{}\t{}\n", size(other), size(0))
}

fn details(disk: &Disk, claims: &BTreeMap<String, String>) -> String {
    let mut consumers = Vec::from_iter(&disk.consumers);
    consumers.sort_by_key(|consumer| Reverse(consumer.bytes));
    let mut table = String::from("TYPE\tNAME\tSIZE\tSTATE\n");
    for (kind, title) in KINDS {
        for consumer in consumers.iter().filter(|consumer| consumer.kind == kind) {
            let name = match kind {
                Kind::Image => familiar(&consumer.name),
                _ => claims.get(&consumer.name).unwrap_or(&consumer.name),
            };
            let state = match kind {
                _ if consumer.is_reclaimable => "reclaimable",
                Kind::Volume if consumer.writers.is_empty() => "not mounted",
                _ => "kept",
            };
            let name = terminal::escape(name);
            table += &format!("{title}\t{name}\t{}\t{state}\n", size(consumer.bytes));
        }
    }
    table
}

pub async fn prune(ctx: &Context, with_images: bool, is_forced: bool) -> Result<()> {
    if ctx.flags.namespace.is_some() {
        return Err(Error::msg(
            "`system prune` acts on whole nodes; for one namespace, run `rkubectl builder prune --images`",
        ));
    }
    let http = ctx.http().await?;
    let (nodes, mut errors) = ready_nodes(ctx).await?;
    let images = if with_images { ", and the images that nothing uses" } else { "" };
    let consequence =
        format!("On all nodes, this removes the build cache and the logs of deleted pods{images}.");
    confirm_prune(ctx, is_forced, &consequence)?;
    if with_images {
        images::prune(ctx, |_| true)
            .await?
            .iter()
            .for_each(|name| ctx.io.line(format!("Deleted: {name}")));
    }
    let prune_node = async |node: &str| {
        let before = disks(http, node).await?;
        let path = Scope::Cluster.node_path(node, ROUTE);
        let path = format!("{path}?{IMAGES_PARAMETER}={with_images}");
        http.bytes(Method::DELETE, &path, "*/*", "", Vec::new()).await?;
        Ok(reclaimable(&before).saturating_sub(reclaimable(&disks(http, node).await?)))
    };
    let reclaimed = on_each(&nodes, &mut errors, prune_node).await;
    let total = size(reclaimed.iter().map(|(_, bytes)| bytes).sum());
    ctx.io.line(format!("Total reclaimed space: {total}"));
    Error::collect(errors)
}

fn reclaimable(disks: &[Disk]) -> u64 {
    bytes(disks.iter().flat_map(|disk| &disk.consumers).filter(|one| one.is_reclaimable))
}
