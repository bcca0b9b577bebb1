//! Measures how much of a resource each pod uses.

use super::Manager;
use super::disk::{self, StorageUsage};
use super::rank::{Candidate, ContainerUsage};
use super::signal::Signal;
use crate::pod::spec::containers::specs;
use crate::pod::spec::resources::{pod_requests, requests};
use crate::space::layers;
use crate::usage::measure;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use std::sync::Arc;

impl Manager {
    /// The ephemeral storage usage of pods; `None` if it is unknown for any of them.
    pub(super) async fn storage_usage(
        &self,
        pods: Vec<Arc<Pod>>,
    ) -> Option<Vec<(Arc<Pod>, StorageUsage)>> {
        if pods.is_empty() {
            return Some(Vec::new());
        }
        let uids = pods.iter().filter_map(|pod| pod.uid()).collect();
        let mut layers = layers::measure(&self.context, &uids).await.ok()?;
        let config = self.context.config.clone();
        let look = move || {
            let look = |pod: Arc<Pod>| {
                let layers = layers.remove(&pod.uid().unwrap_or_default()).unwrap_or_default();
                let written = StorageUsage::measure(&config, &pod, &layers).ok()?;
                Some((pod, written))
            };
            pods.into_iter().map(look).collect::<Option<Vec<_>>>()
        };
        tokio::task::spawn_blocking(look).await.ok()?
    }

    /// All pods with their usage of the starved resource.
    pub(super) async fn candidates(
        &self,
        signal: Signal,
        active: &[Arc<Pod>],
    ) -> Option<Vec<Candidate>> {
        let candidate = |pod: &Pod, used, requested, containers| Candidate {
            uid: pod.uid().unwrap_or_default(),
            priority: pod.spec.as_ref().and_then(|spec| spec.priority).unwrap_or(0),
            used,
            requested,
            containers,
        };
        let bytes = |amount: Option<i64>| amount.and_then(|n| u64::try_from(n).ok()).unwrap_or(0);
        match signal {
            Signal::Memory => {
                let measured = measure(&self.context).await.ok()?;
                let of_pod = |used: &crate::usage::Pod| {
                    let pod = active.iter().find(|pod| pod.uid().as_ref() == Some(&used.uid))?;
                    let part = |one: &crate::usage::Container| {
                        let spec = specs(pod).find(|(spec, _)| spec.name == one.name);
                        let requested = bytes(spec.and_then(|(spec, _)| requests(spec).memory));
                        ContainerUsage {
                            name: one.name.clone(),
                            used: one.usage.working_set,
                            requested,
                        }
                    };
                    let parts = used.containers.iter().map(part).collect();
                    let requested = bytes(pod_requests(pod).memory);
                    Some(candidate(pod, used.usage.working_set, requested, parts))
                };
                Some(measured.pods.iter().filter_map(of_pod).collect())
            }
            Signal::Pids => {
                let count = |pod: &Arc<Pod>| {
                    let cgroup = self.context.config.cgroup_of(&pod.uid().unwrap_or_default());
                    let used = self.context.cgroups.processes(&cgroup).ok()?.len() as u64;
                    Some(candidate(pod, used, 0, Vec::new()))
                };
                active.iter().map(count).collect()
            }
            Signal::NodeFsInodes | Signal::ImageFsInodes => {
                let written = self.storage_usage(active.to_vec()).await?;
                let of = |(pod, written): &(Arc<Pod>, StorageUsage)| {
                    candidate(pod, written.total().inodes, 0, Vec::new())
                };
                Some(written.iter().map(of).collect())
            }
            Signal::NodeFs | Signal::ImageFs => {
                let written = self.storage_usage(active.to_vec()).await?;
                let of = |(pod, written): &(Arc<Pod>, StorageUsage)| {
                    let parts = specs(pod).map(|(spec, _)| ContainerUsage {
                        name: spec.name.clone(),
                        used: written.containers.get(&spec.name).map_or(0, |taken| taken.bytes),
                        requested: disk::request(spec),
                    });
                    let parts: Vec<ContainerUsage> = parts.collect();
                    let requested = parts.iter().map(|part| part.requested).sum();
                    candidate(pod, written.total().bytes, requested, parts)
                };
                Some(written.iter().map(of).collect())
            }
        }
    }
}
