//! The metrics that every Kubernetes component serves about its process.

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::registry::Registry;

/// Registers `process_*`, and `kubernetes_build_info` for a version of Kubernetes such as `v1.37.0`.
pub fn register(registry: &mut Registry, api: &str) {
    let mut numbers = api.trim_start_matches('v').split('.');
    let mut next = || numbers.next().unwrap_or_default().to_owned();
    let version = crate::version::of_kubernetes(api);
    let info = Family::<[(&str, String); 3], Gauge>::default();
    info.get_or_create(&[("git_version", version), ("major", next()), ("minor", next())]).set(1);
    registry.register("kubernetes_build_info", "The version of this component", info);
    registry.register_collector(Box::new(Process));
}

/// Collects the `process_*` metrics on each scrape.
#[derive(Debug)]
struct Process;

impl Collector for Process {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), std::fmt::Error> {
        let Some(stat) = ProcessStat::read() else { return Ok(()) };
        let cpu = ConstCounter::<f64>::new(stat.cpu_seconds);
        cpu.encode(encoder.encode_descriptor(
            "process_cpu_seconds",
            "User and system CPU time",
            None,
            cpu.metric_type(),
        )?)?;
        let gauges = [
            ("process_resident_memory_bytes", "Resident memory", stat.resident_bytes),
            ("process_virtual_memory_bytes", "Virtual memory", stat.virtual_bytes),
            ("process_open_fds", "Open file descriptors", stat.open_files),
            (
                "process_start_time_seconds",
                "Start time of the process in seconds since the Unix epoch",
                stat.start_seconds,
            ),
        ];
        for (name, help, value) in gauges {
            let gauge = ConstGauge::<f64>::new(value);
            gauge.encode(encoder.encode_descriptor(name, help, None, gauge.metric_type())?)?;
        }
        Ok(())
    }
}

struct ProcessStat {
    cpu_seconds: f64,
    resident_bytes: f64,
    virtual_bytes: f64,
    open_files: f64,
    start_seconds: f64,
}

/// The unit of CPU times in `/proc` (`USER_HZ`), which Linux fixes at a hundredth of a second.
const TICKS_PER_SECOND: f64 = 100.0;

impl ProcessStat {
    fn read() -> Option<Self> {
        let stat = std::fs::read_to_string("/proc/self/stat").ok()?;
        // The second field, the command in parentheses, may contain spaces.
        let fields: Vec<f64> = stat
            .rsplit_once(')')?
            .1
            .split_whitespace()
            .skip(1)
            .filter_map(|f| f.parse().ok())
            .collect();
        let boot = std::fs::read_to_string("/proc/stat").ok()?;
        let boot: f64 = boot.lines().find_map(|l| l.strip_prefix("btime "))?.trim().parse().ok()?;
        // The field in `stat` counts pages, whose size depends on the kernel.
        let status = std::fs::read_to_string("/proc/self/status").ok()?;
        let resident = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
        let resident_kib: f64 = resident.split_whitespace().next()?.parse().ok()?;
        Some(ProcessStat {
            cpu_seconds: (fields.get(10)? + fields.get(11)?) / TICKS_PER_SECOND,
            start_seconds: boot + fields.get(18)? / TICKS_PER_SECOND,
            virtual_bytes: *fields.get(19)?,
            resident_bytes: resident_kib * 1024.0,
            open_files: std::fs::read_dir("/proc/self/fd").map_or(0.0, |d| d.count() as f64),
        })
    }
}
