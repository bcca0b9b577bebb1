//! The limits and requests of a container.

use crate::model::{DeviceRequest, Number};
use crate::object::{bytes, compact};
use crate::planner::Member;
use crate::report::Key;
use serde_json::{Value, json};

/// The period of a `cpu_quota`, in microseconds, unless `cpu_period` gives one.
const DEFAULT_CPU_PERIOD: f64 = 100_000.0;

/// The extended resource of NVIDIA's device plugin.
const GPU: &str = "nvidia.com/gpu";

/// The container's `resources`.
pub(crate) fn of(member: &Member) -> Value {
    let service = member.service;
    let limits = &service.deploy.resources.limits;
    let reservations = &service.deploy.resources.reservations;
    let period = positive([service.cpu_period]).unwrap_or(DEFAULT_CPU_PERIOD);
    let quota = service.cpu_quota.map(|quota| Number(quota.0 / period));
    let cpu_limit = positive([limits.cpus, service.cpus, quota]).map(cores);
    let memory_limit = positive([limits.memory, service.mem_limit]).map(bytes);

    // An absent request would default to the limit, and reserve what Docker only permits.
    let zero = |limit: &Option<String>| limit.as_ref().map(|_| "0".to_owned());
    let cpu_request = positive([reservations.cpus]).map(cores).or(zero(&cpu_limit));
    let memory_request = positive([reservations.memory, service.mem_reservation]).map(bytes);
    let memory_request = memory_request.or(zero(&memory_limit));

    let reserved = member.key.at("deploy").at("resources").at("reservations");
    let requests = reserved.items("devices", &reservations.devices);
    let requests = requests.iter().cloned().chain(member.key.items("gpus", &service.gpus));
    let gpus = requests.map(|(key, request)| gpus(request, &key)).reduce(i64::saturating_add);
    compact(json!({
        "limits": compact(json!({"cpu": cpu_limit, "memory": memory_limit, GPU: gpus})),
        "requests": compact(json!({"cpu": cpu_request, "memory": memory_request})),
    }))
}

/// `memswap_limit`, which includes the memory.
pub(crate) fn max_memory_and_swap(member: &Member) -> Option<i64> {
    let service = member.service;
    let total = positive([service.memswap_limit])?;
    let memory = positive([service.deploy.resources.limits.memory, service.mem_limit]);
    if memory.is_none_or(|memory| memory > total) {
        member.key.at("memswap_limit").reject("expected a `mem_limit` of at most this size");
    }
    Some(total)
}

/// The first amount that is set. Zero and negative amounts mean that there is no limit.
pub(crate) fn positive<T: Default + PartialOrd, const N: usize>(
    amounts: [Option<Number<T>>; N],
) -> Option<T> {
    amounts.into_iter().flatten().map(|number| number.0).find(|amount| *amount > T::default())
}

fn cores(count: f64) -> String {
    match (count * 1000.0).round().max(1.0) as i64 {
        milli if milli % 1000 == 0 => (milli / 1000).to_string(),
        milli => format!("{milli}m"),
    }
}

fn gpus(request: &DeviceRequest, key: &Key) -> i64 {
    let is_gpu = request.capabilities.is_empty() || request.capabilities.iter().any(|c| c == "gpu");
    if request.driver.as_deref().map_or(!is_gpu, |driver| driver != "nvidia") {
        key.reject("only NVIDIA's GPUs can be requested; list other devices in `devices`");
    }
    if !request.device_ids.is_empty() {
        key.at("device_ids")
            .warn("only the number of GPUs is used: the device plugin chooses them");
        return request.device_ids.len().try_into().unwrap_or(i64::MAX);
    }
    positive([request.count]).unwrap_or_else(|| {
        key.warn("the service gets one GPU, not all; give a `count`");
        1
    })
}
