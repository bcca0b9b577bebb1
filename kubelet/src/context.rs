//! State shared by all parts of one kubelet.

use crate::builds::Builds;
use crate::config::KubeletConfig;
use crate::diagnostics::Diagnostics;
use crate::eviction::signal::Pressure;
use crate::host::cgroup::{Cgroups, names};
use crate::images::pull::Images;
use crate::keyed_locks::KeyedLocks;
use crate::logs::tails::Tails;
use crate::metrics::ProbeResults;
use crate::node::machine::boot_id;
use crate::plugins::devices::Devices;
use crate::plugins::dra::Dra;
use crate::pod::prober::Prober;
use crate::pod::spec::env::Placement;
use crate::pods::addresses::Addresses;
use crate::pods::allocations::Allocations;
use crate::pods::known::Known;
use crate::pods::objects::Objects;
use crate::pods::owners::Owners;
use crate::pods::starts::Starts;
use crate::recorder::Recorder;
use crate::storage::csi::Csi;
use crate::storage::local::Volumes;
use crate::storage::pause::Pauses;
use crate::storage::standby::state::Replicas;
use crate::streams::attached::AttachedRuns;
use crate::user_namespaces::UserNamespaces;
use anyhow::{Result, anyhow};
use async_trait::async_trait;
use k8s_openapi::api::core::v1::Pod;
use kube::Client;
use parking_lot::Mutex;
use rkube_cri::Runtime;
use rkube_net::PortMapping;
use rkube_net::dns::embedded;
use rkube_process::Tasks;
use rkube_wire::diagnostics::Socket;
use rkube_wire::requests::LoggedRequest;
use rkube_wire::routes::{RouteOutcome, RouteTest};
use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use tokio::sync::watch;

/// The node's per-pod network setup: host ports, network policies and embedded DNS servers.
#[async_trait]
pub trait PodNetwork: Send + Sync + 'static {
    /// Registers a pod's IPs and maps these host ports to it, replacing its previous ones.
    async fn set(&self, pod: &Pod, ips: &[IpAddr], ports: Vec<PortMapping>) -> Result<()>;
    /// One of these host ports that is already mapped to a pod.
    fn taken_port(&self, _ports: &[PortMapping]) -> Option<u16> {
        None
    }
    /// Returns once network policies are enforced for the pod's ingress and egress.
    async fn guard(&self, pod_uid: &str) -> Result<()>;
    /// Waits until a terminating pod has left its Services. Returns false if a further wait would move no traffic.
    async fn leave_services(&self, _namespace: &str, _pod_uid: &str) -> bool {
        false
    }
    /// Unregisters the pod and removes its host ports.
    async fn clear(&self, pod_uid: &str) -> Result<()>;
    /// Starts the pod's embedded DNS server, unless it already runs in that network namespace.
    async fn serve_dns(&self, _pod_uid: &str, _settings: embedded::Settings) -> Result<()> {
        Err(anyhow!("this node has no pod network"))
    }
    /// Stops the pod's embedded DNS server, if it has one.
    fn stop_dns(&self, _pod_uid: &str) {}
    /// Whether a sandbox's IP address no longer belongs to this node, because the node has another pod CIDR.
    fn is_foreign(&self, _ip: IpAddr) -> bool {
        false
    }
    /// Tests a route of an Ingress in `namespace` through the node's proxy.
    async fn test_route(&self, _namespace: &str, _test: RouteTest) -> RouteOutcome {
        RouteOutcome::NotRouted
    }
    /// The failed and slow requests of a site, in the node's proxy.
    async fn logged_requests(&self, _namespace: &str, _site: &str) -> Result<Vec<LoggedRequest>> {
        Ok(Vec::new())
    }
    /// What the host has lacked to start pods since the agent started.
    fn host_error(&self) -> Option<String> {
        None
    }
    /// Why the network could not be set up since the agent started.
    fn setup_error(&self) -> Option<String> {
        None
    }
}

/// A no-op implementation, for when the host must not be modified.
pub struct NoPodNetwork;

#[async_trait]
impl PodNetwork for NoPodNetwork {
    async fn set(&self, _pod: &Pod, _ips: &[IpAddr], _ports: Vec<PortMapping>) -> Result<()> {
        Ok(())
    }

    async fn guard(&self, _uid: &str) -> Result<()> {
        Ok(())
    }

    async fn clear(&self, _uid: &str) -> Result<()> {
        Ok(())
    }
}

/// The state of a graceful node shutdown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ShutdownState {
    /// The node is not shutting down.
    #[default]
    Running,
    /// The node is shutting down, and its status does not report that yet.
    Unreported,
    /// The node's status reports the shutdown.
    Reported,
}

/// The state shared by pod workers, the server and housekeeping.
pub struct Context {
    pub config: KubeletConfig,
    pub client: Client,
    pub runtime: Arc<dyn Runtime>,
    pub recorder: Recorder,
    pub images: Images,
    pub builds: Builds,
    /// Access to ConfigMaps, Secrets and Services.
    pub objects: Arc<Objects>,
    /// The pods on this node.
    pub known: Known,
    /// The pods' cgroups.
    pub cgroups: Cgroups,
    /// Local persistent volumes.
    pub volumes: Arc<Volumes>,
    /// The roles of the volumes that have standby copies.
    pub replicas: Arc<Replicas>,
    /// Held while the agent writes files into a volume or a container.
    pub writing: KeyedLocks,
    /// The pods that are frozen for a copy of their volumes.
    pub pauses: Pauses,
    /// CSI drivers and their volumes.
    pub csi: Arc<Csi>,
    /// Device plugins and their devices.
    pub devices: Arc<Devices>,
    /// ResourceClaims and their DRA drivers.
    pub dra: Dra,
    /// The ID ranges of pods with `hostUsers: false`.
    pub user_namespaces: UserNamespaces,
    /// The node's current pressure conditions, each with its message.
    pub pressures: watch::Sender<BTreeMap<Pressure, String>>,
    /// The message of the condition `DiskAlmostFull`, while that is true.
    pub disk_warning: watch::Sender<Option<String>>,
    /// Whether the node is shutting down.
    pub shutdown: watch::Sender<ShutdownState>,
    pub network: Arc<dyn PodNetwork>,
    pub addresses: Addresses,
    /// The output of containers that the runtime may leave unread.
    pub tails: Tails,
    pub attached_runs: AttachedRuns,
    /// Runs probes and lifecycle hooks.
    pub prober: Prober,
    /// Results of probes, for `/metrics/probes`.
    pub probe_results: ProbeResults,
    /// What `rkubectl why` reads from the node.
    pub diagnostics: Diagnostics,
    /// The node's addresses and allocatable resources.
    pub place: Placement,
    /// The resources allocated to pods.
    pub allocations: Allocations,
    /// Sandboxes and containers that are starting or queued.
    pub starts: Starts,
    /// Owns the long-running tasks.
    pub tasks: Tasks,
    /// Which pod a container or sandbox belongs to, by id.
    pub owners: Mutex<Owners>,
}

impl Context {
    /// Waits until the log of a container that the runtime reports as exited is complete.
    pub async fn finish_log(&self, container_id: &str) {
        self.tails.finish(container_id).await;
        self.attached_runs.finish_log(container_id).await;
    }

    /// # Errors
    /// The state of the host, or of the previous agent, cannot be read.
    pub fn new(
        config: KubeletConfig,
        client: Client,
        runtime: Arc<dyn Runtime>,
        objects: Arc<Objects>,
        network: Arc<dyn PodNetwork>,
        place: Placement,
        tasks: Tasks,
    ) -> io::Result<Self> {
        let boot_id = boot_id()?;
        let recorder = Recorder::start(client.clone(), &config.node_name);
        let images = Images::new(
            &config,
            client.clone(),
            runtime.clone(),
            objects.clone(),
            recorder.clone(),
        );
        let csi = Csi::new(&config, client.clone(), objects.clone(), recorder.clone())?;
        Ok(Self {
            prober: Prober::new(runtime.clone()),
            cgroups: match config.cgroup_root.as_str() {
                "" => Cgroups::default(),
                _ => Cgroups::detect()?,
            },
            volumes: Arc::new(Volumes::new(&config)),
            replicas: Arc::new(Replicas::load(&config)?),
            known: Known::default(),
            writing: KeyedLocks::default(),
            pauses: Pauses::default(),
            builds: Builds::new(&config),
            csi: Arc::new(csi),
            devices: Arc::new(Devices::new(&config, &boot_id)?),
            dra: Dra::new(&config, client.clone(), &boot_id)?,
            user_namespaces: UserNamespaces::new(&config),
            pressures: watch::Sender::default(),
            disk_warning: watch::Sender::default(),
            shutdown: watch::Sender::default(),
            starts: Starts::new(config.start_stall_timeout),
            allocations: Allocations::default(),
            addresses: Addresses::new(&config),
            tails: Tails::default(),
            attached_runs: AttachedRuns::default(),
            owners: Mutex::default(),
            probe_results: ProbeResults::default(),
            diagnostics: Diagnostics::default(),
            config,
            client,
            runtime,
            recorder,
            images,
            objects,
            network,
            place,
            tasks,
        })
    }

    /// Records which pod a container or sandbox belongs to, so that its exit event reaches the right worker. Returns
    /// true if the exit was already reported.
    pub fn own(&self, id: &str, uid: &str) -> bool {
        self.owners.lock().own(id, uid)
    }

    /// Reads the memory of a container in which a process was OOM-killed, before the runtime removes its cgroup.
    pub fn on_oom_kill(&self, id: &str) {
        let Some(uid) = self.owners.lock().owner(id).map(str::to_owned) else { return };
        let cgroup = names::of_container(&self.config.cgroup_of(&uid), id);
        if let Some(sample) = self.cgroups.memory_peak(&cgroup) {
            self.diagnostics.oom_samples.record(id, sample);
        }
    }

    /// The PIDs in a pod's cgroup; none if pods have no cgroups.
    pub fn processes_of(&self, uid: &str) -> io::Result<Vec<i32>> {
        match self.config.cgroup_of(uid) {
            cgroup if cgroup.is_empty() => Ok(Vec::new()),
            cgroup => self.cgroups.processes(&cgroup),
        }
    }

    /// The sockets on which the running containers of a pod listen.
    pub async fn sockets(&self, pod: &Pod) -> Option<Vec<Socket>> {
        let cgroup = self.config.cgroup_of(pod.metadata.uid.as_deref()?);
        crate::diagnostics::sockets(pod, self.runtime.as_ref(), &self.cgroups, &cgroup).await
    }

    /// Reads the sockets of a pod before a probe restarts the container with this ID.
    pub async fn sample_sockets(&self, pod: &Pod, id: &str) {
        if let Some(sockets) = self.sockets(pod).await {
            self.diagnostics.socket_samples.record(id, sockets);
        }
    }

    /// Removes the owner entries of a pod's containers and sandboxes.
    pub fn disown(&self, uid: &str) {
        self.owners.lock().disown(uid);
    }
}
