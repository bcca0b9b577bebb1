//! Frees disk space before any pod is evicted: removes the logs of deleted pods, the build cache, unused images, and
//! the containers and volumes of terminated pods. The logs of terminated pods are kept.

use crate::context::Context;
use crate::images::gc::remove_unused_images;
use crate::logs::deleted_logs::DeletedLogs;
use crate::pod::spec::labels::POD_UID;
use crate::pod::status::already_terminal;
use crate::pod::volumes;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use rkube_cri::{Container, ContainerState};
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

/// Reclaims disk space. Returns whether the runtime has removed something, whose space it frees only after a while. A
/// failed removal is retried at the next call.
pub async fn reclaim(context: &Context, pods: &[Arc<Pod>]) -> bool {
    build_cache(context).await;
    let Ok(containers) = context.runtime.list_containers().await else { return false };
    let ended = ended(&containers, pods);
    let is_dead = |container: &Container| {
        container.labels.get(POD_UID).is_some_and(|uid| ended.contains(uid))
    };
    let dead = containers.iter().filter(|container| is_dead(container));
    let dead: BTreeSet<String> = dead.map(|container| container.id.clone()).collect();
    let mut had_containers = false;
    for id in &dead {
        match context.runtime.remove_container(id).await {
            Ok(()) => had_containers = true,
            Err(error) => tracing::debug!(%error, id, "failed to remove dead container"),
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
    let had_images = remove_unused_images(context).await.unwrap_or_else(|error| {
        tracing::debug!(error = format!("{error:#}"), "failed to remove unused images");
        false
    });
    had_images || had_containers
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

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_terminated_pods_are_reclaimed() {
        let pod = |uid: &str, phase: &str| -> Arc<Pod> {
            let pod = json!({"metadata": {"uid": uid}, "status": {"phase": phase}});
            Arc::new(serde_json::from_value(pod).unwrap())
        };
        let container = |id: &str, uid: &str, state| Container {
            id: id.into(),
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
    }
}
