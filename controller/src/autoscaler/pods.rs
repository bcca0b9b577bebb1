//! Groups a target's pods by readiness and metric availability, and sums their requests.

use super::metric::Sample;
use crate::common::{after, name, phase, pod_condition};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Container, ResourceRequirements};
use rkube_api::object::typed::is_sidecar;
use rkube_api::quantity::Quantity;
use rkube_runtime::{Pod, is_terminal};
use std::{collections::BTreeMap, sync::Arc};

/// For this long after a pod starts, its CPU usage may reflect only its startup.
const CPU_INITIALIZATION_PERIOD: SignedDuration = SignedDuration::from_mins(5);
/// A pod whose readiness last changed within this time of its start has never been ready.
const INITIAL_READINESS_DELAY: SignedDuration = SignedDuration::from_secs(30);

/// A target's pods, grouped by readiness and metric availability.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Counted {
    /// The number of pods whose usage is counted.
    pub ready: usize,
    /// Pods that are not ready yet.
    pub unready: Vec<String>,
    /// Pods without a sample.
    pub missing: Vec<String>,
    /// The usage that counts, by pod, in thousandths.
    pub usage: BTreeMap<String, i64>,
}

impl Counted {
    /// Groups the pods. Starting pods are set aside only for CPU metrics.
    ///
    /// # Errors
    /// If there are no pods or no usable samples.
    pub fn new(
        pods: &[Arc<Pod>],
        samples: &BTreeMap<String, Sample>,
        is_cpu: bool,
        now: Timestamp,
    ) -> Result<Self, String> {
        if pods.is_empty() {
            return Err("no pods returned by selector while calculating replica count".into());
        }
        let mut counted = Counted::default();
        let usage = samples.iter().map(|(pod, sample)| (pod.clone(), sample.milli));
        counted.usage = usage.collect();
        for pod in pods {
            counted.add(pod, samples, is_cpu, now);
        }
        if counted.usage.is_empty() {
            let why = "did not receive metrics for targeted pods (pods might be unready)";
            return Err(why.into());
        }
        Ok(counted)
    }

    fn add(&mut self, pod: &Pod, samples: &BTreeMap<String, Sample>, is_cpu: bool, now: Timestamp) {
        let pod_name = name(&pod.metadata);
        if pod.metadata.deletion_timestamp.is_some() || is_terminal(pod) {
            self.usage.remove(pod_name);
            return;
        }
        let is_unready = match samples.get(pod_name) {
            _ if phase(pod) == "Pending" => true,
            None => return self.missing.push(pod_name.to_owned()),
            Some(sample) => is_cpu && is_starting(pod, sample, now),
        };
        if is_unready {
            self.usage.remove(pod_name);
            self.unready.push(pod_name.to_owned());
        } else {
            self.ready += 1;
        }
    }
}

/// Whether a CPU sample may still reflect the pod's startup.
fn is_starting(pod: &Pod, sample: &Sample, now: Timestamp) -> bool {
    let started = pod.status.as_ref().and_then(|status| status.start_time.as_ref());
    let (Some(ready), Some(started)) = (pod_condition(pod, "Ready"), started) else { return true };
    let since = ready.last_transition_time.as_ref().map_or(Timestamp::MIN, |at| at.0);
    let is_unready = ready.status == "False";
    if after(started.0, CPU_INITIALIZATION_PERIOD) > now {
        is_unready || sample.at < after(since, sample.window)
    } else {
        is_unready && after(started.0, INITIAL_READINESS_DELAY) > since
    }
}

/// Each non-terminal pod's request for a resource, in thousandths: of the whole pod or of one container.
///
/// # Errors
/// If a pod lacks the request.
pub(super) fn requests(
    pods: &[Arc<Pod>],
    container: Option<&str>,
    resource: &str,
) -> Result<BTreeMap<String, i64>, String> {
    let each = pods.iter().filter(|pod| !is_terminal(pod)).map(|pod| {
        let request = match (container, of_whole_pod(pod)) {
            (None, Some(whole)) => whole_request(pod, whole, resource),
            _ => containers_request(pod, container, resource),
        };
        Ok((name(&pod.metadata).to_owned(), request?))
    });
    each.collect()
}

/// The pod-level resources, if they include requests.
fn of_whole_pod(pod: &Pod) -> Option<&ResourceRequirements> {
    let whole = pod.spec.as_ref()?.resources.as_ref()?;
    whole.requests.as_ref().is_some_and(|requests| !requests.is_empty()).then_some(whole)
}

/// The pod-level request, or else the sum of the containers' requests.
fn whole_request(pod: &Pod, whole: &ResourceRequirements, resource: &str) -> Result<i64, String> {
    if let Some(request) = request(Some(whole), resource) {
        return Ok(request);
    }
    let each =
        long_running(pod).filter_map(|container| request(container.resources.as_ref(), resource));
    each.reduce(i64::saturating_add).ok_or_else(|| {
        format!("missing pod-level request for {resource} in Pod {}", name(&pod.metadata))
    })
}

fn containers_request(pod: &Pod, container: Option<&str>, resource: &str) -> Result<i64, String> {
    let pod_name = name(&pod.metadata);
    let wanted = |c: &&Container| container.is_none_or(|wanted| wanted == c.name);
    let mut sum = None;
    for found in long_running(pod).filter(wanted) {
        let request = request(found.resources.as_ref(), resource).ok_or_else(|| {
            format!("missing request for {resource} in container {} of Pod {pod_name}", found.name)
        })?;
        sum = Some(sum.unwrap_or(0_i64).saturating_add(request));
    }
    match (sum, container) {
        (None, Some(wanted)) => Err(format!("container {wanted} not found in Pod {pod_name}")),
        (sum, _) => Ok(sum.unwrap_or(0)),
    }
}

/// The regular and sidecar containers.
fn long_running(pod: &Pod) -> impl Iterator<Item = &Container> {
    let spec = pod.spec.as_ref();
    let init = spec.and_then(|spec| spec.init_containers.as_ref()).into_iter().flatten();
    let sidecars = init.filter(|c| is_sidecar(c));
    spec.into_iter().flat_map(|spec| &spec.containers).chain(sidecars)
}

fn request(resources: Option<&ResourceRequirements>, resource: &str) -> Option<i64> {
    let text = &resources?.requests.as_ref()?.get(resource)?.0;
    Quantity::parse(text).ok().map(|quantity| quantity.as_milli())
}
