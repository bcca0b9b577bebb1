//! Finds and removes the host resources of a node's containers. Only the node's own directories and cgroup are
//! examined.

use super::{HostResource, Inventory};
use crate::config::KubeletConfig;
use crate::host::cgroup::{self, Cgroups};
use crate::host::cni_results;
use crate::host::files::names;
use crate::host::mounts;
use crate::host::processes::{self, Process};
use crate::pod::volumes;
use crate::storage::csi;
use nix::fcntl::{Flock, FlockArg};
use nix::mount::{MntFlags, umount2};
use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The directories, relative to containerd's, that have an entry for each container.
const BUNDLES: [&str; 8] = [
    "run/runc/k8s.io",
    "run/crun/k8s.io",
    "run/io.containerd.runtime.v2.task/k8s.io",
    "root/io.containerd.runtime.v2.task/k8s.io",
    "run/io.containerd.grpc.v1.cri/sandboxes",
    "root/io.containerd.grpc.v1.cri/sandboxes",
    "run/io.containerd.grpc.v1.cri/containers",
    "root/io.containerd.grpc.v1.cri/containers",
];
/// The directory in which containerd mounts the network namespaces that it creates.
const NETWORKS: &str = "run/io.containerd.grpc.v1.cri/netns";

/// Counts of what was stopped and removed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stopped {
    /// The number of containerd, shim and container processes.
    pub processes: usize,
    /// The number of mounts below the node's data directory.
    pub mounts: usize,
    /// The number of pods with a cgroup.
    pub pods: usize,
}

/// The host locations in which a node's containers leave resources.
pub struct Machine {
    /// The directory of the node's managed containerd.
    containerd: PathBuf,
    pods: PathBuf,
    logs: PathBuf,
    /// The CSI state directory.
    drivers: PathBuf,
    cgroups: Cgroups,
    cgroup_root: String,
}

impl Machine {
    /// The locations for a node with these settings and cgroups.
    pub(super) fn of(config: &KubeletConfig, cgroups: Cgroups) -> Self {
        Self {
            containerd: config.data_dir.join("containerd"),
            pods: config.pods_dir(),
            logs: config.log_root(),
            drivers: csi::state_dir(config),
            cgroups,
            cgroup_root: config.cgroup_root.clone(),
        }
    }

    /// The locations for a node with these settings, using the host's cgroups.
    pub fn of_config(config: &KubeletConfig) -> io::Result<Self> {
        Ok(Self::of(config, Cgroups::detect()?))
    }

    /// Takes an inventory of the node's resources. One that is omitted stays until a later inventory.
    ///
    /// # Errors
    /// A read has failed that shows whose a resource is, or whether it is in use.
    pub fn inventory(&self) -> io::Result<Inventory> {
        let mut pods: BTreeSet<String> = names(&self.pods).collect();
        pods.extend(csi::pods(&self.drivers)?);
        pods.extend(names(&self.logs).filter_map(|dir_name| Some(pod_of(&dir_name)?.2.to_owned())));
        let all = processes::all()?;
        let mut containers: BTreeSet<String> = BUNDLES
            .iter()
            .flat_map(|dir| names(&self.containerd.join(dir)))
            .map(unhidden)
            .chain(self.addresses().into_iter().map(|(_, id)| id))
            .chain(all.iter().filter_map(|process| self.container_of(process)))
            .collect();
        for uid in self.own_pods(&all)? {
            containers.extend(self.cgroups.containers(&self.cgroup_of(&uid))?);
            pods.insert(uid);
        }
        containers.retain(|id| is_id(id));
        Ok(Inventory { containers, empty_networks: self.empty_networks()?, pods })
    }

    /// The namespace and name of a pod that has a log directory.
    pub fn name_of(&self, uid: &str) -> Option<(String, String)> {
        names(&self.logs).find_map(|dir_name| match pod_of(&dir_name)? {
            (namespace, name, of) if of == uid => Some((namespace.into(), name.into())),
            _ => None,
        })
    }

    /// Removes a resource. A pod's resources are removed by the pod cleanup instead.
    pub fn remove(&self, trace: &HostResource) -> io::Result<()> {
        match trace {
            HostResource::Container(id) => self.remove_container(id),
            HostResource::Network(file) => remove_network(file),
            HostResource::Pod(_) => Ok(()),
        }
    }

    /// Stops the node's managed containerd and all containers, and resets the host as a reboot would. Volumes, images
    /// and containerd's container metadata are kept.
    ///
    /// # Errors
    /// A process cannot be killed or a mount cannot be removed.
    pub fn stop_all(&self) -> io::Result<Stopped> {
        let all = processes::all()?;
        let config = self.containerd.join("config.toml");
        let of_it = |what: &dyn Fn(&Process) -> bool| -> Vec<i32> {
            all.iter().filter(|process| what(process)).map(|process| process.pid).collect()
        };
        // containerd is killed first, so that it starts nothing in response to the exits.
        let containerds = of_it(&|process| process.is_containerd(&config));
        let runtime = of_it(&|process| self.container_of(process).is_some());
        let pods = self.own_pods(&all)?;
        let mut pids = processes::with_children(&runtime)?;
        for uid in &pods {
            pids.extend(self.cgroups.processes(&self.cgroup_of(uid))?);
        }
        pids.sort_unstable();
        pids.dedup();
        kill_processes(&containerds)?;
        kill_processes(&pids)?;
        let dir = self.containerd.parent().unwrap_or(&self.containerd);
        // The user may have mounted a disk on the data directory or on a part of it. The node's own mounts are deeper.
        let is_users = |target: &Path| {
            target == dir || target.parent() == Some(dir) || target == self.containerd.join("root")
        };
        let mounts = mounts::unmount_except(dir, is_users)? + csi::unmount_all(&self.drivers)?;
        crate::storage::local::detach_below(dir)?;
        for (_, sandbox) in self.addresses() {
            cni_results::remove(Path::new(cni_results::DIR), &sandbox)?;
        }
        volumes::remove(&self.containerd.join("run"))?;
        for uid in &pods {
            self.cgroups.remove(&self.cgroup_of(uid))?;
        }
        // The cgroup root may contain another node's pods.
        if self.cgroups.pods(&self.cgroup_root)?.is_empty() {
            self.cgroups.remove(&self.cgroup_root)?;
        }
        let processes = pids.len() + containerds.len();
        Ok(Stopped { processes, mounts, pods: pods.len() })
    }

    /// Pods that have a cgroup, except those of another node that shares the cgroup root.
    fn own_pods(&self, all: &[Process]) -> io::Result<Vec<String>> {
        let socket = self.containerd.join("containerd.sock");
        let others: BTreeSet<&str> = all
            .iter()
            .filter(|process| process.program().starts_with("containerd-shim"))
            .filter(|process| process.shim_of(&socket).is_none())
            .filter_map(|process| process.value_of("-id"))
            .collect();
        let mut own = Vec::new();
        for uid in self.cgroups.pods(&self.cgroup_root)? {
            let cgroup = self.cgroup_of(&uid);
            let containers = self.cgroups.containers(&cgroup)?;
            let has_foreign_shim = containers.iter().any(|id| others.contains(id.as_str()));
            if !has_foreign_shim && !self.cgroups.has_foreign_processes(&cgroup)? {
                own.push(uid);
            }
        }
        Ok(own)
    }

    fn remove_container(&self, id: &str) -> io::Result<()> {
        let all = processes::all()?;
        let of_it = all.iter().filter(|p| self.container_of(p).as_deref() == Some(id));
        let mut pids: Vec<i32> = of_it.map(|process| process.pid).collect();
        let cgroups = self.cgroups_of(id, &all)?;
        for cgroup in &cgroups {
            pids.extend(self.cgroups.processes(cgroup)?);
        }
        if !pids.is_empty() {
            // If containerd knows these processes, it cleans up after them; the next scan finds what it leaves.
            return kill_processes(&pids);
        }
        for cgroup in &cgroups {
            self.cgroups.remove(cgroup)?;
        }
        for dir in BUNDLES.map(|dir| self.containerd.join(dir)) {
            volumes::remove(&dir.join(id))?;
            volumes::remove(&dir.join(format!(".{id}")))?;
        }
        self.release_addresses(id)?;
        cni_results::remove(Path::new(cni_results::DIR), id)
    }

    /// The cgroups of a container: normally one, below its pod's cgroup.
    fn cgroups_of(&self, id: &str, all: &[Process]) -> io::Result<Vec<String>> {
        let mut found = Vec::new();
        for pod in self.own_pods(all)?.iter().map(|uid| self.cgroup_of(uid)) {
            if self.cgroups.containers(&pod)?.contains(id) {
                found.push(cgroup::names::of_container(&pod, id));
            }
        }
        Ok(found)
    }

    fn cgroup_of(&self, uid: &str) -> String {
        cgroup::names::of_pod(&self.cgroup_root, uid)
    }

    /// The ID of the container or sandbox that this runtime process belongs to.
    fn container_of(&self, process: &Process) -> Option<String> {
        if let Some(id) = process.shim_of(&self.containerd.join("containerd.sock")) {
            return Some(id.to_owned());
        }
        let runtime = ["runc", "crun"].into_iter().find(|name| process.program() == *name)?;
        let root = self.containerd.join("run").join(runtime).join("k8s.io");
        let is_ours = process.value_of("--root").map(Path::new) == Some(&root);
        if is_ours { process.arguments.last().cloned() } else { None }
    }

    /// Network namespaces that contain no process.
    fn empty_networks(&self) -> io::Result<BTreeSet<PathBuf>> {
        let dir = self.containerd.join(NETWORKS);
        let files: Vec<PathBuf> = names(&dir).map(|name| dir.join(name)).collect();
        if files.is_empty() {
            return Ok(BTreeSet::new());
        }
        let used = processes::network_namespaces()?;
        let is_empty =
            |file: &PathBuf| fs::metadata(file).is_ok_and(|file| !used.contains(&file.ino()));
        Ok(files.into_iter().filter(is_empty).collect())
    }

    /// The IPAM files of allocated IPs, each with the sandbox that holds the IP.
    fn addresses(&self) -> Vec<(PathBuf, String)> {
        let ipam = self.containerd.join("ipam");
        let networks = names(&ipam).map(|network| ipam.join(network));
        let files = networks.flat_map(|dir| names(&dir).map(move |name| dir.join(name)));
        files.filter_map(|file| Some((file.clone(), sandbox_of(&file)?))).collect()
    }

    /// Releases a sandbox's IPs under the IPAM plugin's lock, because the plugin may have reallocated one to another
    /// sandbox.
    fn release_addresses(&self, id: &str) -> io::Result<()> {
        for (file, _) in self.addresses().into_iter().filter(|(_, owner)| owner == id) {
            let Some(dir) = file.parent() else { continue };
            let lock = fs::File::create(dir.join("lock"))?;
            let _lock = Flock::lock(lock, FlockArg::LockExclusive).map_err(|(_, error)| error)?;
            if sandbox_of(&file).as_deref() == Some(id) {
                fs::remove_file(&file)?;
            }
        }
        Ok(())
    }
}

fn kill_processes(pids: &[i32]) -> io::Result<()> {
    match processes::kill_and_wait(pids).as_slice() {
        [] => Ok(()),
        left => Err(io::Error::other(format!("failed to kill processes {left:?}"))),
    }
}

/// The sandbox that holds an IP. The IPAM file is named after the IP and has two lines: the sandbox ID and the
/// interface name.
fn sandbox_of(file: &Path) -> Option<String> {
    file.file_name()?.to_str()?.parse::<std::net::IpAddr>().ok()?;
    let text = fs::read_to_string(file).ok()?;
    Some(text.lines().next()?.trim().to_owned())
}

/// The ID in a directory name. containerd prefixes a directory with a dot before it removes it, and may crash in
/// between.
fn unhidden(name: String) -> String {
    name.strip_prefix('.').map(str::to_owned).unwrap_or(name)
}

/// Parses a pod log directory name into namespace, name and UID.
fn pod_of(dir_name: &str) -> Option<(&str, &str, &str)> {
    match Vec::from_iter(dir_name.split('_'))[..] {
        [namespace, name, uid] => Some((namespace, name, uid)),
        _ => None,
    }
}

/// Whether a name is a container ID; the same directories contain other names.
fn is_id(name: &str) -> bool {
    name.len() == 64 && name.bytes().all(|byte| byte.is_ascii_hexdigit())
}

fn remove_network(file: &Path) -> io::Result<()> {
    match umount2(file, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW) {
        // The file exists but is no longer mounted.
        Ok(()) | Err(nix::Error::EINVAL | nix::Error::ENOENT) => {}
        Err(error) => return Err(error.into()),
    }
    match fs::remove_file(file) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn machine(dir: &Path) -> Machine {
        let config = KubeletConfig { data_dir: dir.to_owned(), ..KubeletConfig::default() };
        Machine::of(&config, Cgroups::default())
    }

    #[test]
    fn sandbox_is_found_by_its_ip_and_removal_releases_the_ip() {
        let dir = tempfile::tempdir().unwrap();
        let ours = "a".repeat(64);
        let other = "b".repeat(64);
        let ipam = dir.path().join("containerd/ipam/rkube-n");
        fs::create_dir_all(&ipam).unwrap();
        fs::write(ipam.join("10.42.0.2"), format!("{ours}\r\neth0")).unwrap();
        fs::write(ipam.join("10.42.0.3"), format!("{other}\r\neth0")).unwrap();
        fs::write(ipam.join("last_reserved_ip.0"), "10.42.0.3").unwrap();
        let machine = machine(dir.path());
        assert_eq!(machine.inventory().unwrap().containers, [ours.clone(), other.clone()].into());
        machine.remove(&HostResource::Container(ours)).unwrap();
        assert_eq!(machine.inventory().unwrap().containers, [other].into());
        assert!(ipam.join("last_reserved_ip.0").exists());
    }

    #[test]
    fn runtime_process_is_matched_by_its_state_directory() {
        let container = |program: &str, root: &str| {
            let line = format!("{program} --root {root}/k8s.io create id");
            let process = Process { pid: 2, arguments: line.split(' ').map(Into::into).collect() };
            machine(Path::new("/d")).container_of(&process)
        };
        assert_eq!(container("runc", "/d/containerd/run/runc").as_deref(), Some("id"));
        assert_eq!(container("/bin/crun", "/d/containerd/run/crun").as_deref(), Some("id"));
        assert_eq!(container("crun", "/run/crun"), None);
    }

    #[test]
    fn inventory_finds_containers_by_bundle_and_pods_by_directory() {
        let dir = tempfile::tempdir().unwrap();
        let id = "0123456789abcdef".repeat(4);
        let bundle = dir.path().join("containerd").join(BUNDLES[2]).join(&id);
        let hidden = dir.path().join("containerd").join(BUNDLES[3]).join(format!(".{id}"));
        fs::create_dir_all(bundle.join("rootfs")).unwrap();
        fs::create_dir_all(&hidden).unwrap();
        fs::create_dir_all(dir.path().join("pods/u1/volumes")).unwrap();
        fs::create_dir_all(dir.path().join("logs/team_web-0_u2/main")).unwrap();
        let machine = machine(dir.path());
        let found = machine.inventory().unwrap();
        assert_eq!(found.containers, [id.clone()].into());
        assert_eq!(found.pods, ["u1".to_owned(), "u2".to_owned()].into());
        assert_eq!(machine.name_of("u2"), Some(("team".into(), "web-0".into())));
        assert_eq!(machine.name_of("u1"), None);
        machine.remove(&HostResource::Container(id)).unwrap();
        assert!(!bundle.exists() && !hidden.exists());
    }

    #[test]
    fn network_is_not_empty_because_processes_cannot_be_listed() {
        mounts::with_own_mounts(|dir| {
            let networks = dir.join("containerd").join(NETWORKS);
            fs::create_dir_all(&networks).unwrap();
            std::os::unix::fs::symlink("/", networks.join("cni-1")).unwrap();
            mounts::while_proc_is_unreadable(|| {
                assert!(machine(dir).empty_networks().is_err());
                assert!(machine(dir).inventory().is_err());
            });
        });
    }
}
