//! The host's capacity, identity and free resources.

use super::reservation::reserved_memory;
use crate::config::KubeletConfig;
use crate::pod::spec::resources::{milli, whole};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Host properties that do not change while the kubelet runs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Machine {
    /// CPU capacity in millicores.
    pub cpu_milli: i64,
    /// Total memory in bytes.
    pub memory: i64,
    /// The part of it that pods cannot request.
    pub reserved_memory: i64,
    /// The size of the filesystem that pods write to, in bytes.
    pub storage: i64,
    /// The OCI architecture name, such as `amd64`.
    pub architecture: String,
    /// The kernel version.
    pub kernel: String,
    /// The name of the OS distribution.
    pub os_image: String,
    /// The contents of `/etc/machine-id`.
    pub machine_id: String,
    /// The kernel's boot ID.
    pub boot_id: String,
}

/// The host's currently free resources.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Free {
    /// Available memory in bytes.
    pub memory: u64,
    /// Free space on the filesystem that pods write to, in bytes.
    pub disk: u64,
    /// The total size of that filesystem, in bytes.
    pub disk_size: u64,
    /// Available PIDs.
    pub pids: u64,
    /// The kernel's `pid_max`.
    pub max_pids: u64,
}

impl Machine {
    /// Inspects the host. The settings may override its CPU and memory capacity.
    pub fn detect(config: &KubeletConfig) -> Self {
        let cpus = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
        let cpu = config.node_cpu.as_deref().and_then(milli);
        let memory = config.node_memory.as_deref().and_then(whole);
        let memory = memory.unwrap_or_else(|| i64::try_from(meminfo("MemTotal")).unwrap_or(0));
        Self {
            cpu_milli: cpu.unwrap_or(i64::try_from(cpus).unwrap_or(1) * 1000),
            memory,
            reserved_memory: reserved_memory(config, memory),
            storage: storage(&config.data_dir)
                .map_or(0, |(total, _)| i64::try_from(total).unwrap_or(0)),
            architecture: architecture(std::env::consts::ARCH).to_owned(),
            kernel: first_line("/proc/sys/kernel/osrelease"),
            os_image: os_image(&fs::read_to_string("/etc/os-release").unwrap_or_default()),
            machine_id: first_line("/etc/machine-id"),
            boot_id: boot_id(),
        }
    }

    /// The bytes of memory that pods can request.
    pub fn allocatable_memory(&self) -> i64 {
        self.memory - self.reserved_memory
    }
}

impl Free {
    /// Measures the host's free resources.
    pub fn measure(dir: &Path) -> Self {
        let (disk_size, disk) = storage(dir).unwrap_or((u64::MAX, u64::MAX));
        let number = |path: &str| first_line(path).parse::<u64>().unwrap_or(u64::from(u32::MAX));
        let max_pids = number("/proc/sys/kernel/pid_max");
        let tasks = first_line("/proc/loadavg");
        let tasks = tasks.split(' ').nth(3).and_then(|word| word.split('/').nth(1)?.parse().ok());
        Self {
            memory: meminfo("MemAvailable"),
            disk,
            disk_size,
            pids: max_pids.saturating_sub(tasks.unwrap_or(0)),
            max_pids,
        }
    }
}

/// The kernel's limit on the number of processes and threads.
pub fn max_tasks() -> Option<i64> {
    let limit = |name| first_line(&format!("/proc/sys/kernel/{name}")).parse().ok();
    ["pid_max", "threads-max"].into_iter().filter_map(limit).min()
}

/// The kernel's unique ID of this boot.
pub fn boot_id() -> String {
    first_line("/proc/sys/kernel/random/boot_id")
}

/// The usable and the free bytes of a filesystem. Reserved space (for root, or by a quota) counts for neither, as in
/// the percentage that `df` prints, because it does not indicate that the disk is filling up.
pub fn storage(dir: &Path) -> Option<(u64, u64)> {
    let stat = nix::sys::statvfs::statvfs(dir).ok()?;
    let unit = stat.fragment_size();
    let used = stat.blocks().saturating_sub(stat.blocks_free());
    let free = stat.blocks_available();
    Some(((used + free) * unit, free * unit))
}

/// The disk usage of files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskUsage {
    pub bytes: u64,
    pub inodes: u64,
}

/// The disk usage of a directory tree. Walks all its files.
pub fn disk_usage(dir: &Path) -> DiskUsage {
    let mut sum = DiskUsage::default();
    let mut open = vec![dir.to_owned()];
    while let Some(dir) = open.pop() {
        for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
            let Ok(meta) = entry.metadata() else { continue };
            sum.bytes += meta.blocks() * 512;
            sum.inodes += 1;
            if meta.is_dir() {
                open.push(entry.path());
            }
        }
    }
    sum
}

fn first_line(path: &str) -> String {
    let text = fs::read_to_string(path).unwrap_or_default();
    text.lines().next().unwrap_or_default().to_owned()
}

/// Reads a field of `/proc/meminfo`, in bytes.
pub fn meminfo(field: &str) -> u64 {
    let text = fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let line = text.lines().find(|line| line.starts_with(field));
    let kib = line.and_then(|line| line.split_whitespace().nth(1)?.parse::<u64>().ok());
    kib.unwrap_or(0) * 1024
}

fn architecture(name: &str) -> &str {
    match name {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

fn os_image(os_release: &str) -> String {
    let line = os_release.lines().find_map(|line| line.strip_prefix("PRETTY_NAME="));
    line.unwrap_or("Linux").trim_matches('"').to_owned()
}
