//! Counters and histograms of the kubelet, under upstream's names.

use crate::pod::probes::{Failure, Kind, Success};
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;
use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

type Label = [(&'static str, String); 1];

const BUCKETS: [f64; 14] =
    [0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 120.0, 600.0];

struct Metrics {
    runtime_calls: Family<Label, Counter>,
    runtime_errors: Family<Label, Counter>,
    runtime_durations: Family<Label, Histogram>,
    cgroup_durations: Family<Label, Histogram>,
    pod_start_durations: Histogram,
    /// A gauge, because the encoder would append `_total` to the name that alerts use.
    evictions: Family<Label, Gauge>,
}

static METRICS: LazyLock<Metrics> = LazyLock::new(|| {
    let histogram: fn() -> Histogram = || Histogram::new(BUCKETS);
    Metrics {
        runtime_calls: Family::default(),
        runtime_errors: Family::default(),
        runtime_durations: Family::new_with_constructor(histogram),
        cgroup_durations: Family::new_with_constructor(histogram),
        pod_start_durations: histogram(),
        evictions: Family::default(),
    }
});

/// Registers all metrics except probe results.
pub fn register(registry: &mut Registry) {
    let registry = registry.sub_registry_with_prefix("kubelet");
    let m = &*METRICS;
    registry.register(
        "runtime_operations",
        "Number of container runtime operations",
        m.runtime_calls.clone(),
    );
    registry.register(
        "runtime_operations_errors",
        "Number of failed container runtime operations",
        m.runtime_errors.clone(),
    );
    let help = "Duration of container runtime operations";
    registry.register("runtime_operations_duration_seconds", help, m.runtime_durations.clone());
    let help = "Duration of operations on the cgroups of pods";
    registry.register("cgroup_manager_duration_seconds", help, m.cgroup_durations.clone());
    let help = "Time from when the kubelet first sees a pod until the pod is Running";
    registry.register("pod_start_duration_seconds", help, m.pod_start_durations.clone());
    registry.register(
        "evictions",
        "Number of pods evicted because of node pressure",
        m.evictions.clone(),
    );
}

/// Records a CRI call. Installed as [`rkube_cri::OBSERVER`].
pub fn observe_runtime_call(method: &'static str, duration: Duration, failed: bool) {
    let label = [("operation_type", method.replace("pod_sandbox", "podsandbox"))];
    METRICS.runtime_calls.get_or_create(&label).inc();
    METRICS.runtime_errors.get_or_create(&label).inc_by(failed.into());
    METRICS.runtime_durations.get_or_create(&label).observe(duration.as_secs_f64());
}

/// Runs an operation on a pod's cgroup and records its duration.
pub fn time_cgroup<T>(operation: &str, run: impl FnOnce() -> T) -> T {
    let began = Instant::now();
    let result = run();
    let label = [("operation_type", operation.to_owned())];
    METRICS.cgroup_durations.get_or_create(&label).observe(began.elapsed().as_secs_f64());
    result
}

pub fn observe_pod_start(duration: Duration) {
    METRICS.pod_start_durations.observe(duration.as_secs_f64());
}

pub fn count_eviction(signal: String) {
    METRICS.evictions.get_or_create(&[("eviction_signal", signal)]).inc();
}

/// The container, the kind of probe and the result.
type ProbeKey = (String, Kind, &'static str);

/// Counts of probe results by pod UID.
#[derive(Default)]
pub struct ProbeResults(Mutex<BTreeMap<String, BTreeMap<ProbeKey, u64>>>);

impl ProbeResults {
    /// Counts one result.
    pub fn count(&self, uid: &str, container: &str, kind: Kind, result: &Result<Success, Failure>) {
        let result = match result {
            Ok(_) => "successful",
            Err(Failure::Failed(_) | Failure::Refused(_)) => "failed",
            Err(Failure::Unable(_) | Failure::Unanswered(_)) => "unknown",
        };
        let mut pods = self.0.lock();
        let key = (container.to_owned(), kind, result);
        *pods.entry(uid.to_owned()).or_default().entry(key).or_default() += 1;
    }

    /// Drops the counts of a pod.
    pub fn forget(&self, uid: &str) {
        self.0.lock().remove(uid);
    }

    /// Registers the counts of these pods.
    pub fn register(&self, pods: &[Arc<Pod>], registry: &mut Registry) {
        let counts = self.0.lock();
        let family = Family::<[(&str, String); 6], Counter>::default();
        for pod in pods {
            let uid = pod.uid().unwrap_or_default();
            for ((container, kind, result), count) in counts.get(&uid).into_iter().flatten() {
                let labels = [
                    ("container", container.clone()),
                    ("namespace", pod.namespace().unwrap_or_default()),
                    ("pod", pod.name_any()),
                    ("pod_uid", uid.clone()),
                    ("probe_type", kind.name().to_owned()),
                    ("result", (*result).to_owned()),
                ];
                family.get_or_create(&labels).inc_by(*count);
            }
        }
        registry.register("prober_probe", "Probes by result", family);
    }
}
