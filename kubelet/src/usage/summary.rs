//! `/stats/summary`: all usage statistics as JSON.

use super::measure::{Container, Interface, Measured, Pod};
use super::rates::Rates;
use super::volumes::{Volume, summarized};
use crate::config::KubeletConfig;
use crate::host::cgroup::{Cgroups, Usage};
use crate::node::machine::storage;
use jiff::Timestamp;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The summary of this node and its pods.
pub fn summary(
    measured: &Measured,
    volumes: &[Volume],
    rates: &Rates,
    cgroups: &Cgroups,
    config: &KubeletConfig,
) -> Value {
    let rates =
        StatsRenderer { rates: rates.since_earlier(measured.at, cpu_times(measured)), cgroups };
    let mut node = rates.usage("/", measured.at, &measured.node);
    node["nodeName"] = config.node_name.clone().into();
    let available = measured.total_memory.saturating_sub(measured.node.working_set);
    node["memory"]["availableBytes"] = available.into();
    if let Some((all, free)) = storage(&config.data_dir) {
        node["fs"] = json!({"time": time(measured.at), "capacityBytes": all,
            "availableBytes": free, "usedBytes": all.saturating_sub(free)});
    }
    let pod = |pod: &Pod| {
        let volumes = volumes.iter().filter(|volume| volume.pod == pod.uid);
        let mut all = rates.pod(measured.at, pod);
        all["volume"] = volumes.map(|volume| summarized(volume, measured.at)).collect();
        all
    };
    let pods: Vec<Value> = measured.pods.iter().map(pod).collect();
    json!({"node": node, "pods": pods})
}

fn cpu_times(measured: &Measured) -> BTreeMap<String, u64> {
    let mut times = BTreeMap::from([("/".to_owned(), measured.node.cpu_nanoseconds)]);
    for pod in &measured.pods {
        times.insert(pod.cgroup.clone(), pod.usage.cpu_nanoseconds);
        let containers = pod.containers.iter();
        times.extend(containers.map(|one| (one.cgroup.clone(), one.usage.cpu_nanoseconds)));
    }
    times
}

/// Formats a time in whole seconds, as upstream does.
fn time(at: Timestamp) -> String {
    at.strftime("%Y-%m-%dT%H:%M:%SZ").to_string()
}

/// Renders usage statistics with their CPU rates and PSI.
struct StatsRenderer<'a> {
    cgroups: &'a Cgroups,
    rates: BTreeMap<String, u64>,
}

impl StatsRenderer<'_> {
    fn usage(&self, cgroup: &str, at: Timestamp, usage: &Usage) -> Value {
        let mut cpu = json!({"time": time(at), "usageCoreNanoSeconds": usage.cpu_nanoseconds});
        if let Some(rate) = self.rates.get(cgroup) {
            cpu["usageNanoCores"] = (*rate).into();
        }
        let mut all = json!({"cpu": cpu, "memory": {"time": time(at), "usageBytes": usage.memory,
            "workingSetBytes": usage.working_set, "rssBytes": usage.rss}});
        for resource in ["cpu", "memory", "io"] {
            if let Some(psi) = self.cgroups.pressure(cgroup, resource) {
                all[resource]["time"] = time(at).into();
                all[resource]["psi"] = json!(psi);
            }
        }
        all
    }

    fn pod(&self, at: Timestamp, pod: &Pod) -> Value {
        let mut all = self.usage(&pod.cgroup, at, &pod.usage);
        all["podRef"] = json!({"name": pod.name, "namespace": pod.namespace, "uid": pod.uid});
        all["startTime"] = pod.started_at.map(time).into();
        let containers = pod.containers.iter().map(|one| self.container(one));
        all["containers"] = containers.collect();
        let written: u64 = pod.containers.iter().map(|one| one.writable_bytes).sum();
        all["ephemeral-storage"] = json!({"time": time(at), "usedBytes": written});
        if !pod.network.is_empty() {
            all["network"] = network(at, &pod.network);
        }
        all
    }

    fn container(&self, one: &Container) -> Value {
        let mut all = self.usage(&one.cgroup, one.at, &one.usage);
        all["name"] = one.name.clone().into();
        all["startTime"] = time(one.started_at).into();
        all["rootfs"] = json!({"time": time(one.at), "usedBytes": one.writable_bytes});
        all
    }
}

/// The first interface's counters are repeated at the top level.
fn network(at: Timestamp, devices: &[Interface]) -> Value {
    let device = |one: &Interface| {
        json!({"name": one.name, "rxBytes": one.received.bytes, "rxErrors": one.received.errors,
            "txBytes": one.sent.bytes, "txErrors": one.sent.errors})
    };
    let mut all = devices.first().map(device).unwrap_or_default();
    all["time"] = time(at).into();
    all["interfaces"] = devices.iter().map(device).collect();
    all
}
