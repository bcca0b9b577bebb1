//! Computes the node's status. Pure.

use super::machine::Machine;
use crate::config::KubeletConfig;
use crate::eviction::signal::Pressure;
use crate::plugins::devices::{Count, is_extended};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{
    ContainerImage, DaemonEndpoint, NodeAddress, NodeCondition, NodeDaemonEndpoints,
    NodeRuntimeHandler, NodeRuntimeHandlerFeatures, NodeStatus, NodeSystemInfo,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use rkube_cri::{HandlerFeatures, Readiness, RuntimeStatus, Version};
use rkube_wire::node_conditions::DISK_ALMOST_FULL;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// How long a ready runtime may be unresponsive or lack its network before the node is not ready. Containers keep running
/// meanwhile, and the agent soon restarts a crashed runtime or restores a deleted CNI configuration.
const RUNTIME_GRACE_PERIOD: Duration = Duration::from_secs(30);
/// The condition type and event reason for a node whose pod starts make no progress.
pub const POD_START_STALLED: &str = "PodStartStalled";

/// The inputs of the node's status.
#[derive(Debug, Clone, Default)]
pub struct View {
    /// The host's capacity and identity.
    pub machine: Machine,
    /// The active pressure conditions, each with its message.
    pub pressures: BTreeMap<Pressure, String>,
    /// Describes a disk that is almost full.
    pub disk_warning: Option<String>,
    /// Bytes that can still be allocated to local volumes.
    pub volume_free_bytes: u64,
    /// Whether the node can store volumes with a standby copy.
    pub has_btrfs: bool,
    /// The runtime's version, once it has responded.
    pub version: Option<Version>,
    /// The runtime's status, or why it cannot be queried.
    pub runtime: Option<Result<RuntimeStatus, String>>,
    /// When the runtime last reported that its network is ready.
    pub last_working: Option<Instant>,
    /// The last status call to the runtime failed, or reported a network that is not ready.
    pub is_disrupted: bool,
    /// What the host lacks to start pods. The runtime reports ready regardless.
    pub host_error: Option<String>,
    /// Why the pod network could not be set up.
    pub network_error: Option<String>,
    /// Describes the stall while starts make no progress.
    pub start_stall: Option<String>,
    /// The node is shutting down.
    pub is_shutting_down: bool,
    /// The node's pod CIDR.
    pub pod_cidr: Option<String>,
    /// Volumes that must not be detached.
    pub volumes_in_use: BTreeSet<String>,
    /// Device plugin counts by resource name.
    pub devices: BTreeMap<String, Count>,
    /// The node's images, once they were listed.
    pub images: Option<Vec<ContainerImage>>,
}

impl View {
    /// Records the result of a status call to the runtime.
    pub fn on_runtime(&mut self, response: Result<RuntimeStatus, String>, now: Instant) {
        let is_working = response.as_ref().is_ok_and(|status| status.network == Readiness::Ready);
        self.is_disrupted = !is_working;
        if is_working {
            self.last_working = Some(now);
        }
        let is_recent = |at| now.duration_since(at) < RUNTIME_GRACE_PERIOD;
        if is_working || !self.last_working.is_some_and(is_recent) {
            self.runtime = Some(response);
        }
    }
}

/// The desired node status. `before` supplies the times of earlier transitions.
pub fn node_status(
    config: &KubeletConfig,
    view: &View,
    before: Option<&NodeStatus>,
    now: Timestamp,
) -> NodeStatus {
    let with_devices = |memory: i64, part: fn(&Count) -> usize| {
        let amount = |count| Quantity(part(count).to_string());
        let devices = view.devices.iter().map(|(name, count)| (name.clone(), amount(count)));
        resources(config, &view.machine, memory).into_iter().chain(devices).collect()
    };
    NodeStatus {
        addresses: Some(addresses(config)),
        allocatable: Some(with_devices(view.machine.allocatable_memory(), |count| count.healthy)),
        capacity: Some(with_devices(view.machine.memory, |count| count.all)),
        conditions: Some(conditions(view, before, now)),
        daemon_endpoints: Some(NodeDaemonEndpoints {
            kubelet_endpoint: Some(DaemonEndpoint { port: i32::from(config.kubelet_port) }),
        }),
        images: view.images.clone(),
        node_info: Some(info(view)),
        runtime_handlers: runtime_handlers(view),
        volumes_in_use: (!view.volumes_in_use.is_empty())
            .then(|| view.volumes_in_use.iter().cloned().collect()),
        ..NodeStatus::default()
    }
}

/// The changes to `allocatable` that make it equal to `capacity` for the extended resources that an
/// administrator advertises by patching the node. `None` removes a resource.
pub fn allocatable_changes(
    stored: &NodeStatus,
    devices: &BTreeMap<String, Count>,
) -> BTreeMap<String, Option<Quantity>> {
    let amounts = [&stored.capacity, &stored.allocatable];
    let names = amounts.into_iter().flatten().flat_map(BTreeMap::keys);
    names
        .filter(|name| is_extended(name) && !devices.contains_key(*name))
        .filter_map(|name| {
            let [capacity, allocatable] = amounts.map(|amounts| amounts.as_ref()?.get(name));
            (capacity != allocatable).then(|| (name.clone(), capacity.cloned()))
        })
        .collect()
}

/// Whether two statuses are equal apart from their heartbeat times.
pub fn is_equivalent(one: &NodeStatus, other: &NodeStatus) -> bool {
    let timeless = |status: &NodeStatus| {
        let mut status = status.clone();
        for condition in status.conditions.iter_mut().flatten() {
            condition.last_heartbeat_time = None;
        }
        status
    };
    timeless(one) == timeless(other)
}

fn resources(config: &KubeletConfig, machine: &Machine, memory: i64) -> BTreeMap<String, Quantity> {
    let cpu = match machine.cpu_milli % 1000 {
        0 => (machine.cpu_milli / 1000).to_string(),
        _ => format!("{}m", machine.cpu_milli),
    };
    let entries = [
        ("cpu", cpu),
        ("memory", format!("{}Ki", memory / 1024)),
        ("ephemeral-storage", format!("{}Ki", machine.storage / 1024)),
        ("pods", config.max_pods.to_string()),
    ];
    entries.map(|(name, value)| (name.to_owned(), Quantity(value))).into()
}

fn addresses(config: &KubeletConfig) -> Vec<NodeAddress> {
    let internal = config.node_ips().map(|ip| ("InternalIP", ip));
    let hostname = Some(("Hostname", config.node_name.clone()));
    let all = internal.chain(hostname);
    all.map(|(kind, address)| NodeAddress { type_: kind.to_owned(), address }).collect()
}

/// `None` while the runtime's status is unknown. An empty list replaces the handlers of a previous runtime.
fn runtime_handlers(view: &View) -> Option<Vec<NodeRuntimeHandler>> {
    let handler = |(name, features): (&String, &HandlerFeatures)| NodeRuntimeHandler {
        name: Some(name.clone()),
        features: Some(NodeRuntimeHandlerFeatures {
            recursive_read_only_mounts: Some(features.recursive_read_only),
            user_namespaces: Some(features.user_namespaces),
        }),
    };
    Some(view.runtime.as_ref()?.as_ref().ok()?.handlers.iter().map(handler).collect())
}

fn info(view: &View) -> NodeSystemInfo {
    let machine = &view.machine;
    let version = view.version.clone().unwrap_or_default();
    let runtime = format!("{}://{}", version.name, version.version);
    NodeSystemInfo {
        architecture: machine.architecture.clone(),
        boot_id: machine.boot_id.clone(),
        container_runtime_version: runtime,
        kernel_version: machine.kernel.clone(),
        kubelet_version: rkube_process::version::of_kubernetes(rkube_api::version::API),
        machine_id: machine.machine_id.clone(),
        operating_system: "linux".to_owned(),
        os_image: machine.os_image.clone(),
        system_uuid: machine.machine_id.clone(),
        ..NodeSystemInfo::default()
    }
}

fn conditions(view: &View, before: Option<&NodeStatus>, now: Timestamp) -> Vec<NodeCondition> {
    let pressure = |pressure: Pressure| {
        let why = view.pressures.get(&pressure);
        let (what, enough) = match pressure {
            Pressure::Memory => ("Memory", "memory available"),
            Pressure::Pids => ("PID", "PID available"),
            Pressure::Disk => ("DiskPressure", "disk pressure"),
        };
        let (reason, message) = match (pressure, why.is_some()) {
            (Pressure::Disk, true) => ("KubeletHas", "kubelet has"),
            (Pressure::Disk, false) => ("KubeletHasNo", "kubelet has no"),
            (_, true) => ("KubeletHasInsufficient", "kubelet has insufficient"),
            (_, false) => ("KubeletHasSufficient", "kubelet has sufficient"),
        };
        let why = why.map(|why| format!(": {why}")).unwrap_or_default();
        let status = if why.is_empty() { "False" } else { "True" };
        let message = format!("{message} {enough}{why}");
        (pressure.condition(), status, format!("{reason}{what}"), message)
    };
    let ready = match not_ready(view) {
        None => (
            "Ready",
            "True",
            "KubeletReady".to_owned(),
            "kubelet is posting ready status".to_owned(),
        ),
        Some(why) => ("Ready", "False", "KubeletNotReady".to_owned(), why),
    };
    let known = || before.and_then(|s| s.conditions.as_ref()).into_iter().flatten();
    // Only a node that has had the fault has such a condition.
    let occasional =
        |name, fault: &Option<String>, reason: &str, recovery: (&str, &str)| match fault {
            Some(why) => Some((name, "True", reason.to_owned(), why.clone())),
            None if known().any(|c| c.type_ == name) => {
                Some((name, "False", recovery.0.to_owned(), recovery.1.to_owned()))
            }
            None => None,
        };
    let progressing = ("PodStartsProgressing", "no sandbox or container start is stalled");
    let stalled =
        occasional(POD_START_STALLED, &view.start_stall, "RuntimeNotResponding", progressing);
    let has_space = ("DisksHaveSpace", "no disk is almost full");
    let almost_full = occasional(DISK_ALMOST_FULL, &view.disk_warning, "LowOnSpace", has_space);
    let pressures = [Pressure::Memory, Pressure::Disk, Pressure::Pids].map(pressure);
    // Ready stays last, where scripts expect it.
    let all = pressures.into_iter().chain(stalled).chain(almost_full).chain([ready]);
    all.map(|(name, status, reason, message)| {
        let mut same = known().filter(|c| c.type_ == name && c.status == status);
        let since = same.find_map(|c| c.last_transition_time.clone());
        NodeCondition {
            type_: name.to_owned(),
            status: status.to_owned(),
            reason: Some(reason),
            message: Some(message),
            last_heartbeat_time: Some(Time(now)),
            last_transition_time: Some(since.unwrap_or(Time(now))),
        }
    })
    .collect()
}

/// The reason why the node is not ready; `None` if it is ready.
pub fn not_ready(view: &View) -> Option<String> {
    if view.is_shutting_down {
        return Some("node is shutting down".to_owned());
    }
    if let Some(why) = &view.host_error {
        return Some(why.clone());
    }
    if let Some(why) = &view.network_error {
        return Some(format!("failed to set up the pod network: {why}"));
    }
    let status = match &view.runtime {
        None => {
            return Some("container runtime status check may not have completed yet".to_owned());
        }
        Some(Err(error)) => return Some(format!("container runtime is down: {error}")),
        Some(Ok(status)) => status,
    };
    if let Readiness::NotReady(why) = &status.runtime {
        return Some(format!("container runtime not ready: {why}"));
    }
    if view.pod_cidr.is_none() {
        return Some("the node has no podCIDR yet".to_owned());
    }
    match &status.network {
        Readiness::NotReady(why) => Some(why.clone()),
        Readiness::Ready => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ready_view() -> View {
        View {
            runtime: Some(Ok(RuntimeStatus {
                runtime: Readiness::Ready,
                network: Readiness::Ready,
                handlers: BTreeMap::new(),
            })),
            pod_cidr: Some("10.42.0.0/24".into()),
            ..View::default()
        }
    }

    fn condition<'a>(status: &'a NodeStatus, name: &str) -> &'a NodeCondition {
        status.conditions.as_ref().unwrap().iter().find(|c| c.type_ == name).unwrap()
    }

    #[test]
    fn ready_requires_runtime_pod_cidr_and_network() {
        let full = ready_view();
        assert_eq!(not_ready(&full), None);
        let without = [
            View { runtime: None, ..full.clone() },
            View { runtime: Some(Err("x".into())), ..full.clone() },
            View { pod_cidr: None, ..full.clone() },
            View { host_error: Some("x".into()), ..full.clone() },
            View { network_error: Some("x".into()), ..full.clone() },
            View { runtime: Some(Ok(RuntimeStatus::default())), ..full },
        ];
        assert!(without.iter().all(|view| not_ready(view).is_some()));
    }

    #[test]
    fn node_stays_ready_during_a_short_runtime_outage() {
        let mut view = ready_view();
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let refused = || Err("connection refused".to_owned());
        let response = view.runtime.take().unwrap();
        view.on_runtime(refused(), at(0));
        assert!(not_ready(&view).is_some(), "the runtime has never responded");
        view.on_runtime(response.clone(), at(1));
        view.on_runtime(refused(), at(30));
        assert_eq!((not_ready(&view), view.is_disrupted), (None, true));
        view.on_runtime(refused(), at(31));
        let why = "container runtime is down: connection refused";
        assert_eq!(not_ready(&view).as_deref(), Some(why));
        view.on_runtime(response, at(32));
        assert_eq!((not_ready(&view), view.is_disrupted), (None, false));
        let broken = RuntimeStatus { network: Readiness::Ready, ..RuntimeStatus::default() };
        view.on_runtime(Ok(broken), at(33));
        assert!(
            not_ready(&view).is_some(),
            "a not-ready status from the runtime takes effect at once"
        );
    }

    #[test]
    fn node_stays_ready_while_its_cni_configuration_is_restored() {
        let mut view = View { runtime: None, ..ready_view() };
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let working = ready_view().runtime.unwrap().unwrap();
        let why = "cni plugin not initialized";
        let deleted = RuntimeStatus { network: Readiness::NotReady(why.into()), ..working.clone() };
        view.on_runtime(Ok(deleted.clone()), at(0));
        assert_eq!(not_ready(&view).as_deref(), Some(why), "the network has never been ready");
        view.on_runtime(Ok(working), at(1));
        view.on_runtime(Ok(deleted.clone()), at(30));
        assert_eq!(not_ready(&view), None);
        view.on_runtime(Ok(deleted), at(31));
        assert_eq!(not_ready(&view).as_deref(), Some(why));
    }

    #[test]
    fn allocatable_follows_the_capacity_of_advertised_resources() {
        let stored = serde_json::json!({
            "capacity": {"cpu": "2", "a.io/new": "4", "a.io/more": "2", "a.io/same": "1", "a.io/gpu": "2"},
            "allocatable": {"cpu": "1", "a.io/gone": "1", "a.io/more": "1", "a.io/same": "1", "a.io/gpu": "1"},
        });
        let devices = [("a.io/gpu".to_owned(), Count { all: 2, healthy: 1 })].into();
        let changes = allocatable_changes(&serde_json::from_value(stored).unwrap(), &devices);
        let expected = serde_json::json!({"a.io/new": "4", "a.io/more": "2", "a.io/gone": null});
        assert_eq!(serde_json::json!(changes), expected);
    }

    #[test]
    fn last_transition_time_changes_only_on_transition() {
        let config = KubeletConfig::default();
        let view = ready_view();
        let at = |second| Timestamp::from_second(second).unwrap();
        let first = node_status(&config, &view, None, at(1));
        let second = node_status(&config, &view, Some(&first), at(2));
        assert!(is_equivalent(&first, &second));
        let why = "nodefs.available: 100 MiB available, 1023 MiB required".to_owned();
        let full = View { pressures: [(Pressure::Disk, why)].into(), ..view };
        let third = node_status(&config, &full, Some(&second), at(3));
        assert!(!is_equivalent(&second, &third));
        assert_eq!(condition(&third, "DiskPressure").last_transition_time, Some(Time(at(3))));
        assert_eq!(condition(&third, "Ready").last_transition_time, Some(Time(at(1))));
        let message = condition(&third, "DiskPressure").message.as_deref();
        let expected =
            "kubelet has disk pressure: nodefs.available: 100 MiB available, 1023 MiB required";
        assert_eq!(message, Some(expected));
    }
}
