//! Resource amounts as integers, which makes per-node sums cheap.

use k8s_openapi::api::core::v1::{Container, PodSpec, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as Text;
use rkube_api::object::peak;
use rkube_api::object::typed::is_sidecar;
use rkube_api::quantity::Quantity;
use std::collections::BTreeMap;
use std::sync::Arc;

/// An amount of each resource. Sums saturate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Resources {
    /// Millicores.
    pub cpu_milli: i64,
    /// Bytes.
    pub memory: i64,
    /// Bytes of local disk.
    pub ephemeral_storage: i64,
    /// Everything else (`example.com/gpu`, `hugepages-2Mi`), sorted by name.
    pub extended: Vec<(Arc<str>, i64)>,
}

impl Resources {
    /// Parses requests, allocatable or overhead. An invalid quantity counts as 0; the API server rejects those earlier.
    pub fn of(list: &BTreeMap<String, Text>) -> Self {
        let mut out = Resources::default();
        for (name, text) in list {
            let amount = Quantity::parse(&text.0).unwrap_or(Quantity::ZERO);
            match name.as_str() {
                "cpu" => out.cpu_milli = amount.as_milli(),
                "memory" => out.memory = amount.value(),
                "ephemeral-storage" => out.ephemeral_storage = amount.value(),
                "pods" => {}
                other => out.extended.push((other.into(), amount.value())),
            }
        }
        out
    }

    /// A pod's effective requests, including the overhead.
    pub fn of_pod(pod: &PodSpec) -> Self {
        let own = |container: &Container| requests(container.resources.as_ref());
        let init = pod.init_containers.iter().flatten().map(|c| (own(c), is_sidecar(c)));
        let mut sum = peak(pod.containers.iter().map(own), init, Self::add, Self::raise_to);
        if let Some(whole) = pod.resources.as_ref().and_then(|r| r.requests.as_ref()) {
            sum.replace_by(whole);
        }
        if let Some(overhead) = &pod.overhead {
            sum.add(&Resources::of(overhead));
        }
        sum
    }

    /// The amount of any resource.
    pub fn get(&self, name: &str) -> i64 {
        match name {
            "cpu" => self.cpu_milli,
            "memory" => self.memory,
            "ephemeral-storage" => self.ephemeral_storage,
            _ => self.extended(name),
        }
    }

    /// The amount of an extended resource.
    pub fn extended(&self, name: &str) -> i64 {
        let found = self.extended.binary_search_by(|(n, _)| (**n).cmp(name));
        found.map_or(0, |i| self.extended[i].1)
    }

    pub fn add(&mut self, other: &Resources) {
        self.cpu_milli = self.cpu_milli.saturating_add(other.cpu_milli);
        self.memory = self.memory.saturating_add(other.memory);
        self.ephemeral_storage = self.ephemeral_storage.saturating_add(other.ephemeral_storage);
        self.each_extended(other, i64::saturating_add);
    }

    /// Reverts [`add`](Self::add).
    pub fn subtract(&mut self, other: &Resources) {
        self.cpu_milli = self.cpu_milli.saturating_sub(other.cpu_milli);
        self.memory = self.memory.saturating_sub(other.memory);
        self.ephemeral_storage = self.ephemeral_storage.saturating_sub(other.ephemeral_storage);
        self.each_extended(other, i64::saturating_sub);
    }

    /// Raises each amount to at least that of `other`.
    pub(crate) fn raise_to(&mut self, other: &Resources) {
        self.cpu_milli = self.cpu_milli.max(other.cpu_milli);
        self.memory = self.memory.max(other.memory);
        self.ephemeral_storage = self.ephemeral_storage.max(other.ephemeral_storage);
        self.each_extended(other, i64::max);
    }

    /// Pod-level requests replace the containers' sums.
    fn replace_by(&mut self, whole: &BTreeMap<String, Text>) {
        let amounts = Resources::of(whole);
        if whole.contains_key("cpu") {
            self.cpu_milli = amounts.cpu_milli;
        }
        if whole.contains_key("memory") {
            self.memory = amounts.memory;
        }
        for (name, amount) in amounts.extended {
            match self.extended.binary_search_by(|(n, _)| n.cmp(&name)) {
                Ok(i) => self.extended[i].1 = amount,
                Err(i) => self.extended.insert(i, (name, amount)),
            }
        }
    }

    fn each_extended(&mut self, other: &Resources, combine: fn(i64, i64) -> i64) {
        for (name, amount) in &other.extended {
            match self.extended.binary_search_by(|(n, _)| n.cmp(name)) {
                Ok(i) => self.extended[i].1 = combine(self.extended[i].1, *amount),
                Err(i) => self.extended.insert(i, (name.clone(), combine(0, *amount))),
            }
        }
    }
}

/// The CPU (millicores) and memory (bytes) that a pod counts for in scoring. A container without requests counts with
/// default amounts.
pub fn non_zero_requests(pod: &PodSpec) -> (i64, i64) {
    const DEFAULT_CPU_MILLI: i64 = 100;
    const DEFAULT_MEMORY: i64 = 200 << 20;
    let weigh = |container: &Container| {
        let requested = requests(container.resources.as_ref());
        let or = |amount, default| if amount == 0 { default } else { amount };
        (or(requested.cpu_milli, DEFAULT_CPU_MILLI), or(requested.memory, DEFAULT_MEMORY))
    };
    pod.containers.iter().map(weigh).fold((0, 0), |a, b| (a.0 + b.0, a.1 + b.1))
}

fn requests(resources: Option<&ResourceRequirements>) -> Resources {
    resources.and_then(|r| r.requests.as_ref()).map(Resources::of).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn requests_of(spec: Value) -> Resources {
        Resources::of_pod(&serde_json::from_value(spec).unwrap())
    }

    fn container(cpu: &str) -> Value {
        json!({"name": "c", "resources": {"requests": {"cpu": cpu, "memory": "1Mi"}}})
    }

    #[test]
    fn pod_requests_include_init_containers_sidecars_and_overhead() {
        let sidecar = |cpu| {
            let mut c = container(cpu);
            c["restartPolicy"] = "Always".into();
            c
        };
        for (spec, cpu_milli) in [
            (json!({"containers": [container("100m"), container("0.2")]}), 300),
            (
                json!({"containers": [container("100m")], "initContainers": [container("1"), container("500m")]}),
                1000,
            ),
            (json!({"containers": [container("900m")], "initContainers": [container("1")]}), 1000),
            (
                json!({"containers": [container("300m")], "initContainers": [sidecar("200m"), container("400m")]}),
                600,
            ),
            (
                json!({"containers": [container("300m")], "initContainers": [container("400m"), sidecar("200m")]}),
                500,
            ),
            (json!({"containers": [container("300m")], "overhead": {"cpu": "50m"}}), 350),
            (
                json!({"containers": [container("300m")], "resources": {"requests": {"cpu": "1"}}}),
                1000,
            ),
            (json!({"containers": [{"name": "c"}]}), 0),
        ] {
            assert_eq!(requests_of(spec.clone()).cpu_milli, cpu_milli, "{spec}");
        }
    }

    #[test]
    fn subtract_reverts_add() {
        let list = |v: Value| Resources::of(&serde_json::from_value(v).unwrap());
        let a = list(json!({"cpu": "1", "memory": "1Gi", "example.com/gpu": "2", "pods": "5"}));
        let mut sum = a.clone();
        let b = list(json!({"cpu": "250m", "ephemeral-storage": "1Mi", "example.com/fpga": "1"}));
        sum.add(&b);
        assert_eq!(
            (sum.cpu_milli, sum.extended("example.com/fpga"), sum.extended("x")),
            (1250, 1, 0)
        );
        sum.subtract(&b);
        assert_eq!(
            (sum.cpu_milli, sum.memory, sum.extended("example.com/gpu")),
            (1000, 1 << 30, 2)
        );
    }
}
