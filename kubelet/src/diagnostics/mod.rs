//! Collects the facts about a pod that only its node knows, mostly for `rkubectl why`.
//!
//! The work is done for each request. The exceptions are a container's peak memory, which is read when the runtime
//! reports an OOM kill, its sockets, which are read before a probe restarts it, and its probes' last failures.

pub mod images;
pub mod inflow;
pub mod oom;
mod samples;
mod sockets;

use crate::host::cgroup::{Cgroups, MemoryPeak, names};
use crate::images::pull::Images;
use crate::pod::probes::Kind;
use crate::pod::spec::containers::specs;
use crate::pod::spec::labels::POD_UID;
use futures::future::join_all;
use k8s_openapi::api::core::v1::{ContainerStateTerminated, ContainerStatus, Pod};
use kube::ResourceExt;
use rkube_api::object::typed::container_statuses;
use rkube_cri::{ContainerState, Runtime};
use rkube_wire::diagnostics::{OomKill, Socket};
use samples::Samples;
use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

/// A runtime that hangs must not hide the other facts.
const RUNTIME_TIMEOUT: Duration = Duration::from_secs(2);
/// How many containers of a pod get image suggestions.
const MAX_IMAGE_LOOKUPS: usize = 4;

/// The state that outlives a request.
#[derive(Default)]
pub struct Diagnostics {
    pub oom_samples: Samples<MemoryPeak>,
    pub socket_samples: Samples<Vec<Socket>>,
    probe_failures: Samples<String>,
    suggestions: images::Suggestions,
}

impl Diagnostics {
    /// The containers whose current or last instance was OOM-killed. `cgroup` is the pod's.
    pub fn oom_kills(
        &self,
        pod: &Pod,
        cgroups: &Cgroups,
        cgroup: &str,
    ) -> BTreeMap<String, OomKill> {
        let pod_limit = oom::limit(pod.spec.as_ref().and_then(|spec| spec.resources.as_ref()));
        let kills = specs(pod).filter_map(|(spec, _)| {
            let end =
                ends(pod, &spec.name).find(|end| end.reason.as_deref() == Some("OOMKilled"))?;
            let facts = oom::Facts {
                limit: oom::limit(spec.resources.as_ref()),
                pod_limit,
                own: container_id(end).and_then(|id| self.oom_samples.get(id)),
                pod: cgroups.memory_peak(cgroup),
            };
            Some((spec.name.clone(), facts.explain()))
        });
        kills.collect()
    }

    /// The pod's sockets at the time when a probe ended the last run of each container.
    pub fn sockets_at_kill(&self, pod: &Pod) -> BTreeMap<String, Vec<Socket>> {
        let sample = |name: &str| self.socket_samples.get(container_id(ends(pod, name).next()?)?);
        specs(pod).filter_map(|(spec, _)| Some((spec.name.clone(), sample(&spec.name)?))).collect()
    }

    pub fn record_probe_failure(&self, pod: &Pod, container: &str, kind: Kind, message: &str) {
        self.probe_failures.record(&probe_id(pod, container, kind), message.to_owned());
    }

    /// The last failure of each probe, for the containers that have one.
    pub fn probe_failures(&self, pod: &Pod) -> BTreeMap<String, Vec<String>> {
        let of_containers = specs(pod).filter_map(|(spec, _)| {
            let failure = |kind| self.probe_failures.get(&probe_id(pod, &spec.name, kind));
            let failures = Vec::from_iter(Kind::ALL.into_iter().filter_map(failure));
            (!failures.is_empty()).then(|| (spec.name.clone(), failures))
        });
        of_containers.collect()
    }

    /// Similar images for the containers whose registry does not have their image.
    pub async fn similar_images(
        &self,
        pod: &Pod,
        images: &Images,
    ) -> BTreeMap<String, Vec<String>> {
        let mut lookups = Vec::new();
        for (spec, _) in specs(pod) {
            let waiting =
                status_of(pod, &spec.name).and_then(|s| s.state.as_ref()?.waiting.as_ref());
            if waiting.is_some_and(images::may_be_misspelt) && lookups.len() < MAX_IMAGE_LOOKUPS {
                let image = spec.image.as_deref().unwrap_or_default();
                lookups.push(async move {
                    (spec.name.clone(), self.suggestions.similar(images, pod, image).await)
                });
            }
        }
        join_all(lookups).await.into_iter().filter(|(_, found)| !found.is_empty()).collect()
    }
}

/// The sockets on which the running containers of a pod listen. `cgroup` is the pod's.
pub async fn sockets(
    pod: &Pod,
    runtime: &dyn Runtime,
    cgroups: &Cgroups,
    cgroup: &str,
) -> Option<Vec<Socket>> {
    let listed = tokio::time::timeout(RUNTIME_TIMEOUT, runtime.list_containers()).await;
    let mut running = listed.ok()?.ok()?;
    let uid = pod.uid()?;
    running.retain(|c| c.state == ContainerState::Running && c.labels.get(POD_UID) == Some(&uid));
    let cgroups = cgroups.clone();
    let cgroup = cgroup.to_owned();
    let read = move || {
        let processes = |id: &str| cgroups.processes(&names::of_container(&cgroup, id));
        let containers = running.iter().map(|c| Some((c.name.as_str(), processes(&c.id).ok()?)));
        sockets::listening(Path::new("/proc"), &containers.collect::<Option<Vec<_>>>()?)
    };
    let found = tokio::task::spawn_blocking(read).await.ok()??;
    // The sockets of a runtime with its own kernel, such as gVisor or Kata, are not in the node's tables.
    let may_be_hidden = pod.spec.as_ref().is_some_and(|spec| spec.runtime_class_name.is_some());
    (!(found.is_empty() && may_be_hidden)).then_some(found)
}

/// A container's current and previous termination.
fn ends<'a>(
    pod: &'a Pod,
    container: &str,
) -> impl Iterator<Item = &'a ContainerStateTerminated> + use<'a> {
    let status = status_of(pod, container).into_iter();
    let states = status.flat_map(|status| status.state.iter().chain(&status.last_state));
    states.filter_map(|state| state.terminated.as_ref())
}

/// Identifies a probe across the restarts of its container.
fn probe_id(pod: &Pod, container: &str, kind: Kind) -> String {
    format!("{}/{container}/{}", pod.uid().unwrap_or_default(), kind.name())
}

fn container_id(end: &ContainerStateTerminated) -> Option<&str> {
    end.container_id.as_deref()?.rsplit('/').next()
}

fn status_of<'a>(pod: &'a Pod, container: &str) -> Option<&'a ContainerStatus> {
    container_statuses(pod.status.as_ref()?).find(|status| status.name == container)
}
