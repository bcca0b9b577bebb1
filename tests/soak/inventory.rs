//! An inventory of the nodes' processes, mounts, devices, namespaces, addresses, rules, cgroups and directories, each
//! as one line of text.

use crate::NODES;
use crate::cluster::Cluster;
use crate::run::run;
use rkube_kubelet::host::processes::{self, Process};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The directories of an agent that have one entry per pod, sandbox or container.
const STATE_DIRS: [&str; 7] = [
    "pods",
    "logs",
    "containerd/run/runc/k8s.io",
    "containerd/run/crun/k8s.io",
    "containerd/run/io.containerd.runtime.v2.task/k8s.io",
    "containerd/run/io.containerd.grpc.v1.cri/sandboxes",
    "containerd/run/io.containerd.grpc.v1.cri/netns",
];

/// The baseline inventory.
pub struct Inventory {
    steady: BTreeSet<String>,
}

impl Inventory {
    /// Takes inventories until two in a row are equal.
    pub fn begin(cluster: &Cluster) -> Self {
        let mut steady = everything(cluster);
        loop {
            std::thread::sleep(Duration::from_millis(300));
            let now = everything(cluster);
            if now == steady {
                return Inventory { steady };
            }
            steady = now;
        }
    }

    /// The items that are not in the baseline.
    pub fn additions(&self, cluster: &Cluster) -> BTreeSet<String> {
        everything(cluster).difference(&self.steady).cloned().collect()
    }

    /// The shims or the container processes on a node that are not in the baseline.
    pub fn passing(&self, cluster: &Cluster, node: &str, shims: bool) -> Vec<i32> {
        let socket = agent_dir(cluster, node).join("containerd/containerd.sock");
        let all = processes::all().expect("the processes");
        let wanted = all.iter().filter(|process| {
            if shims {
                process.shim_of(&socket).is_some()
            } else {
                cgroup_of(process.pid).is_some_and(|cgroup| cgroup.contains(&format!("/{node}/")))
            }
        });
        let is_steady = |process: &&Process| {
            let item = item_of(cluster, node, process);
            item.is_none_or(|item| self.steady.contains(&item))
        };
        wanted.filter(|process| !is_steady(process)).map(|process| process.pid).collect()
    }
}

fn agent_dir(cluster: &Cluster, node: &str) -> PathBuf {
    cluster.data_dir().join("nodes").join(node).join("agent")
}

fn pids(wanted: impl Fn(&Process) -> bool) -> Vec<i32> {
    processes::all()
        .expect("the processes")
        .iter()
        .filter(|process| wanted(process))
        .map(|process| process.pid)
        .collect()
}

/// The PIDs of a node's agent, excluding the `nsenter` process that waits for it.
pub fn agents(cluster: &Cluster, node: &str) -> Vec<i32> {
    let data_dir = format!("--data-dir={}", cluster.data_dir().join("nodes").join(node).display());
    pids(|process| process.program() == "rkube" && process.arguments.contains(&data_dir))
}

/// The PIDs of a node's containerd.
pub fn containerds(cluster: &Cluster, node: &str) -> Vec<i32> {
    let config = agent_dir(cluster, node).join("containerd/config.toml");
    pids(|process| process.is_containerd(&config))
}

/// The PIDs of the control plane.
pub fn servers(cluster: &Cluster) -> Vec<i32> {
    let data_dir = format!("--data-dir={}", cluster.data_dir().display());
    pids(|process| {
        let is_server = process.arguments.get(1).is_some_and(|verb| verb == "server");
        is_server && process.program() == "rkube" && process.arguments.contains(&data_dir)
    })
}

/// The PIDs of the registry of `rkube up`.
pub fn registries(cluster: &Cluster) -> Vec<i32> {
    let data_dir = cluster.data_dir().display().to_string();
    pids(|process| {
        let is_ours = process.arguments.iter().any(|argument| argument.starts_with(&data_dir));
        is_ours && process.program() == "docker-registry"
    })
}

fn everything(cluster: &Cluster) -> BTreeSet<String> {
    let all = processes::all().expect("the processes");
    let mut found = BTreeSet::new();
    for index in 1..=NODES {
        let node = format!("node-{index}");
        let mut add = |what: &str, names: Vec<String>| {
            found.extend(names.into_iter().map(|name| format!("{node} {what} {name}")));
        };
        let dir = agent_dir(cluster, &node);
        for state_dir in STATE_DIRS {
            add(state_dir, names(&dir.join(state_dir)));
        }
        add("address", addresses(&dir.join("containerd/ipam").join(format!("rkube-{node}"))));
        add("cgroup", cgroups(cluster, &node));
        let init = all.iter().find(|process| is_init(process, &node));
        let Some(init) = init.map(|process| process.pid.to_string()) else { continue };
        add("mount", mounts(&init, &dir));
        let inside = |command: &[&str]| {
            let mut args = vec!["--net", "--target", &init];
            args.extend(command);
            run("nsenter", &args).stdout.lines().map(str::trim).map(String::from).collect()
        };
        let links: Vec<String> = inside(&["ip", "-brief", "link"]);
        add("device", links.iter().filter_map(|l| Some(l.split('@').next()?.to_owned())).collect());
        add("rule", inside(&["nft", "list", "ruleset"]));
        found.extend(all.iter().filter_map(|process| item_of(cluster, &node, process)));
        let count = containerds(cluster, &node).len();
        found.extend((count > 1).then(|| format!("{node} has {count} containerds")));
    }
    found
}

fn is_init(process: &Process, node: &str) -> bool {
    let verb = process.arguments.get(1).map(String::as_str);
    verb == Some("node-init") && process.value_of("--hostname") == Some(node)
}

/// The inventory entry for a shim or container process of this node.
fn item_of(cluster: &Cluster, node: &str, process: &Process) -> Option<String> {
    let dir = agent_dir(cluster, node).join("containerd");
    let program = process.program();
    if let Some(id) = process.shim_of(&dir.join("containerd.sock")) {
        return Some(format!("{node} shim {id}"));
    }
    let cgroup = cgroup_of(process.pid)?;
    cgroup.contains(&format!("/{node}/")).then(|| format!("{node} process {program} in {cgroup}"))
}

/// The cgroup of a process of a pod.
fn cgroup_of(pid: i32) -> Option<String> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?;
    let paths = text.lines().filter_map(|line| line.splitn(3, ':').nth(2));
    paths.filter(|path| path.contains("/pod")).map(String::from).next()
}

fn names(dir: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().into_string().ok()).collect()
}

/// The allocated pod IPs, each with its sandbox.
fn addresses(dir: &Path) -> Vec<String> {
    let owner = |name: &String| std::fs::read_to_string(dir.join(name)).unwrap_or_default();
    let taken = names(dir).into_iter().filter(|name| name.parse::<std::net::IpAddr>().is_ok());
    taken.map(|name| format!("{name} of {}", owner(&name).trim())).collect()
}

fn mounts(init: &str, dir: &Path) -> Vec<String> {
    let text = std::fs::read_to_string(format!("/proc/{init}/mounts")).unwrap_or_default();
    let targets = text.lines().filter_map(|line| line.split(' ').nth(1));
    targets.filter(|target| Path::new(target).starts_with(dir)).map(String::from).collect()
}

/// The cgroups of a node's pods, in all hierarchies.
fn cgroups(cluster: &Cluster, node: &str) -> Vec<String> {
    let path = format!("*/rkube-{}/{node}/*", cluster.id());
    let found = run("find", &["/sys/fs/cgroup", "-type", "d", "-path", &path]).stdout;
    found.lines().map(String::from).collect()
}
