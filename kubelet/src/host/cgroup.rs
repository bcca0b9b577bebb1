//! Manages the cgroup of each pod on cgroup v1, hybrid and v2 hosts.
//!
//! The runtime puts containers below the pod's cgroup but sets no limits on it and never removes it. This module does
//! both: through cgroupfs, or through systemd if the cgroup is a slice.

mod freezer;
pub mod names;
mod pressure;
mod root;
mod statistics;
mod systemd;
mod usage;

pub use freezer::Freezer;
pub use statistics::{DeviceIo, Statistics};
pub use usage::{Limits, MemoryPeak, Usage};

use crate::host::mount_table::MountTable;
use crate::host::processes::{self, Allowance};
use crate::pod::rules::resize;
use crate::pod::spec::resources::{CFS_PERIOD_MICROS, PodLimits, shares};
use anyhow::{Result, bail};
use nix::errno::Errno;
use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A killed process leaves its cgroup shortly after its exit is reported.
const REMOVE_ATTEMPTS: u32 = 20;
const REMOVE_RETRY_DELAY: Duration = Duration::from_millis(10);

/// The mounted cgroup hierarchies.
#[derive(Debug, Clone, Default)]
pub struct Cgroups {
    /// v1 hierarchies with their controllers.
    v1: Vec<(Vec<String>, PathBuf)>,
    /// The v2 hierarchy; in hybrid mode it has no controllers.
    v2: Option<PathBuf>,
}

impl Cgroups {
    /// Detects the mounted hierarchies.
    pub fn detect() -> io::Result<Self> {
        Ok(Self::of(&MountTable::read()?))
    }

    fn of(table: &MountTable) -> Self {
        let mut found = Self::default();
        for mount in table.mounts() {
            match mount.kind.as_str() {
                "cgroup" => found.v1.push((mount.options.clone(), mount.target.clone())),
                "cgroup2" => found.v2 = Some(mount.target.clone()),
                _ => {}
            }
        }
        found
    }

    /// Each line has a mount point, a type and options.
    #[cfg(test)]
    pub(crate) fn parse(mounts: &str) -> Self {
        let line = |mount: &str| {
            let [target, kind, options] = Vec::from_iter(mount.split(' '))[..] else { return None };
            Some(format!("1 1 0:1 / {target} rw - {kind} none {options}\n"))
        };
        let table = String::from_iter(mounts.lines().filter_map(line));
        Self::of(&MountTable::parse(table.as_bytes()).unwrap())
    }

    /// Checks that the kernel provides the controllers that containers need. The error states the cause and the remedy.
    pub fn check_controllers(&self) -> Result<()> {
        if self.roots().next().is_none() {
            bail!(
                "no cgroup file system is mounted; mount cgroup2 at /sys/fs/cgroup \
                        and restart rkube"
            );
        }
        let v2 = self.v2_controllers();
        let has = |name| {
            self.v1_dir(name, "").is_some() || v2.split_whitespace().any(|other| other == name)
        };
        if !has("memory") {
            bail!(
                "the memory cgroup controller is not enabled; add \
                        \"cgroup_enable=memory cgroup_memory=1\" to the kernel command line \
                        (/boot/firmware/cmdline.txt on Raspberry Pi OS) and reboot"
            );
        }
        if !has("cpu") {
            bail!(
                "the cpu cgroup controller is not enabled; remove \"cgroup_disable=cpu\" \
                        from the kernel command line, or delegate the controller to the container \
                        in which rkube runs"
            );
        }
        Ok(())
    }

    /// Whether the v2 hierarchy has a controller although v1 hierarchies are mounted.
    pub fn is_hybrid_with_v2_controllers(&self) -> bool {
        !self.v1.is_empty() && !self.v2_controllers().trim().is_empty()
    }

    fn v2_controllers(&self) -> String {
        let list = self.v2.as_ref().map(|root| root.join("cgroup.controllers"));
        list.and_then(|file| fs::read_to_string(file).ok()).unwrap_or_default()
    }

    /// Creates a pod's cgroup with its limits. CPU shares are set later, see [`Cgroups::share`].
    pub fn create(&self, cgroup: &str, limits: &PodLimits) -> io::Result<()> {
        if names::slice(cgroup).is_some() {
            systemd::start(cgroup)?;
            return self.limit(cgroup, limits);
        }
        if self.v1.is_empty() {
            return self.v2.as_deref().map_or(Ok(()), |root| create_v2(root, cgroup, limits));
        }
        if let Some(dir) = self.v1_dir("cpu", cgroup) {
            fs::create_dir_all(&dir)?;
        }
        if let Some(dir) = self.v1_dir("memory", cgroup) {
            fs::create_dir_all(&dir)?;
        }
        self.limit(cgroup, limits)
    }

    /// Updates the limits of a pod's cgroup. The kernel rejects a CPU quota below that of a child cgroup. A memory
    /// limit below current usage is rejected here, because v2 would OOM-kill to meet it.
    pub fn limit(&self, cgroup: &str, limits: &PodLimits) -> io::Result<()> {
        if let Some(limit) = limits.memory
            && let Some(used) = self.usage(cgroup)
        {
            resize::fits_memory("pod", used.working_set, limit).map_err(io::Error::other)?;
        }
        if let Some(slice) = names::slice(cgroup) {
            return systemd::set(slice, &systemd::limits(limits));
        }
        if self.v1.is_empty() {
            return self
                .v2
                .as_deref()
                .map_or(Ok(()), |root| limit_v2(&below(root, cgroup), limits));
        }
        let or_none = |limit: Option<i64>| limit.unwrap_or(-1).to_string();
        if let Some(dir) = self.v1_dir("cpu", cgroup) {
            fs::write(dir.join("cpu.cfs_period_us"), CFS_PERIOD_MICROS.to_string())?;
            fs::write(dir.join("cpu.cfs_quota_us"), or_none(limits.quota))?;
        }
        if let Some(dir) = self.v1_dir("memory", cgroup) {
            fs::write(dir.join("memory.limit_in_bytes"), or_none(limits.memory))?;
        }
        Ok(())
    }

    /// Limits the processes and threads in a pod's cgroup. Fails if no hierarchy has the pids controller.
    pub fn limit_pids(&self, cgroup: &str, max_pids: i64) -> io::Result<()> {
        if let Some(slice) = names::slice(cgroup) {
            return systemd::set(slice, &[("TasksMax", Some(max_pids))]);
        }
        let dir = self.pids_dir(cgroup);
        let dir =
            dir.ok_or_else(|| io::Error::other("the pids cgroup controller is not available"))?;
        fs::create_dir_all(&dir)?;
        fs::write(dir.join("pids.max"), max_pids.to_string())
    }

    /// The processes and threads in a cgroup; `None` if it does not exist, or has no limit.
    pub fn tasks(&self, cgroup: &str) -> io::Result<Option<Allowance>> {
        let Some(dir) = self.pids_dir(cgroup) else { return Ok(None) };
        let number = |file: &str| -> io::Result<Option<u64>> {
            let text = if_present(fs::read_to_string(dir.join(file)))?;
            Ok(text.and_then(|text| text.trim().parse().ok()))
        };
        let counts = number("pids.current")?.zip(number("pids.max")?);
        Ok(counts.map(|(used, limit)| Allowance { used, limit }))
    }

    fn pids_dir(&self, cgroup: &str) -> Option<PathBuf> {
        self.v1_dir("pids", cgroup).or_else(|| Some(below(self.v2.as_ref()?, cgroup)))
    }

    /// Sets a pod's CPU shares. Call it only after the containers have started: the runtime's work for them runs in
    /// this cgroup, so a pod without CPU requests would start last on a busy node.
    pub fn share(&self, cgroup: &str, shares: i64) -> io::Result<()> {
        if let Some(slice) = names::slice(cgroup) {
            return systemd::set(slice, &[("CPUWeight", Some(weight(shares)))]);
        }
        if let Some(dir) = self.v1_dir("cpu", cgroup) {
            return fs::write(dir.join("cpu.shares"), shares.to_string());
        }
        if self.v1.is_empty()
            && let Some(root) = &self.v2
        {
            return fs::write(below(root, cgroup).join("cpu.weight"), weight(shares).to_string());
        }
        Ok(())
    }

    /// Lets other pods preempt a pod's processes, and gives their disk requests more weight, as far as the kernel and its
    /// I/O scheduler support that. [`Cgroups::share`] fails afterwards, because the shares of an idle cgroup cannot be set.
    pub fn lower_priority(&self, cgroup: &str) {
        let report = |setting: &str, result: io::Result<()>| {
            if let Err(error) = result {
                tracing::debug!(%error, cgroup, setting, "failed to lower the priority of a cgroup");
            }
        };
        report("shares", self.share(cgroup, shares(0)));
        if let Some(slice) = names::slice(cgroup) {
            // For systemd, the weight 0 means idle.
            for (property, weight) in [("CPUWeight", 0), ("IOWeight", 1)] {
                report(property, systemd::set(slice, &[(property, Some(weight))]));
            }
            return;
        }
        for file in ["cpu.idle", "io.weight", "io.bfq.weight", "blkio.bfq.weight"] {
            let paths = self.roots().map(|root| below(root, cgroup).join(file));
            paths.filter(|path| path.exists()).for_each(|path| report(file, fs::write(path, "1")));
        }
    }

    /// Removes a cgroup from every hierarchy and kills any processes left in it.
    ///
    /// # Errors
    /// Processes are still in it after all attempts.
    pub fn remove(&self, cgroup: &str) -> io::Result<()> {
        // On v1, a frozen process cannot be killed.
        self.thaw_all(cgroup);
        if let Some(slice) = names::slice(cgroup)
            && self.roots().any(|root| below(root, cgroup).exists())
        {
            systemd::stop(slice)?;
        }
        let mut result = Ok(());
        for root in self.roots() {
            let dir = below(root, cgroup);
            for attempt in 1..=REMOVE_ATTEMPTS {
                match remove_tree(&dir) {
                    Ok(()) => break,
                    Err(error) if attempt == REMOVE_ATTEMPTS => result = Err(error),
                    Err(_) if attempt == REMOVE_ATTEMPTS / 2 => {
                        processes::kill_and_wait(&self.processes(cgroup)?);
                    }
                    Err(_) => std::thread::sleep(REMOVE_RETRY_DELAY),
                }
            }
        }
        result
    }

    /// The UIDs of all pods that have a cgroup below `root`.
    pub fn pods(&self, root: &str) -> io::Result<Vec<String>> {
        let mut cgroups = self.children(root)?;
        cgroups.extend(self.children(&names::of_builds(root))?);
        Ok(cgroups.iter().filter_map(|name| names::pod_uid(name)).collect())
    }

    /// The IDs of the containers that have a cgroup below the pod's cgroup.
    pub fn containers(&self, pod: &str) -> io::Result<BTreeSet<String>> {
        Ok(self.children(pod)?.iter().map(|name| names::container_id(name).to_owned()).collect())
    }

    /// Names of the direct children of a cgroup, across all hierarchies.
    fn children(&self, cgroup: &str) -> io::Result<BTreeSet<String>> {
        let mut names = BTreeSet::new();
        for root in self.roots() {
            let entries = subdirectories(&below(root, cgroup))?;
            names.extend(entries.iter().filter_map(|entry| entry.file_name().into_string().ok()));
        }
        Ok(names)
    }

    /// The PIDs in a cgroup and its descendants.
    pub fn processes(&self, cgroup: &str) -> io::Result<Vec<i32>> {
        let mut pids = BTreeSet::new();
        self.roots().try_for_each(|root| collect_processes(&below(root, cgroup), &mut pids))?;
        Ok(pids.into_iter().collect())
    }

    /// Whether the processes in a cgroup are in another PID namespace, and therefore not this kubelet's.
    pub fn has_foreign_processes(&self, cgroup: &str) -> io::Result<bool> {
        Ok(self.is_populated(cgroup)? && self.processes(cgroup)?.is_empty())
    }

    /// Whether a cgroup or its descendants contain a process, visible or not. v2 is checked first, also on hybrid
    /// hosts, because v1 counts zombies too.
    fn is_populated(&self, cgroup: &str) -> io::Result<bool> {
        let read =
            |root: &Path, file| if_present(fs::read_to_string(below(root, cgroup).join(file)));
        if let Some(root) = &self.v2
            && let Some(events) = read(root, "cgroup.events")?
        {
            return Ok(events.contains("populated 1"));
        }
        for (_, root) in &self.v1 {
            if read(root, "pids.current")?.is_some_and(|count| count.trim() != "0") {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn roots(&self) -> impl Iterator<Item = &Path> {
        self.v1.iter().map(|(_, path)| path.as_path()).chain(self.v2.as_deref())
    }

    fn v1_dir(&self, controller: &str, cgroup: &str) -> Option<PathBuf> {
        let has = |list: &[String]| list.iter().any(|name| name == controller);
        self.v1.iter().find(|(list, _)| has(list)).map(|(_, root)| below(root, cgroup))
    }
}

fn below(root: &Path, cgroup: &str) -> PathBuf {
    root.join(cgroup.trim_start_matches('/'))
}

fn create_v2(root: &Path, cgroup: &str, limits: &PodLimits) -> io::Result<()> {
    let mut dir = root.to_owned();
    for part in Path::new(cgroup.trim_start_matches('/')) {
        // A controller that the parent lacks cannot be delegated; setting the limits then fails below.
        for controller in ["+cpu", "+memory", "+pids", "+cpuset", "+io"] {
            let _ = fs::write(dir.join("cgroup.subtree_control"), controller);
        }
        dir.push(part);
        fs::create_dir_all(&dir)?;
    }
    limit_v2(&dir, limits)
}

fn limit_v2(dir: &Path, limits: &PodLimits) -> io::Result<()> {
    let or_none = |limit: Option<i64>| limit.map_or("max".to_owned(), |limit| limit.to_string());
    fs::write(dir.join("cpu.max"), format!("{} {CFS_PERIOD_MICROS}", or_none(limits.quota)))?;
    fs::write(dir.join("memory.max"), or_none(limits.memory))
}

/// Converts v1 CPU shares to a v2 weight, as container runtimes do.
fn weight(shares: i64) -> i64 {
    1 + ((shares - 2) * 9999) / 262_142
}

/// The result of reading a cgroup's file or directory; `None` if the cgroup does not exist, or is being removed.
fn if_present<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.raw_os_error() == Some(Errno::ENODEV as i32) => Ok(None),
        result => crate::host::rooted::if_exists(result),
    }
}

fn subdirectories(dir: &Path) -> io::Result<Vec<fs::DirEntry>> {
    let mut found = Vec::new();
    for entry in if_present(fs::read_dir(dir))?.into_iter().flatten() {
        let Some(entry) = if_present(entry)? else { break };
        if if_present(entry.file_type())?.is_some_and(|kind| kind.is_dir()) {
            found.push(entry);
        }
    }
    Ok(found)
}

fn collect_processes(dir: &Path, pids: &mut BTreeSet<i32>) -> io::Result<()> {
    let own = match if_present(fs::read_to_string(dir.join("cgroup.procs"))) {
        // The processes of a threaded cgroup are listed in an ancestor.
        Err(error) if error.raw_os_error() == Some(Errno::EOPNOTSUPP as i32) => return Ok(()),
        own => own?.unwrap_or_default(),
    };
    // A process in another PID namespace is listed as 0.
    pids.extend(own.lines().filter_map(|line| line.parse::<i32>().ok()).filter(|pid| *pid > 0));
    subdirectories(dir)?.iter().try_for_each(|entry| collect_processes(&entry.path(), pids))
}

/// Removes a cgroup and its descendants. Their control files cannot be removed and need not be.
fn remove_tree(dir: &Path) -> io::Result<()> {
    // On a read-only hierarchy, even the removal of a missing directory fails.
    if !dir.try_exists()? {
        return Ok(());
    }
    for entry in subdirectories(dir)? {
        remove_tree(&entry.path())?;
    }
    match fs::remove_dir(dir) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rkube_testing::ErrorText;

    #[test]
    fn hybrid_mounts_are_parsed() {
        let found = Cgroups::parse(
            "/sys/fs/cgroup/cpu,cpuacct cgroup rw,relatime,cpu,cpuacct\n\
             /sys/fs/cgroup/memory cgroup rw,memory\n\
             /sys/fs/cgroup/unified cgroup2 rw\n",
        );
        let dir = found.v1_dir("cpu", "/rkube/pod1");
        assert_eq!(dir, Some(PathBuf::from("/sys/fs/cgroup/cpu,cpuacct/rkube/pod1")));
        assert_eq!(found.roots().count(), 3);
    }

    #[test]
    fn cgroup_v2_enables_controllers_and_sets_limits() {
        let root = tempfile::tempdir().unwrap();
        let found = Cgroups { v1: Vec::new(), v2: Some(root.path().to_owned()) };
        let limits = PodLimits { shares: 1024, quota: Some(50_000), memory: Some(1 << 20) };
        found.create("/rkube/podx", &limits).unwrap();
        found.share("/rkube/podx", limits.shares).unwrap();
        let read =
            |name: &str| fs::read_to_string(root.path().join("rkube/podx").join(name)).unwrap();
        assert_eq!(read("cpu.max"), "50000 100000");
        assert_eq!(read("cpu.weight"), "39");
        assert_eq!(read("memory.max"), "1048576");
        assert_eq!(found.pods("/rkube").unwrap(), ["x"]);
        assert!(!found.has_foreign_processes("/rkube/podx").unwrap());
        fs::write(root.path().join("rkube/podx/cgroup.events"), "populated 1\nfrozen 0\n").unwrap();
        fs::write(root.path().join("rkube/podx/cgroup.procs"), "0\n").unwrap();
        assert!(
            found.has_foreign_processes("/rkube/podx").unwrap(),
            "it contains a process of another PID namespace"
        );
        fs::write(root.path().join("rkube/podx/cgroup.procs"), "7\n").unwrap();
        assert!(!found.has_foreign_processes("/rkube/podx").unwrap());
    }

    #[test]
    fn memory_limit_may_be_below_usage_but_not_below_working_set() {
        let root = tempfile::tempdir().unwrap();
        let found = Cgroups { v1: Vec::new(), v2: Some(root.path().to_owned()) };
        for (file, text) in [
            ("cpu.stat", "usage_usec 1"),
            ("memory.current", "900"),
            ("memory.stat", "inactive_file 400"),
        ] {
            fs::write(root.path().join(file), text).unwrap();
        }
        let limit =
            |bytes| found.limit("/", &PodLimits { shares: 2, quota: None, memory: Some(bytes) });
        assert_eq!([limit(600).is_ok(), limit(400).is_ok()], [true, false]);
        assert_eq!(fs::read_to_string(root.path().join("memory.max")).unwrap(), "600");
    }

    #[test]
    fn zombies_do_not_count_as_foreign_processes() {
        let dir = tempfile::tempdir().unwrap();
        let pids = dir.path().join("pids");
        let unified = dir.path().join("unified");
        for root in [&pids, &unified] {
            fs::create_dir_all(root.join("podx")).unwrap();
        }
        fs::write(pids.join("podx/pids.current"), "1\n").unwrap();
        let v1 = vec![(vec!["pids".to_owned()], pids)];
        let hybrid = Cgroups { v1, v2: Some(unified.clone()) };
        assert!(
            hybrid.has_foreign_processes("/podx").unwrap(),
            "without cgroup.events, the v1 count decides"
        );
        fs::write(unified.join("podx/cgroup.events"), "populated 0\nfrozen 0\n").unwrap();
        assert!(!hybrid.has_foreign_processes("/podx").unwrap());
    }

    #[test]
    fn a_missing_controller_is_reported_with_its_remedy() {
        let root = tempfile::tempdir().unwrap();
        let check = |v1: &str, v2: &str| {
            fs::write(root.path().join("cgroup.controllers"), v2).unwrap();
            let mounts = format!("{v1}\n{} cgroup2 rw", root.path().display());
            Cgroups::parse(&mounts).check_controllers()
        };
        check("", "cpuset cpu io memory pids\n").unwrap();
        check("/c cgroup rw,cpu,memory", "").unwrap();
        check("/c cgroup rw,net_cls", "cpu memory\n").unwrap();
        assert!(check("", "cpuset cpu io pids\n").error_text().contains("cgroup_enable=memory"));
        assert!(check("/c cgroup rw,cpu", "").error_text().contains("memory cgroup"));
        assert!(check("", "cpuset memory\n").error_text().starts_with("the cpu cgroup"));
        assert!(Cgroups::default().check_controllers().error_text().starts_with("no cgroup"));
    }

    #[test]
    fn unreadable_cgroup_is_not_taken_for_an_empty_one() {
        let root = tempfile::tempdir().unwrap();
        let found = Cgroups { v1: Vec::new(), v2: Some(root.path().to_owned()) };
        assert_eq!(found.processes("/podx").unwrap(), [0; 0]);
        fs::create_dir_all(root.path().join("podx/container/cgroup.procs")).unwrap();
        assert!(found.processes("/podx").is_err());
    }
}
