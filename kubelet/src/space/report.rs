//! Measures everything that a node stores. It walks all files of unlimited volumes and of containers.

use super::layers::{self, Layers};
use super::reserve::Reserve;
use super::{Places, device};
use crate::context::Context;
use crate::images::gc::unused_images;
use crate::logs::deleted_logs::DeletedLogs;
use crate::node::machine::{DiskUsage, try_disk_usage};
use crate::pod::volumes::disk_backed_empty_dirs;
use anyhow::{Context as _, Result};
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use rkube_wire::space::{Consumer, Disk, Kind};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

/// The node's disks with their consumers.
pub async fn measure(context: &Arc<Context>) -> Result<Vec<Disk>> {
    let image_fs = context.runtime.image_fs().await?;
    let layers = layers::measure(context, &context.known.uids()).await?;
    let cache = context.builds.builder.usage(None).await?;
    let mut images = images(context).await?;
    if let Some(image_fs) = &image_fs {
        let written: u64 = layers.values().flat_map(Layers::values).map(|layer| layer.bytes).sum();
        let unpacked = image_fs.used_bytes.saturating_sub(written + cache.layers.bytes);
        images.push(Consumer::new(Kind::Image, "layers, unpacked", unpacked));
    }
    let cache = Consumer::new(Kind::BuildCache, "", cache.bytes());
    images.push(Consumer { is_reclaimable: true, ..cache });

    let places = Places::new(context, image_fs.map(|image_fs| image_fs.mountpoint.into()));
    let context = context.clone();
    let walk = move || {
        let (files, logs) = of_pods(&context, &layers)?;
        let reserve = Consumer::new(Kind::Reserve, "", Reserve::new(&context.config).bytes());
        let groups = [
            (&places.volumes, context.volumes.consumers()?),
            (&places.images, images),
            (&places.images, files),
            (&places.data, logs),
            (&places.data, vec![reserve]),
        ];
        let mut disks = places.disks()?;
        for (dir, consumers) in groups {
            let disk = disks.get_mut(&device(dir)?).context("a disk was mounted meanwhile")?;
            disk.consumers.extend(consumers.into_iter().filter(|consumer| consumer.bytes > 0));
        }
        Ok(disks.into_values().collect())
    };
    tokio::task::spawn_blocking(walk).await?
}

async fn images(context: &Context) -> Result<Vec<Consumer>> {
    let unused = unused_images(context).await?;
    let describe = |image: &rkube_cri::Image| {
        let name = image.tags.first().or(image.digests.first()).unwrap_or(&image.id);
        let is_reclaimable = unused.contains(&image.id);
        Consumer { is_reclaimable, ..Consumer::new(Kind::Image, name, image.size) }
    };
    Ok(context.images.list().await?.iter().map(describe).collect())
}

/// The files of the pods, and their logs.
fn of_pods(
    context: &Context,
    layers: &BTreeMap<String, Layers>,
) -> io::Result<(Vec<Consumer>, Vec<Consumer>)> {
    let config = &context.config;
    let mut files = Vec::new();
    let mut logs = Vec::new();
    for pod in context.known.all() {
        let uid = pod.uid().unwrap_or_default();
        let mut written: DiskUsage = layers.get(&uid).into_iter().flat_map(Layers::values).sum();
        for volume in disk_backed_empty_dirs(&pod) {
            written += try_disk_usage(&config.pod_dir(&uid).join("volumes").join(&volume.name))?;
        }
        files.push(of_pod(Kind::Container, &pod, written));
        let log_dir = config.log_dir(&pod.namespace().unwrap_or_default(), &pod.name_any(), &uid);
        logs.push(of_pod(Kind::Log, &pod, try_disk_usage(&log_dir)?));
    }
    let deleted = Consumer::new(Kind::Log, "deleted pods", DeletedLogs::new(config).bytes());
    logs.push(Consumer { is_reclaimable: true, ..deleted });
    Ok((files, logs))
}

fn of_pod(kind: Kind, pod: &Pod, usage: DiskUsage) -> Consumer {
    let name = format!("{}/{}", pod.namespace().unwrap_or_default(), pod.name_any());
    let writers = BTreeSet::from_iter(pod.uid());
    Consumer { inodes: usage.inodes, writers, ..Consumer::new(kind, name, usage.bytes) }
}
