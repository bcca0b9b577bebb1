//! `/metrics/cadvisor`: the series of containers, pods and the node that dashboards query.

use super::exposition::{Exposition, labels, number, seconds};
use super::measure::{Measured, Traffic};
use crate::host::cgroup::{Cgroups, DeviceIo, Limits, Statistics, Usage};
use jiff::Timestamp;
use std::collections::BTreeMap;

/// Renders the response.
pub fn cadvisor(measured: &Measured, cgroups: &Cgroups) -> String {
    let mut out = Exposition::default();
    let groups = groups(measured, cgroups);
    usage(&mut out, &groups);
    limits(&mut out, &groups);
    statistics(&mut out, &groups);
    block_io(&mut out, &groups);
    network(&mut out, measured);
    let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    out.gauge(
        "machine_cpu_cores",
        "Number of logical CPU cores.",
        [("", number(cores as u64), None)],
    );
    let memory = number(measured.total_memory);
    out.gauge(
        "machine_memory_bytes",
        "Total memory of the machine, in bytes.",
        [("", memory, None)],
    );
    out.0
}

/// A metric family: the suffix of its name, its help text, and an accessor for its value.
type Family<From, Number> = (&'static str, &'static str, fn(&From) -> Number);

/// One cgroup: the node's, a pod's or a container's.
struct Group<'a> {
    labels: String,
    labels_of_cpu: String,
    at: Timestamp,
    usage: &'a Usage,
    limits: Option<Limits>,
    statistics: Statistics,
    started_at: Option<Timestamp>,
    writable_bytes: Option<u64>,
}

/// The labels that identify a cgroup's owner in every series.
#[derive(Default)]
struct Names<'a> {
    container: &'a str,
    id: &'a str,
    image: &'a str,
    name: &'a str,
    namespace: &'a str,
    pod: &'a str,
}

impl Names<'_> {
    fn labels(&self, (more, value): (&str, &str)) -> String {
        let mut all = vec![("container", self.container), ("id", self.id), ("image", self.image)];
        all.extend([("name", self.name), ("namespace", self.namespace), ("pod", self.pod)]);
        all.extend((!more.is_empty()).then_some((more, value)));
        labels(&all)
    }
}

fn groups<'a>(measured: &'a Measured, cgroups: &Cgroups) -> Vec<Group<'a>> {
    let group = |names: &Names<'_>, at, usage| Group {
        labels: names.labels(("", "")),
        labels_of_cpu: names.labels(("cpu", "total")),
        at,
        usage,
        limits: cgroups.limits(names.id),
        statistics: cgroups.statistics(names.id),
        started_at: None,
        writable_bytes: None,
    };
    let root = Names { id: "/", ..Names::default() };
    let mut all = vec![group(&root, measured.at, &measured.node)];
    for pod in &measured.pods {
        let namespace = &*pod.namespace;
        let name = &*pod.name;
        let names = Names { id: &pod.cgroup, namespace, pod: name, ..Names::default() };
        let of_pod = group(&names, measured.at, &pod.usage);
        all.push(Group { started_at: pod.started_at, ..of_pod });
        for one in &pod.containers {
            let container = &*one.name;
            let id = &*one.cgroup;
            let image = &*one.image;
            let names = Names { container, id, image, name: &one.id, namespace, pod: name };
            all.push(Group {
                started_at: Some(one.started_at),
                writable_bytes: Some(one.writable_bytes),
                ..group(&names, one.at, &one.usage)
            });
        }
    }
    all
}

fn usage(out: &mut Exposition, groups: &[Group<'_>]) {
    let cpu =
        groups.iter().map(|g| (&*g.labels_of_cpu, seconds(g.usage.cpu_nanoseconds), Some(g.at)));
    out.counter("container_cpu_usage_seconds_total", "CPU time used, in core-seconds.", cpu);
    let memory: [Family<Usage, u64>; 3] = [
        ("usage_bytes", "Current memory usage including page cache, in bytes.", |usage| {
            usage.memory
        }),
        ("working_set_bytes", "Current working set, in bytes.", |usage| usage.working_set),
        ("rss", "Size of RSS (anonymous memory), in bytes.", |usage| usage.rss),
    ];
    for (name, help, value) in memory {
        let all = groups.iter().map(|g| (&*g.labels, number(value(g.usage)), Some(g.at)));
        out.gauge(&format!("container_memory_{name}"), help, all);
    }
    let written =
        groups.iter().filter_map(|g| Some((&*g.labels, number(g.writable_bytes?), Some(g.at))));
    out.gauge("container_fs_usage_bytes", "Bytes used by the container's writable layer.", written);
    let starts = groups.iter().filter_map(|g| {
        Some((&*g.labels, number(g.started_at?.as_second().try_into().ok()?), None))
    });
    let help = "Start time of the container, in seconds since the Unix epoch.";
    out.gauge("container_start_time_seconds", help, starts);
}

fn limits(out: &mut Exposition, groups: &[Group<'_>]) {
    // As upstream, an unlimited memory limit is 0, and an unlimited CPU quota has no sample.
    let limits: [Family<Limits, Option<u64>>; 4] = [
        ("cpu_period", "Period of the CPU quota in microseconds.", |l| Some(l.period)),
        ("cpu_quota", "CPU quota per period, in microseconds.", |l| l.quota),
        ("cpu_shares", "CPU shares (relative weight under contention).", |l| Some(l.shares)),
        ("memory_limit_bytes", "Memory limit, in bytes.", |l| Some(l.memory.unwrap_or(0))),
    ];
    for (name, help, value) in limits {
        let all = groups.iter().filter_map(|group| {
            Some((&*group.labels, number(value(group.limits.as_ref()?)?), None))
        });
        out.gauge(&format!("container_spec_{name}"), help, all);
    }
}

fn statistics(out: &mut Exposition, groups: &[Group<'_>]) {
    let throttling: [Family<Statistics, Option<f64>>; 3] = [
        ("periods", "Elapsed periods of the CPU quota.", |s| s.periods.map(number)),
        ("throttled_periods", "Throttled periods.", |s| s.throttled_periods.map(number)),
        ("throttled_seconds", "Time spent throttled.", |s| s.throttled_nanoseconds.map(seconds)),
    ];
    for (name, help, value) in throttling {
        let limited = groups.iter().filter(|g| g.limits.is_some_and(|l| l.quota.is_some()));
        let all = limited.filter_map(|g| Some((&*g.labels, value(&g.statistics)?, Some(g.at))));
        out.counter(&format!("container_cpu_cfs_{name}_total"), help, all);
    }
    let samples = |value: fn(&Statistics) -> Option<u64>| {
        groups
            .iter()
            .filter_map(move |g| Some((&*g.labels, number(value(&g.statistics)?), Some(g.at))))
    };
    out.gauge("container_memory_cache", "Page cache, in bytes.", samples(|s| s.cache));
    out.gauge("container_memory_swap", "Swap in use, in bytes.", samples(|s| s.swap));
    out.gauge("container_threads", "Number of threads in the container.", samples(|s| s.threads));
    let help = "Processes killed by the OOM killer.";
    out.counter("container_oom_events_total", help, samples(|s| s.oom_kills));
    let seen =
        groups.iter().map(|g| (&*g.labels, g.at.as_duration().as_secs_f64().floor(), Some(g.at)));
    out.gauge(
        "container_last_seen",
        "Last time the container was seen, in seconds since the Unix epoch.",
        seen,
    );
}

fn block_io(out: &mut Exposition, groups: &[Group<'_>]) {
    let mut paths = BTreeMap::new();
    let mut devices = Vec::new();
    for group in groups {
        for (device, io) in &group.statistics.io {
            let path = paths.entry(device).or_insert_with(|| device_path(device));
            let device = labels(&[("device", path)]);
            // Merge the two brace-enclosed label sets.
            devices.push((
                format!("{},{}", group.labels.trim_end_matches('}'), &device[1..]),
                io,
                group.at,
            ));
        }
    }
    let families: [Family<DeviceIo, u64>; 4] = [
        ("reads", "Completed reads.", |io| io.reads),
        ("reads_bytes", "Bytes read.", |io| io.read_bytes),
        ("writes", "Completed writes.", |io| io.writes),
        ("writes_bytes", "Bytes written.", |io| io.written_bytes),
    ];
    for (name, help, value) in families {
        let all = devices.iter().map(|(labels, io, at)| (&**labels, number(value(io)), Some(*at)));
        out.counter(&format!("container_fs_{name}_total"), help, all);
    }
}

/// Resolves a device number such as `8:0` to a path such as `/dev/sda`.
fn device_path(number: &str) -> String {
    let link = std::fs::read_link(format!("/sys/dev/block/{number}")).unwrap_or_default();
    link.file_name()
        .map_or(format!("/dev/block/{number}"), |name| format!("/dev/{}", name.display()))
}

/// The counters of one direction of an interface, by name.
fn units(traffic: &Traffic) -> [(&'static str, u64); 4] {
    [
        ("bytes", traffic.bytes),
        ("errors", traffic.errors),
        ("packets", traffic.packets),
        ("packets_dropped", traffic.dropped),
    ]
}

fn network(out: &mut Exposition, measured: &Measured) {
    let mut families: BTreeMap<String, Vec<(String, f64)>> = BTreeMap::new();
    for pod in &measured.pods {
        let namespace = &*pod.namespace;
        let name = &*pod.name;
        let names = Names { id: &pod.cgroup, namespace, pod: name, ..Names::default() };
        for device in &pod.network {
            let labels = names.labels(("interface", &device.name));
            for (way, traffic) in [("receive", &device.received), ("transmit", &device.sent)] {
                for (unit, value) in units(traffic) {
                    let family = format!("container_network_{way}_{unit}_total");
                    families.entry(family).or_default().push((labels.clone(), number(value)));
                }
            }
        }
    }
    for (name, samples) in families {
        let all = samples.iter().map(|(labels, value)| (&**labels, *value, Some(measured.at)));
        out.counter(&name, "Cumulative counter of the pod's network interfaces.", all);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn block_io_has_a_device_label_and_throttling_needs_a_quota() {
        let io = DeviceIo { reads: 1, read_bytes: 10, writes: 2, written_bytes: 20 };
        let io = [("0:0".to_owned(), io)].into();
        let groups = [Group {
            labels: labels(&[("pod", "p")]),
            labels_of_cpu: String::new(),
            at: Timestamp::UNIX_EPOCH,
            usage: &Usage::default(),
            limits: Some(Limits::default()),
            statistics: Statistics {
                io,
                periods: Some(0),
                oom_kills: Some(3),
                ..Statistics::default()
            },
            started_at: None,
            writable_bytes: None,
        }];
        let mut out = Exposition::default();
        statistics(&mut out, &groups);
        block_io(&mut out, &groups);
        let expected = [
            r#"container_oom_events_total{pod="p"} 3 0"#,
            r#"container_last_seen{pod="p"} 0 0"#,
            r#"container_fs_reads_total{pod="p",device="/dev/block/0:0"} 1 0"#,
            r#"container_fs_reads_bytes_total{pod="p",device="/dev/block/0:0"} 10 0"#,
            r#"container_fs_writes_total{pod="p",device="/dev/block/0:0"} 2 0"#,
            r#"container_fs_writes_bytes_total{pod="p",device="/dev/block/0:0"} 20 0"#,
        ];
        assert_eq!(Vec::from_iter(out.0.lines().filter(|line| !line.starts_with('#'))), expected);
    }
}
