//! What a node needs from its host. The node's start, a periodic pass and `rkube doctor` all use [`REQUIREMENTS`].
//!
//! The nftables tables and the routes to other nodes are not in it: their owners write them again as soon as the kernel
//! reports their loss.

mod disk;
mod files;
pub(crate) mod keeper;
mod network;
mod runtime;

use crate::containerd::Containerd;
use crate::files::NodeFiles;
use crate::{clock, clone};
use Schedule::{Always, NetworkChange, Start};
use anyhow::{Result, ensure};
use futures::FutureExt;
use futures::future::{BoxFuture, ready};
use ipnet::IpNet;
use rkube_api::family::{Dual, Family};
use rkube_kubelet::{KubeletConfig, directory_id};
use rkube_wire::node_conditions::{CLOCK_SKEW, DISK_FAILED, HOST_MISCONFIGURED};
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use tokio::sync::{Notify, watch};

/// The node whose host is examined.
pub(crate) struct Host {
    pub config: KubeletConfig,
    pub families: Dual<Family>,
    /// `None` until the pod network is set up.
    pub pod_cidrs: watch::Receiver<Option<Dual<IpNet>>>,
    /// `None` with an external runtime, which configures its own programs.
    pub containerd: Option<Arc<Containerd>>,
    /// Whether the logs were mounted below `/var/log` at the start.
    pub has_log_mounts: bool,
    /// The [`directory_id`] of the data directory at the start.
    pub data_dir_id: Option<(u64, u64)>,
    /// By how many seconds the API server's clock is ahead.
    pub clock: watch::Receiver<i64>,
    /// Makes the node set up its pod network again.
    pub network_resync: Arc<Notify>,
}

/// A check or a repair. The error of a check has the cause, a semicolon and the remedy.
type Step = for<'a> fn(&'a Host) -> BoxFuture<'a, Result<()>>;

/// When a requirement is checked.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Schedule {
    /// Until it has been met once. The check is a trial, which starts processes or changes the host.
    Start,
    /// In every pass.
    Always,
    /// In the pass after a change of the host's network.
    NetworkChange,
}

struct Requirement {
    subject: &'static str,
    schedule: Schedule,
    check: Step,
    repair: Option<Step>,
    /// Whether the node is not ready before this has been met once. A later failure is only reported: the pods keep
    /// running, and an update may cause it on all nodes at once.
    blocks_start: bool,
    /// The Node condition that reports a failure.
    condition: &'static str,
}

impl Requirement {
    const fn new(subject: &'static str, schedule: Schedule, check: Step) -> Self {
        Requirement {
            subject,
            schedule,
            check,
            repair: None,
            blocks_start: false,
            condition: HOST_MISCONFIGURED,
        }
    }

    const fn blocking_start(self) -> Self {
        Requirement { blocks_start: true, ..self }
    }

    const fn repaired_by(self, repair: Step) -> Self {
        Requirement { repair: Some(repair), ..self }
    }

    const fn reported_as(self, condition: &'static str) -> Self {
        Requirement { condition, ..self }
    }
}

const REQUIREMENTS: &[Requirement] = &[
    Requirement::new("identity", Always, |host| {
        ready(clone::check_verdict(&host.config.data_dir)).boxed()
    }),
    Requirement::new("cgroups", Start, |host| ready(runtime::try_cgroups(host)).boxed())
        .blocking_start(),
    Requirement::new("runc", Always, |host| ready(runtime::check_runc(host)).boxed())
        .blocking_start(),
    Requirement::new("CNI plugins", Start, |host| runtime::try_cni_plugins(host).boxed())
        .blocking_start(),
    Requirement::new("overlayfs", Start, |host| ready(runtime::try_overlay(host)).boxed())
        .blocking_start(),
    Requirement::new("programs", Always, |host| ready(runtime::check_programs(host)).boxed()),
    Requirement::new("containerd", Always, |host| ready(runtime::check_containerd(host)).boxed())
        .repaired_by(|host| runtime::restart_containerd(host).boxed()),
    Requirement::new("data directory", Always, |host| ready(files::check_data_dir(host)).boxed()),
    Requirement::new("writes", Always, |host| disk::check(host).boxed()).reported_as(DISK_FAILED),
    Requirement::new("log mounts", Always, |host| ready(files::check_log_mounts(host)).boxed())
        .repaired_by(|host| ready(files::mount_logs(host)).boxed()),
    Requirement::new("CNI configuration", Always, |host| {
        ready(files::check_cni_configuration(host)).boxed()
    })
    .repaired_by(|host| ready(network::resync(host)).boxed()),
    Requirement::new("forwarding", NetworkChange, |host| network::check_forwarding(host).boxed())
        .repaired_by(|host| network::enable_forwarding(host).boxed()),
    Requirement::new("addresses", NetworkChange, |host| {
        ready(network::check_addresses(host)).boxed()
    })
    .repaired_by(|host| network::add_addresses(host).boxed()),
    Requirement::new("pod routes", NetworkChange, |host| network::check_pod_routes(host).boxed())
        .repaired_by(|host| network::connect_pods(host).boxed()),
    Requirement::new("routing rules", NetworkChange, |host| {
        network::check_routing_rules(host).boxed()
    }),
    Requirement::new("MTU", NetworkChange, |host| network::check_mtu(host).boxed()),
    Requirement::new("conntrack", Always, |_| ready(network::check_conntrack()).boxed()),
    Requirement::new("clock", Always, |host| ready(check_clock(host)).boxed())
        .reported_as(CLOCK_SKEW),
];

fn check_clock(host: &Host) -> Result<()> {
    let ahead = *host.clock.borrow();
    ensure!(ahead == 0, clock::skew_message(ahead));
    Ok(())
}

/// A requirement that is not met.
pub struct Unmet {
    pub subject: &'static str,
    /// The cause, a semicolon and the remedy.
    pub error: anyhow::Error,
    /// Whether a running node tries to repair it.
    pub is_repairable: bool,
}

/// Checks the host of the node that has its data in `data_dir`, and changes nothing. `None` if there is no such node,
/// or this user may not read its data.
pub async fn examine(data_dir: &Path) -> Result<Option<Vec<Unmet>>> {
    let dir = data_dir.join("agent");
    if dir.read_dir().is_err() {
        return Ok(None);
    }
    let dir = dir.canonicalize()?;
    let files = NodeFiles::new(&dir);
    let Some(membership) = files.membership()? else { return Ok(None) };
    // The check of the programs reports a missing `ip`.
    let pod_cidrs = Dual::first_of(rkube_net::links::ranges().await.unwrap_or_default());
    let is_managed = crate::external_runtime::recorded_socket(&dir).is_none();
    let config = KubeletConfig {
        data_dir: dir.clone(),
        node_ip: files.address()?.map(Dual::<IpAddr>::from),
        cluster_dns: vec![membership.cluster_dns],
        managed_runtime_cni_dir: is_managed.then(|| crate::containerd::plugin_dir().into()),
        ..KubeletConfig::default()
    };
    let host = Host {
        config,
        families: membership.cluster_cidr.families(),
        pod_cidrs: watch::channel(pod_cidrs).1,
        containerd: is_managed
            .then(|| Arc::new(Containerd::new(dir.join("containerd"), Vec::new()))),
        has_log_mounts: false,
        data_dir_id: directory_id(&dir),
        clock: watch::channel(0).1,
        network_resync: Arc::default(),
    };
    let mut unmet = Vec::new();
    for requirement in REQUIREMENTS.iter().filter(|requirement| requirement.schedule != Start) {
        if let Err(error) = (requirement.check)(&host).await {
            unmet.push(Unmet {
                subject: requirement.subject,
                error,
                is_repairable: requirement.repair.is_some(),
            });
        }
    }
    Ok(Some(unmet))
}
