//! The statistics of a cgroup that only `/metrics/cadvisor` serves.

use super::usage::{field, number};
use super::{Cgroups, below};
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

/// Cgroup statistics. A value is `None` if the kernel does not account for it.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Statistics {
    /// Elapsed periods of the CPU quota.
    pub periods: Option<u64>,
    /// Periods in which the quota was used up.
    pub throttled_periods: Option<u64>,
    /// Total time spent throttled.
    pub throttled_nanoseconds: Option<u64>,
    /// Page cache, in bytes.
    pub cache: Option<u64>,
    /// Swap, in bytes.
    pub swap: Option<u64>,
    /// Processes killed by the OOM killer.
    pub oom_kills: Option<u64>,
    /// Threads of all processes.
    pub threads: Option<u64>,
    /// Block I/O by device number, `MAJOR:MINOR`.
    pub io: BTreeMap<String, DeviceIo>,
}

/// Block I/O on one device.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct DeviceIo {
    /// Read operations.
    pub reads: u64,
    /// Bytes read.
    pub read_bytes: u64,
    /// Write operations.
    pub writes: u64,
    /// Bytes written.
    pub written_bytes: u64,
}

impl Cgroups {
    /// Reads the statistics of a cgroup, including its descendants.
    pub fn statistics(&self, cgroup: &str) -> Statistics {
        match &self.v2 {
            Some(root) if self.v1.is_empty() => read_v2(&below(root, cgroup)),
            _ => self.read_v1(cgroup),
        }
    }

    fn read_v1(&self, cgroup: &str) -> Statistics {
        let get = |controller, file, key| field(&self.v1_dir(controller, cgroup)?, file, key);
        let mut io = BTreeMap::<String, DeviceIo>::new();
        for (file, is_bytes) in [("io_serviced", false), ("io_service_bytes", true)] {
            let file = format!("blkio.throttle.{file}_recursive");
            let path = self.v1_dir("blkio", cgroup).map(|dir| dir.join(file));
            let text = path.and_then(|path| fs::read_to_string(path).ok()).unwrap_or_default();
            for line in text.lines() {
                let words = Vec::from_iter(line.split(' '));
                let [device, operation @ ("Read" | "Write"), value] = words[..] else { continue };
                let device = io.entry(device.to_owned()).or_default();
                *match (operation, is_bytes) {
                    ("Read", false) => &mut device.reads,
                    ("Read", true) => &mut device.read_bytes,
                    (_, false) => &mut device.writes,
                    (_, true) => &mut device.written_bytes,
                } = value.parse().unwrap_or(0);
            }
        }
        // cgroup v1 lists every device of the host.
        io.retain(|_, device| *device != DeviceIo::default());
        Statistics {
            periods: get("cpu", "cpu.stat", "nr_periods"),
            throttled_periods: get("cpu", "cpu.stat", "nr_throttled"),
            throttled_nanoseconds: get("cpu", "cpu.stat", "throttled_time"),
            cache: get("memory", "memory.stat", "total_cache"),
            swap: get("memory", "memory.stat", "total_swap"),
            oom_kills: get("memory", "memory.oom_control", "oom_kill"),
            threads: self.v1_dir("pids", cgroup).and_then(|dir| number(&dir, "pids.current")),
            io,
        }
    }
}

fn read_v2(dir: &Path) -> Statistics {
    let text = fs::read_to_string(dir.join("io.stat")).unwrap_or_default();
    let devices = text.lines().filter_map(|line| {
        let get = |key| line.split(' ').find_map(|pair| pair.strip_prefix(key)?.parse().ok());
        let io = DeviceIo {
            reads: get("rios=")?,
            read_bytes: get("rbytes=")?,
            writes: get("wios=")?,
            written_bytes: get("wbytes=")?,
        };
        Some((line.split(' ').next()?.to_owned(), io))
    });
    Statistics {
        periods: field(dir, "cpu.stat", "nr_periods"),
        throttled_periods: field(dir, "cpu.stat", "nr_throttled"),
        throttled_nanoseconds: field(dir, "cpu.stat", "throttled_usec").map(|usec| usec * 1000),
        cache: field(dir, "memory.stat", "file"),
        swap: number(dir, "memory.swap.current"),
        oom_kills: field(dir, "memory.events", "oom_kill"),
        threads: number(dir, "pids.current"),
        io: devices.collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn v1_and_v2_give_the_same_statistics() {
        let v1 = [
            ("cpu.stat", "nr_periods 9\nnr_throttled 4\nthrottled_time 7000\n"),
            ("memory.stat", "cache 1\ntotal_cache 400\ntotal_swap 50\n"),
            ("memory.oom_control", "oom_kill_disable 0\nunder_oom 0\noom_kill 2\n"),
            ("pids.current", "3\n"),
            (
                "blkio.throttle.io_serviced_recursive",
                "8:0 Read 1\n8:0 Write 2\n8:0 Total 3\n7:0 Read 0\nTotal 3\n",
            ),
            ("blkio.throttle.io_service_bytes_recursive", "8:0 Read 10\n8:0 Write 20\n"),
        ];
        let v2 = [
            ("cpu.stat", "usage_usec 1\nnr_periods 9\nnr_throttled 4\nthrottled_usec 7\n"),
            ("memory.stat", "file_mapped 1\nfile 400\n"),
            ("memory.swap.current", "50\n"),
            ("memory.events", "oom 5\noom_kill 2\n"),
            ("pids.current", "3\n"),
            ("io.stat", "8:0 rbytes=10 wbytes=20 rios=1 wios=2 dbytes=0 dios=0\n7:0 \n"),
        ];
        let io = DeviceIo { reads: 1, read_bytes: 10, writes: 2, written_bytes: 20 };
        let expected = Statistics {
            periods: Some(9),
            throttled_periods: Some(4),
            throttled_nanoseconds: Some(7000),
            cache: Some(400),
            swap: Some(50),
            oom_kills: Some(2),
            threads: Some(3),
            io: [("8:0".to_owned(), io)].into(),
        };
        for (kind, files) in [("cgroup cpu,memory,pids,blkio", v1), ("cgroup2 rw", v2)] {
            let root = tempfile::tempdir().unwrap();
            files.iter().for_each(|(name, text)| fs::write(root.path().join(name), text).unwrap());
            let cgroups = Cgroups::parse(&format!("{} {kind}", root.path().display()));
            assert_eq!(cgroups.statistics("/"), expected, "{kind}");
            assert_eq!(cgroups.statistics("/gone"), Statistics::default());
        }
    }
}
