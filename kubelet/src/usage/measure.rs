//! Measures the current usage of the node, its pods and their containers, on demand only.
//!
//! Container usage comes from the runtime. Pod usage comes from the pod's cgroup, which includes the sandbox.

use crate::context::Context;
use crate::host::cgroup::{Usage, names};
use crate::host::files::read_text;
use crate::node::memory::Memory;
use crate::pod::spec::containers::find_any;
use crate::pod::spec::labels::{CONTAINER_NAME, POD_UID};
use anyhow::Result;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod as ApiPod;
use kube::ResourceExt;
use rkube_cri::{Container as Running, ContainerState, Stats};
use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::sync::Arc;

/// A snapshot of resource usage.
pub struct Measured {
    pub at: Timestamp,
    pub node: Usage,
    /// The node's total memory in bytes.
    pub total_memory: u64,
    pub pods: Vec<Pod>,
}

/// A pod with a running container.
pub struct Pod {
    pub namespace: String,
    pub name: String,
    pub uid: String,
    pub cgroup: String,
    pub started_at: Option<Timestamp>,
    pub usage: Usage,
    pub network: Vec<Interface>,
    pub containers: Vec<Container>,
}

/// A running container.
pub struct Container {
    pub name: String,
    pub id: String,
    pub cgroup: String,
    pub image: String,
    pub started_at: Timestamp,
    pub at: Timestamp,
    pub usage: Usage,
    pub writable_bytes: u64,
}

/// The traffic counters of a pod's network interface.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Interface {
    pub name: String,
    pub received: Traffic,
    pub sent: Traffic,
}

/// The counters of one direction.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Traffic {
    pub bytes: u64,
    pub packets: u64,
    pub errors: u64,
    pub dropped: u64,
}

/// Measures the node and all pods.
///
/// # Errors
/// The runtime does not respond, or `/proc` cannot be read.
pub async fn measure(context: &Arc<Context>) -> Result<Measured> {
    let runtime = &context.runtime;
    let (stats, running) = tokio::join!(runtime.stats(), runtime.list_containers());
    let stats = stats?;
    let running = running?;
    let (context, pods) = (Arc::clone(context), context.known.all());
    let look = move || collect_usage(&context, &pods, &stats, running);
    Ok(tokio::task::spawn_blocking(look).await??)
}

fn collect_usage(
    context: &Context,
    pods: &[Arc<ApiPod>],
    stats: &[Stats],
    running: Vec<Running>,
) -> io::Result<Measured> {
    // Some runtimes still report stats for an exited container, with zeros.
    let running = running.into_iter().filter(|one| one.state == ContainerState::Running);
    let running: BTreeMap<String, Running> = running.map(|one| (one.id.clone(), one)).collect();
    let mut of_pods: BTreeMap<&str, Vec<&Stats>> = BTreeMap::new();
    for one in stats.iter().filter(|one| running.contains_key(&one.container)) {
        of_pods.entry(label(one, POD_UID)).or_default().push(one);
    }
    let pods = pods.iter().filter_map(|pod| {
        let stats = of_pods.get(pod.uid()?.as_str())?;
        Some(measure_pod(context, pod, stats, &running))
    });
    let memory = Memory::read()?;
    Ok(Measured {
        at: Timestamp::now(),
        node: node_usage(&memory)?,
        total_memory: memory.total,
        pods: pods.collect(),
    })
}

fn measure_pod(
    context: &Context,
    pod: &ApiPod,
    stats: &[&Stats],
    running: &BTreeMap<String, Running>,
) -> Pod {
    let uid = pod.uid().unwrap_or_default();
    let cgroup = context.config.cgroup_of(&uid);
    let containers: Vec<Container> =
        stats.iter().map(|one| container(pod, &cgroup, one, running)).collect();
    let sum = || containers.iter().map(|container| container.usage).sum();
    let started = pod.status.as_ref().and_then(|status| status.start_time.as_ref());
    Pod {
        namespace: pod.namespace().unwrap_or_default(),
        name: pod.name_any(),
        started_at: started.map(|time| time.0),
        usage: context.cgroups.usage(&cgroup).unwrap_or_else(sum),
        network: context.cgroups.processes(&cgroup).map(|pids| network(&pids)).unwrap_or_default(),
        uid,
        cgroup,
        containers,
    }
}

fn container(
    pod: &ApiPod,
    pod_cgroup: &str,
    stats: &Stats,
    running: &BTreeMap<String, Running>,
) -> Container {
    let name = label(stats, CONTAINER_NAME).to_owned();
    // The runtime may know only the image's digest.
    let image = find_any(pod, &name).and_then(|(spec, _)| spec.image.clone());
    let running = running.get(&stats.container);
    let time = |nanoseconds: i64| Timestamp::from_nanosecond(nanoseconds.into());
    let has_timestamp = stats.timestamp > 0;
    let measured_at = if has_timestamp { time(stats.timestamp).ok() } else { None };
    Container {
        name,
        id: stats.container.clone(),
        cgroup: names::of_container(pod_cgroup, &stats.container),
        image: image.unwrap_or_default(),
        started_at: running
            .and_then(|container| time(container.created_at).ok())
            .unwrap_or_default(),
        at: measured_at.unwrap_or_else(Timestamp::now),
        usage: Usage {
            cpu_nanoseconds: stats.cpu_nanoseconds,
            memory: stats.usage_bytes,
            working_set: stats.working_set_bytes,
            rss: stats.rss_bytes,
        },
        writable_bytes: stats.writable_bytes,
    }
}

fn label<'a>(stats: &'a Stats, key: &str) -> &'a str {
    stats.labels.get(key).map(String::as_str).unwrap_or_default()
}

/// The usage of the whole host, whose capacity is also the node's.
pub fn node_usage(memory: &Memory) -> io::Result<Usage> {
    let used = memory.total.saturating_sub(memory.free);
    Ok(Usage {
        cpu_nanoseconds: cpu_nanoseconds(&read_text("/proc/stat")?),
        memory: used,
        working_set: used.saturating_sub(memory.inactive_file),
        rss: memory.anonymous,
    })
}

/// The host's CPU time since boot. `/proc/stat` counts it in ticks of 10 ms.
fn cpu_nanoseconds(stat: &str) -> u64 {
    let first = stat.lines().next().unwrap_or_default();
    let ticks: Vec<u64> = first.split_whitespace().skip(1).filter_map(|w| w.parse().ok()).collect();
    // The columns are user, nice, system, idle, iowait, irq, softirq and steal. Guest time is included in user.
    let is_busy = |place: &usize| !matches!(place, 3 | 4 | 7);
    let busy = ticks.iter().take(8).enumerate().filter(|(place, _)| is_busy(place));
    busy.map(|(_, ticks)| ticks * 10_000_000).sum()
}

/// The interfaces of a pod with its own network namespace, read through one of its processes.
fn network(processes: &[i32]) -> Vec<Interface> {
    let namespace = |process: &str| fs::read_link(format!("/proc/{process}/ns/net"));
    let look = |pid: &i32| -> io::Result<Vec<Interface>> {
        let is_the_nodes = namespace(&pid.to_string())? == namespace("self")?;
        let text = fs::read_to_string(format!("/proc/{pid}/net/dev"))?;
        Ok(if is_the_nodes { Vec::new() } else { interfaces(&text) })
    };
    // A process may exit while it is read.
    processes.iter().find_map(|pid| look(pid).ok()).unwrap_or_default()
}

fn interfaces(net_dev: &str) -> Vec<Interface> {
    let devices = net_dev.lines().filter_map(|line| line.split_once(':'));
    let devices = devices.map(|(name, numbers)| {
        let numbers: Vec<u64> =
            numbers.split_whitespace().filter_map(|word| word.parse().ok()).collect();
        let traffic = |from: usize| {
            let number = |place: usize| numbers.get(from + place).copied().unwrap_or(0);
            Traffic { bytes: number(0), packets: number(1), errors: number(2), dropped: number(3) }
        };
        Interface { name: name.trim().to_owned(), received: traffic(0), sent: traffic(8) }
    });
    devices.filter(|device| device.name != "lo").collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_iowait_and_steal_are_not_counted_as_cpu_usage() {
        assert_eq!(cpu_nanoseconds("cpu  1 2 3 100 100 4 5 100 1 0\ncpu0 9\n"), 150_000_000);
    }

    #[test]
    fn interfaces_are_parsed_without_loopback() {
        let text = "Inter-|   Receive          |  Transmit\n face |bytes packets errs drop fifo\n\
            \u{20}   lo: 7 7 0 0 0 0 0 0 7 7 0 0 0 0 0 0\n\
            \u{20} eth0: 1296 16 1 2 0 0 0 0 516 6 3 4 0 0 0 0\n";
        let eth0 = Interface {
            name: "eth0".into(),
            received: Traffic { bytes: 1296, packets: 16, errors: 1, dropped: 2 },
            sent: Traffic { bytes: 516, packets: 6, errors: 3, dropped: 4 },
        };
        assert_eq!(interfaces(text), [eth0]);
    }
}
