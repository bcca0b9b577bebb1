//! Frees disk space before any pod is evicted: removes the logs of deleted pods, the build cache, unused images, and
//! the containers and volumes of terminated pods. The logs of terminated pods are kept.

use crate::context::Context;
use crate::images::gc::uses_image;
use crate::images::pull::is_collectable;
use crate::logs::deleted_logs::DeletedLogs;
use crate::pod::spec::containers::specs;
use crate::pod::spec::labels::POD_UID;
use crate::pod::status::already_terminal;
use crate::pod::volumes::{self, image};
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use rkube_cri::{Container, ContainerState, Image};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Removes the logs of deleted pods, and returns whether there were any.
pub async fn deleted_logs(context: &Context) -> bool {
    let logs = DeletedLogs::new(&context.config);
    tokio::task::spawn_blocking(move || logs.clear()).await.unwrap_or(false)
}

/// Removes the entries of the build cache that no build uses.
pub async fn build_cache(context: &Context) {
    if let Err(error) = context.builds.builder.prune(None, 0).await {
        tracing::warn!(error = format!("{error:#}"), "failed to prune the build cache");
    }
}

/// Reclaims disk space. A failed removal is retried at the next call.
pub async fn reclaim(context: &Context, pods: &[Arc<Pod>]) {
    build_cache(context).await;
    let Ok(mut containers) = context.runtime.list_containers().await else { return };
    let ended = ended(&containers, pods);
    let is_dead = |container: &Container| {
        container.labels.get(POD_UID).is_some_and(|uid| ended.contains(uid))
    };
    let dead = containers.iter().filter(|container| is_dead(container));
    let dead: BTreeSet<String> = dead.map(|container| container.id.clone()).collect();
    for id in &dead {
        if let Err(error) = context.runtime.remove_container(id).await {
            tracing::debug!(%error, id, "failed to remove dead container");
        }
    }
    let dirs: Vec<_> =
        ended.iter().map(|uid| context.config.pod_dir(uid).join("volumes")).collect();
    let remove = move || {
        for dir in dirs {
            if let Err(error) = volumes::remove(&dir) {
                tracing::warn!(%error, path = %dir.display(), "failed to remove the volumes of a terminated pod");
            }
        }
    };
    // A panic would be a bug, and is logged where it happens.
    let _ = tokio::task::spawn_blocking(remove).await;
    containers.retain(|container| !dead.contains(&container.id));
    let Some(wanted) = wanted(context, pods).await else { return };
    let Ok(images) = context.images.list().await else { return };
    for image in unused(&images, &containers, &wanted) {
        match context.runtime.remove_image(&image.id).await {
            Ok(()) => {
                context.images.mark_changed();
                tracing::info!(
                    image = image.id,
                    "removed an unused image to relieve disk pressure"
                );
            }
            Err(error) => {
                tracing::debug!(%error, image = image.id, "failed to remove unused image")
            }
        }
    }
}

/// UIDs of pods in a terminal phase whose containers have all exited.
fn ended(containers: &[Container], pods: &[Arc<Pod>]) -> BTreeSet<String> {
    let ended = pods.iter().filter(|pod| already_terminal(pod)).filter_map(|pod| pod.uid());
    let runs = |uid: &String| {
        let mut own = containers.iter().filter(|one| one.labels.get(POD_UID) == Some(uid));
        own.any(|container| container.state != ContainerState::Exited)
    };
    ended.filter(|uid| !runs(uid)).collect()
}

/// IDs of the images that active pods need; `None` if the runtime or the disk does not show them.
async fn wanted(context: &Context, pods: &[Arc<Pod>]) -> Option<BTreeSet<String>> {
    let active = pods.iter().filter(|pod| !already_terminal(pod));
    let names = active.flat_map(|pod| {
        let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
        let volumes = volumes.filter_map(|volume| volume.image.as_ref()?.reference.clone());
        specs(pod).filter_map(|(one, _)| one.image.clone()).chain(volumes)
    });
    let mut ids = image::in_use(&context.config.pods_dir()).ok()?;
    for name in names.collect::<BTreeSet<String>>() {
        ids.extend(context.images.inspect(&name).await.ok()?.map(|image| image.id));
    }
    Some(ids)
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

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_terminated_pods_and_unneeded_images_are_reclaimed() {
        let pod = |uid: &str, phase: &str| -> Arc<Pod> {
            let pod = json!({"metadata": {"uid": uid}, "status": {"phase": phase}});
            Arc::new(serde_json::from_value(pod).unwrap())
        };
        let container = |id: &str, uid: &str, state| Container {
            id: id.into(),
            image: format!("image-of-{id}"),
            state,
            labels: [(POD_UID.to_owned(), uid.to_owned())].into(),
            ..Container::default()
        };
        let containers = [
            container("runs", "active", ContainerState::Running),
            container("crashed", "active", ContainerState::Exited),
            container("done", "ended", ContainerState::Exited),
            container("ends", "ending", ContainerState::Running),
        ];
        let pods = [pod("active", "Running"), pod("ended", "Succeeded"), pod("ending", "Failed")];
        assert_eq!(ended(&containers, &pods), ["ended".to_owned()].into());
        let image = |id: &str, pinned| Image { id: id.into(), pinned, ..Image::default() };
        let images = [
            image("image-of-runs", false),
            image("pause", true),
            image("next", false),
            image("old", false),
            Image { tags: vec!["localhost/app:1".into()], ..image("loaded", false) },
        ];
        let wanted = ["next".to_owned()].into();
        let found: Vec<&str> =
            unused(&images, &containers, &wanted).map(|i| i.id.as_str()).collect();
        assert_eq!(found, ["old"]);
    }
}
