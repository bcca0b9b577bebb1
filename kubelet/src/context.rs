//! What all parts of one kubelet share.

use crate::allocations::Allocations;
use crate::cgroup::Cgroups;
use crate::config::KubeletConfig;
use crate::csi::Csi;
use crate::devices::Devices;
use crate::dra::Dra;
use crate::eviction::signal::Pressure;
use crate::images::Images;
use crate::local::Volumes;
use crate::metrics::ProbeResults;
use crate::node::machine::boot_id;
use crate::objects::Objects;
use crate::owners::Owners;
use crate::pod::env::Place;
use crate::pod::prober::Prober;
use crate::recorder::Recorder;
use crate::starts::Starts;
use async_trait::async_trait;
use k8s_openapi::api::core::v1::Pod;
use kube::Client;
use parking_lot::Mutex;
use rkube_cri::Runtime;
use rkube_net::PortMapping;
use rkube_process::Tasks;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use tokio::sync::watch;

/// What the node's network does for its pods.
#[async_trait]
pub trait PodNetwork: Send + Sync + 'static {
    /// Knows a pod by these addresses, and leads these ports of the node to it, instead of those it had.
    async fn set(&self, pod: &Pod, ips: &[IpAddr], ports: Vec<PortMapping>) -> Result<(), String>;
    /// Returns once the pod can send and be sent only what policies allow.
    async fn guard(&self, pod_uid: &str) -> Result<(), String>;
    /// Forgets the pod and takes away what it had.
    async fn clear(&self, pod_uid: &str) -> Result<(), String>;
    /// Why the network could not be set up since the agent started.
    fn setup_error(&self) -> Option<String> {
        None
    }
}

/// Nothing at all, for where nothing may be changed on the machine.
pub struct NoPodNetwork;

#[async_trait]
impl PodNetwork for NoPodNetwork {
    async fn set(
        &self,
        _pod: &Pod,
        _ips: &[IpAddr],
        _ports: Vec<PortMapping>,
    ) -> Result<(), String> {
        Ok(())
    }

    async fn guard(&self, _uid: &str) -> Result<(), String> {
        Ok(())
    }

    async fn clear(&self, _uid: &str) -> Result<(), String> {
        Ok(())
    }
}

/// Whether the node's machine shuts down.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Leaving {
    /// It does not.
    #[default]
    No,
    /// It does, and the node's status does not say so yet.
    Untold,
    /// The node's status says so.
    Told,
}

/// Shared by workers, server and housekeeping.
pub struct Context {
    /// Settings.
    pub config: KubeletConfig,
    /// The API.
    pub client: Client,
    /// The container runtime.
    pub runtime: Arc<dyn Runtime>,
    /// Events.
    pub recorder: Recorder,
    /// Images.
    pub images: Images,
    /// ConfigMaps, Secrets, Services.
    pub objects: Arc<Objects>,
    /// The pods' cgroups.
    pub cgroups: Cgroups,
    /// Folders for claims.
    pub volumes: Arc<Volumes>,
    /// Storage drivers and their volumes.
    pub csi: Arc<Csi>,
    /// Device plugins and their devices.
    pub devices: Arc<Devices>,
    /// Claims for devices and their drivers.
    pub dra: Dra,
    /// What the node is short of, with what a person should know.
    pub pressures: watch::Sender<BTreeMap<Pressure, String>>,
    /// Whether the machine shuts down.
    pub leaving: watch::Sender<Leaving>,
    /// What the node's network does for pods.
    pub network: Arc<dyn PodNetwork>,
    /// Probes and hooks.
    pub prober: Prober,
    /// Results of probes, for `/metrics/probes`.
    pub probe_results: ProbeResults,
    /// The node's addresses and size.
    pub place: Place,
    /// What the pods have taken of the node.
    pub allocations: Allocations,
    /// Sandboxes and containers that are starting or queued.
    pub starts: Starts,
    /// The owner of what runs for long.
    pub tasks: Tasks,
    /// Which pod a container or sandbox belongs to, by id.
    pub owners: Mutex<Owners>,
}

impl Context {
    /// Joins the parts.
    pub fn new(
        config: KubeletConfig,
        client: Client,
        runtime: Arc<dyn Runtime>,
        objects: Arc<Objects>,
        network: Arc<dyn PodNetwork>,
        place: Place,
        tasks: Tasks,
    ) -> Self {
        let recorder = Recorder::start(client.clone(), &config.node_name);
        let images = Images::new(runtime.clone(), objects.clone(), recorder.clone());
        let csi = Csi::new(&config, client.clone(), objects.clone(), recorder.clone());
        Self {
            prober: Prober::new(runtime.clone()),
            cgroups: match config.cgroup_root.as_str() {
                "" => Cgroups::default(),
                _ => Cgroups::detect(),
            },
            volumes: Arc::new(Volumes::new(&config)),
            csi: Arc::new(csi),
            devices: Arc::new(Devices::new(&config, &boot_id())),
            dra: Dra::new(&config, client.clone(), &boot_id()),
            pressures: watch::Sender::default(),
            leaving: watch::Sender::default(),
            starts: Starts::new(config.start_stall_timeout),
            allocations: Allocations::default(),
            owners: Mutex::default(),
            probe_results: ProbeResults::default(),
            config,
            client,
            runtime,
            recorder,
            images,
            objects,
            network,
            place,
            tasks,
        }
    }

    /// Notes which pod a container or sandbox belongs to, so that its end reaches the right worker;
    /// true if its end was told already.
    pub fn own(&self, id: &str, uid: &str) -> bool {
        self.owners.lock().own(id, uid)
    }

    /// Forgets all containers and sandboxes of a pod.
    pub fn disown(&self, uid: &str) {
        self.owners.lock().disown(uid);
    }
}
