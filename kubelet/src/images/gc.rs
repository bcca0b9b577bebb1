//! Housekeeping: image garbage collection, log rotation and the symbolic links to logs.

use crate::context::Context;
use crate::host::files;
use crate::images::pull::is_collectable;
use crate::logs::{log_files, rotation, var_log};
use crate::node::machine::storage;
use crate::pod::spec::containers::specs;
use crate::pod::spec::labels::{CONTAINER_NAME, POD_NAME, POD_NAMESPACE, POD_UID};
use crate::pod::status::already_terminal;
use crate::pod::volumes::image;
use jiff::Timestamp;
use rkube_cri::{Container, ContainerState, Image};
use rkube_runtime::EventType;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// How often log sizes are checked; short enough that no container fills the disk in between.
const LOG_CHECK_INTERVAL: Duration = Duration::from_secs(10);
const IMAGE_GC_INTERVAL: Duration = Duration::from_secs(60);
/// The minimum age for garbage collection, because a freshly pulled image is about to be used.
const MIN_IMAGE_AGE_SECONDS: i64 = 120;

/// Runs housekeeping until dropped.
pub async fn run(context: Arc<Context>) {
    let mut logs = tokio::time::interval(LOG_CHECK_INTERVAL);
    let mut images = tokio::time::interval(IMAGE_GC_INTERVAL);
    images.tick().await;
    let mut last_used = BTreeMap::new();
    loop {
        tokio::select! {
            _ = logs.tick() => {
                maintain_logs(&context).await;
                context.images.list_if_changed().await;
            }
            _ = images.tick() => collect_images(&context, &mut last_used).await,
        }
    }
}

// --- images ---

async fn collect_images(context: &Context, last_used: &mut BTreeMap<String, Timestamp>) {
    let (Ok(images), Ok(containers)) =
        (context.images.list().await, context.runtime.list_containers().await)
    else {
        return;
    };
    let now = Timestamp::now();
    let Ok(mounted) = image::in_use(&context.config.pods_dir()) else { return };
    for image in &images {
        let used = containers.iter().any(|container| uses_image(container, image))
            || mounted.contains(&image.id);
        let seen = last_used.entry(image.id.clone()).or_insert(now);
        if used {
            *seen = now;
        }
    }
    last_used.retain(|id, _| images.iter().any(|image| image.id == *id));
    let Ok(Some(fs)) = context.runtime.image_fs().await else { return };
    let Some((total, free)) = storage(Path::new(&fs.mountpoint)) else { return };
    let config = &context.config;
    let goal = to_free(total, free, config.image_gc_high_percent, config.image_gc_low_percent);
    for id in surplus(&images, last_used, goal, now) {
        match context.runtime.remove_image(&id).await {
            Ok(()) => {
                context.images.mark_changed();
                tracing::info!(image = id, "removed an unused image");
            }
            Err(error) => {
                let message = format!("failed to remove image {id}: {error}");
                context.recorder.node(
                    &config.node_name,
                    EventType::Warning,
                    "ImageGCFailed",
                    message,
                );
            }
        }
    }
}

/// The IDs of the images that can be pulled again, and that neither a container nor an active pod needs.
pub async fn unused_images(context: &Context) -> anyhow::Result<BTreeSet<String>> {
    anyhow::ensure!(context.known.is_complete(), "the node does not know its pods yet");
    let containers = context.runtime.list_containers().await?;
    let pods = context.known.all();
    let active = pods.iter().filter(|pod| !already_terminal(pod));
    let names = BTreeSet::from_iter(active.flat_map(|pod| {
        let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
        let volumes = volumes.filter_map(|volume| volume.image.as_ref()?.reference.clone());
        specs(pod).filter_map(|(one, _)| one.image.clone()).chain(volumes)
    }));
    let mut wanted = image::in_use(&context.config.pods_dir())?;
    for name in names {
        let image = context.images.inspect(&name).await;
        wanted.extend(image.map_err(|error| anyhow::anyhow!(error.message))?.map(|image| image.id));
    }
    let images = context.images.list().await?;
    Ok(unused(&images, &containers, &wanted).map(|image| image.id.clone()).collect())
}

fn unused<'a>(
    images: &'a [Image],
    containers: &[Container],
    wanted: &BTreeSet<String>,
) -> impl Iterator<Item = &'a Image> {
    images.iter().filter(move |image| {
        let is_used = containers.iter().any(|container| uses_image(container, image));
        is_collectable(image) && !is_used && !wanted.contains(&image.id)
    })
}

/// Removes the [unused images](unused_images), and returns whether there were any. A failure does not spare the others.
pub async fn remove_unused_images(context: &Context) -> anyhow::Result<bool> {
    let unused = unused_images(context).await?;
    let mut outcome = Ok(!unused.is_empty());
    for id in unused {
        match context.runtime.remove_image(&id).await {
            Ok(()) => tracing::info!(image = id, "removed an unused image"),
            Err(error) => outcome = Err(error.into()),
        }
        context.images.mark_changed();
    }
    outcome
}

/// Whether a container was created from an image.
pub fn uses_image(container: &Container, image: &Image) -> bool {
    container.image == image.id
        || container.image_ref == image.id
        || image.tags.contains(&container.image)
        || image.digests.contains(&container.image_ref)
}

/// Bytes to free to get from above `high` percent down to `low`; 0 below `high`.
fn to_free(total: u64, free: u64, high: u8, low: u8) -> u64 {
    let percent = |percent: u8| total / 100 * u64::from(percent.min(100));
    let used = total.saturating_sub(free);
    if used < percent(high) { 0 } else { used.saturating_sub(percent(low)) }
}

/// The least recently used images that add up to `goal` bytes.
fn surplus(
    images: &[Image],
    last_used: &BTreeMap<String, Timestamp>,
    goal: u64,
    now: Timestamp,
) -> Vec<String> {
    let age = |image: &Image| {
        last_used.get(&image.id).map_or(0, |seen| now.duration_since(*seen).as_secs())
    };
    let mut candidates: Vec<&Image> =
        images.iter().filter(|i| is_collectable(i) && age(i) >= MIN_IMAGE_AGE_SECONDS).collect();
    candidates.sort_by_key(|image| std::cmp::Reverse(age(image)));
    let mut freed = 0;
    candidates
        .into_iter()
        .take_while(|image| {
            let wanted = freed < goal;
            freed += image.size;
            wanted
        })
        .map(|image| image.id.clone())
        .collect()
}

// --- logs ---

async fn maintain_logs(context: &Context) {
    let links = Vec::from_iter(files::names(&context.config.log_links_dir()));
    let Ok(containers) = context.runtime.list_containers().await else { return };
    let logs = containers.iter().filter_map(|c| Some((c.id.as_str(), log_of(context, c)?)));
    var_log::sync_links(&context.config, &links, &Vec::from_iter(logs));
    for container in containers.iter().filter(|c| c.state == ContainerState::Running) {
        let Some(log) = log_of(context, container) else { continue };
        match fs::metadata(&log) {
            Ok(meta) if meta.len() > context.config.container_log_max_size => {
                if let Err(error) = rotation::rotate(context, &container.id, &log).await {
                    let error = format!("{error:#}");
                    tracing::warn!(error, log = %log.display(), "failed to rotate container log");
                }
            }
            // A rotation was interrupted: the runtime still writes to the renamed file.
            Err(_) if !log_files::files(&log).is_empty() => {
                if let Err(error) = context.runtime.reopen_log(&container.id).await {
                    tracing::warn!(%error, "failed to reopen container log");
                }
            }
            _ => {}
        }
    }
}

fn log_of(context: &Context, container: &Container) -> Option<PathBuf> {
    let label = |key: &str| container.labels.get(key);
    let dir = context.config.log_dir(label(POD_NAMESPACE)?, label(POD_NAME)?, label(POD_UID)?);
    Some(dir.join(label(CONTAINER_NAME)?).join(format!("{}.log", container.attempt)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_pulled_images_that_nothing_needs_are_unused() {
        let containers = [Container { image: "runs".into(), ..Container::default() }];
        let image = |id: &str, pinned| Image { id: id.into(), pinned, ..Image::default() };
        let images = [
            image("runs", false),
            image("pause", true),
            image("next", false),
            image("old", false),
            Image { tags: vec!["localhost/app:1".into()], ..image("loaded", false) },
        ];
        let wanted = ["next".to_owned()].into();
        let found = Vec::from_iter(unused(&images, &containers, &wanted).map(|image| &image.id));
        assert_eq!(found, ["old"]);
    }

    #[test]
    fn images_are_removed_oldest_first_until_enough_is_free() {
        let now = Timestamp::from_second(10_000).unwrap();
        let image =
            |id: &str, size, pinned| Image { id: id.into(), size, pinned, ..Image::default() };
        let images = [
            image("new", 10, false),
            image("old", 10, false),
            image("older", 10, false),
            image("pause", 10, true),
        ];
        let at = |second| Timestamp::from_second(second).unwrap();
        let used = [("new", 9_990), ("old", 5_000), ("older", 1_000), ("pause", 0)];
        let used = used.map(|(id, second)| (id.to_owned(), at(second))).into();
        assert_eq!(surplus(&images, &used, 10, now), ["older"]);
        assert_eq!(surplus(&images, &used, 100, now), ["older", "old"]);
        assert!(surplus(&images, &used, 0, now).is_empty());
        assert_eq!(to_free(1000, 200, 85, 80), 0);
        assert_eq!(to_free(1000, 100, 85, 80), 100);
    }

    #[test]
    fn images_that_cannot_be_pulled_again_are_kept() {
        let image = |id: &str, tags: &[&str], digests: &[&str]| {
            let [tags, digests] = [tags, digests].map(|l| l.iter().map(|&s| s.into()).collect());
            Image { id: id.into(), tags, digests, ..Image::default() }
        };
        let images = [
            image("pulled", &["r:5000/a:1"], &["r:5000/a@sha256:0"]),
            image("loaded", &["r:5000/a:2"], &[]),
            image("both", &["r:5000/a:3", "localhost/a:3"], &["r:5000/a@sha256:1"]),
            image("replaced", &[], &[]),
            image("shared", &[], &["rkube.local/shared@sha256:2"]),
        ];
        let used = images.iter().map(|image| (image.id.clone(), Timestamp::UNIX_EPOCH)).collect();
        assert_eq!(surplus(&images, &used, 1, Timestamp::MAX), ["pulled", "replaced"]);
    }
}
