//! Reads the resource usage and limits of a cgroup.

use super::{Cgroups, below};
use std::fs;
use std::path::Path;

/// CPU and memory in use.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Usage {
    /// Cumulative CPU time in core-nanoseconds.
    pub cpu_nanoseconds: u64,
    /// Total memory usage in bytes.
    pub memory: u64,
    /// Memory minus the inactive page cache, in bytes.
    pub working_set: u64,
    /// Anonymous memory, in bytes.
    pub rss: u64,
}

impl std::iter::Sum for Usage {
    fn sum<I: Iterator<Item = Self>>(all: I) -> Self {
        all.fold(Self::default(), |sum, one| Self {
            cpu_nanoseconds: sum.cpu_nanoseconds + one.cpu_nanoseconds,
            memory: sum.memory + one.memory,
            working_set: sum.working_set + one.working_set,
            rss: sum.rss + one.rss,
        })
    }
}

/// The limits of a cgroup.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Limits {
    /// CPU shares, in cgroup v1 units.
    pub shares: u64,
    /// CPU quota in microseconds per period; `None` if unlimited.
    pub quota: Option<u64>,
    /// CPU period in microseconds.
    pub period: u64,
    /// Memory limit in bytes; `None` if unlimited.
    pub memory: Option<u64>,
}

/// The highest memory usage of a cgroup and its descendants, and their OOM kills.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MemoryPeak {
    /// In bytes; `None` on v2 before Linux 5.19.
    pub peak: Option<u64>,
    /// In bytes; `None` if unlimited.
    pub limit: Option<u64>,
    /// How often a limit caused an OOM; `None` on v1.
    pub limit_ooms: Option<u64>,
    /// The processes that the OOM killer terminated for any reason. v1 does not count those of descendants.
    pub kills: u64,
}

/// v1 reports "no limit" as the largest whole number of pages, which is above this value.
const UNLIMITED: u64 = 1 << 62;

impl Cgroups {
    /// The usage of a cgroup and its descendants; `None` if it does not exist.
    pub fn usage(&self, cgroup: &str) -> Option<Usage> {
        if !self.v1.is_empty() {
            let cpu = self.v1_dir("cpuacct", cgroup)?;
            let memory = self.v1_dir("memory", cgroup)?;
            let names = ["memory.usage_in_bytes", "total_inactive_file", "total_rss"];
            return usage(number(&cpu, "cpuacct.usage")?, &memory, names);
        }
        let dir = below(self.v2.as_deref()?, cgroup);
        let cpu = field(&dir, "cpu.stat", "usage_usec")? * 1000;
        usage(cpu, &dir, ["memory.current", "inactive_file", "anon"])
    }

    /// The memory peak of a cgroup; `None` if it does not exist.
    pub fn memory_peak(&self, cgroup: &str) -> Option<MemoryPeak> {
        if let Some(dir) = self.v1_dir("memory", cgroup) {
            return Some(MemoryPeak {
                peak: Some(number(&dir, "memory.max_usage_in_bytes")?),
                limit: number(&dir, "memory.limit_in_bytes").filter(|bytes| *bytes < UNLIMITED),
                limit_ooms: None,
                kills: field(&dir, "memory.oom_control", "oom_kill").unwrap_or(0),
            });
        }
        let dir = below(self.v2.as_deref()?, cgroup);
        Some(MemoryPeak {
            peak: number(&dir, "memory.peak"),
            limit: number(&dir, "memory.max"),
            limit_ooms: Some(field(&dir, "memory.events", "oom")?),
            kills: field(&dir, "memory.events", "oom_kill").unwrap_or(0),
        })
    }

    /// The limits of a cgroup; `None` if it does not exist.
    pub fn limits(&self, cgroup: &str) -> Option<Limits> {
        if !self.v1.is_empty() {
            let cpu = self.v1_dir("cpu", cgroup)?;
            let memory = number(&self.v1_dir("memory", cgroup)?, "memory.limit_in_bytes")?;
            return Some(Limits {
                shares: number(&cpu, "cpu.shares")?,
                quota: number(&cpu, "cpu.cfs_quota_us"),
                period: number(&cpu, "cpu.cfs_period_us")?,
                memory: Some(memory).filter(|bytes| *bytes < UNLIMITED),
            });
        }
        let dir = below(self.v2.as_deref()?, cgroup);
        let max = fs::read_to_string(dir.join("cpu.max")).ok()?;
        let (quota, period) = max.trim().split_once(' ')?;
        Some(Limits {
            shares: shares(number(&dir, "cpu.weight")?),
            quota: quota.parse().ok(),
            period: period.parse().ok()?,
            memory: number(&dir, "memory.max"),
        })
    }
}

/// Combines the CPU time with memory usage, read from the total usage file and two fields of `memory.stat`.
fn usage(cpu_nanoseconds: u64, dir: &Path, [all, inactive, rss]: [&str; 3]) -> Option<Usage> {
    let memory = number(dir, all)?;
    let stat = |name: &str| field(dir, "memory.stat", name).unwrap_or(0);
    let working_set = memory.saturating_sub(stat(inactive));
    Some(Usage { cpu_nanoseconds, memory, working_set, rss: stat(rss) })
}

/// Converts a v2 weight to v1 shares: the inverse of the runtimes' conversion.
fn shares(weight: u64) -> u64 {
    2 + (weight.saturating_sub(1) * 262_142) / 9999
}

/// Reads a file that holds one number; `None` for `max` or -1.
pub(super) fn number(dir: &Path, file: &str) -> Option<u64> {
    fs::read_to_string(dir.join(file)).ok()?.trim().parse().ok()
}

/// Reads one value from a file of `name number` lines.
pub(super) fn field(dir: &Path, file: &str, name: &str) -> Option<u64> {
    let text = fs::read_to_string(dir.join(file)).ok()?;
    let mut fields = text.lines().filter_map(|line| line.split_once(' '));
    fields.find(|(key, _)| *key == name)?.1.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::PathBuf;

    fn write(dir: &Path, files: &[(&str, &str)]) {
        fs::create_dir_all(dir).unwrap();
        files.iter().for_each(|(name, text)| fs::write(dir.join(name), text).unwrap());
    }

    const USAGE: Usage = Usage { cpu_nanoseconds: 5000, memory: 900, working_set: 600, rss: 500 };

    #[test]
    fn usage_and_limits_are_read_from_v2() {
        let root = tempfile::tempdir().unwrap();
        let files = [
            ("cpu.stat", "usage_usec 5\nuser_usec 3\n"),
            ("memory.current", "900\n"),
            ("memory.stat", "anon 500\nfile 400\ninactive_file 300\n"),
            ("cpu.max", "max 100000\n"),
            ("cpu.weight", "39\n"),
            ("memory.max", "max\n"),
            ("memory.peak", "950\n"),
            ("memory.events", "max 7\noom 1\noom_kill 2\n"),
        ];
        write(&root.path().join("podx"), &files);
        let found = Cgroups { v1: Vec::new(), v2: Some(root.path().to_owned()) };
        assert_eq!(found.usage("/podx"), Some(USAGE));
        let limits = Limits { shares: 998, quota: None, period: 100_000, memory: None };
        assert_eq!(found.limits("/podx"), Some(limits));
        let peak = MemoryPeak { peak: Some(950), limit: None, limit_ooms: Some(1), kills: 2 };
        assert_eq!((found.memory_peak("/podx"), found.memory_peak("/gone")), (Some(peak), None));
        assert_eq!((found.usage("/gone"), found.limits("/gone")), (None, None));
    }

    #[test]
    fn usage_and_limits_are_read_from_separate_v1_hierarchies() {
        let root = tempfile::tempdir().unwrap();
        let dir = |name: &str| root.path().join(name);
        write(&dir("cpuacct/podx"), &[("cpuacct.usage", "5000\n")]);
        let cpu =
            [("cpu.shares", "2\n"), ("cpu.cfs_quota_us", "-1\n"), ("cpu.cfs_period_us", "100\n")];
        write(&dir("cpu/podx"), &cpu);
        let memory = [
            ("memory.usage_in_bytes", "900\n"),
            ("memory.stat", "rss 1\ntotal_rss 500\ntotal_inactive_file 300\n"),
            ("memory.limit_in_bytes", "9223372036854771712\n"),
        ];
        write(&dir("memory/podx"), &memory);
        let v1: Vec<(Vec<String>, PathBuf)> =
            ["cpuacct", "cpu", "memory"].map(|name| (vec![name.to_owned()], dir(name))).into();
        let found = Cgroups { v1, v2: Some(dir("unified")) };
        assert_eq!(found.usage("/podx"), Some(USAGE));
        let limits = Limits { shares: 2, quota: None, period: 100, memory: None };
        assert_eq!(found.limits("/podx"), Some(limits));
    }
}
