//! The host's capacity, identity and disk usage.

use super::memory::Memory;
use super::reservation::reserved_memory;
use crate::config::KubeletConfig;
use crate::host::files::{is_exhaustion, read_text};
use crate::pod::spec::resources::{milli, whole};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::{fs, io};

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

impl Machine {
    /// Inspects the host. The settings may override its CPU and memory capacity.
    ///
    /// # Errors
    /// A capacity is unknown. With a capacity of zero, the node would reject the pods that it runs.
    pub fn detect(config: &KubeletConfig) -> io::Result<Self> {
        let cpus = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
        let cpu = config.node_cpu.as_deref().and_then(milli);
        let memory = config.node_memory.as_deref().and_then(whole);
        let memory = match memory {
            Some(configured) => configured,
            None => i64::try_from(Memory::read()?.total).unwrap_or(i64::MAX),
        };
        let (disk_size, _) = storage(&config.data_dir)
            .ok_or_else(|| io::Error::other("failed to measure the disk of the data directory"))?;
        Ok(Self {
            cpu_milli: cpu.unwrap_or(i64::try_from(cpus).unwrap_or(1) * 1000),
            memory,
            reserved_memory: reserved_memory(config, memory),
            storage: i64::try_from(disk_size).unwrap_or(i64::MAX),
            architecture: architecture(std::env::consts::ARCH).to_owned(),
            kernel: first_line("/proc/sys/kernel/osrelease"),
            os_image: os_image(&fs::read_to_string("/etc/os-release").unwrap_or_default()),
            machine_id: first_line("/etc/machine-id"),
            boot_id: boot_id()?,
        })
    }

    /// The bytes of memory that pods can request.
    pub fn allocatable_memory(&self) -> i64 {
        self.memory - self.reserved_memory
    }
}

/// The kernel's `pid_max`, and how many of these PIDs are free.
pub fn pids() -> io::Result<(u64, u64)> {
    let max: u64 =
        read_text("/proc/sys/kernel/pid_max")?.trim().parse().map_err(io::Error::other)?;
    let load = read_text("/proc/loadavg")?;
    let tasks = load.split(' ').nth(3).and_then(|word| word.split('/').nth(1)?.parse().ok());
    let tasks = tasks.ok_or_else(|| io::Error::other("/proc/loadavg has no number of tasks"))?;
    Ok((max, max.saturating_sub(tasks)))
}

/// The kernel's limit on the number of processes and threads.
pub fn max_tasks() -> Option<i64> {
    let limit = |name| first_line(&format!("/proc/sys/kernel/{name}")).parse().ok();
    ["pid_max", "threads-max"].into_iter().filter_map(limit).min()
}

/// The kernel's unique ID of this boot.
pub fn boot_id() -> io::Result<String> {
    Ok(read_text("/proc/sys/kernel/random/boot_id")?.trim().to_owned())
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

impl std::ops::AddAssign for DiskUsage {
    fn add_assign(&mut self, other: Self) {
        self.bytes += other.bytes;
        self.inodes += other.inodes;
    }
}

impl<'a> std::iter::Sum<&'a DiskUsage> for DiskUsage {
    fn sum<I: Iterator<Item = &'a DiskUsage>>(parts: I) -> Self {
        let mut sum = Self::default();
        parts.for_each(|part| sum += *part);
        sum
    }
}

/// The disk usage of a directory tree, without what cannot be read. Walks all its files.
pub fn disk_usage(dir: &Path) -> DiskUsage {
    walk(dir, |_| {})
}

/// Like [`disk_usage`], for a comparison of pods. A pod can create directories that are never readable, so those are
/// still omitted: they would prevent every eviction.
///
/// # Errors
/// The agent lacked the resources to read a directory.
pub fn try_disk_usage(dir: &Path) -> io::Result<DiskUsage> {
    let mut failure = None;
    let usage = walk(dir, |error| {
        if is_exhaustion(&error) {
            failure = Some(error);
        }
    });
    failure.map_or(Ok(usage), Err)
}

fn walk(dir: &Path, mut on_error: impl FnMut(io::Error)) -> DiskUsage {
    let mut sum = DiskUsage::default();
    let mut open = vec![dir.to_owned()];
    while let Some(dir) = open.pop() {
        let Ok(entries) = fs::read_dir(dir).map_err(&mut on_error) else { continue };
        for entry in entries.flatten() {
            let Ok(meta) = entry.metadata().map_err(&mut on_error) else { continue };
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
