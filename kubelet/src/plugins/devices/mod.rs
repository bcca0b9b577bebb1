//! The device manager: allocates devices of device plugins, such as GPUs.
//!
//! A plugin registers its resource ([`socket`]) and streams its device list while it runs ([`plugin`]). A pod gets all
//! the devices that it requests, or waits with none ([`choice`]). The allocation is checkpointed before a container is
//! created with it ([`ledger`], [`grant`]) and lasts until nothing of the pod runs. No device is therefore in two pods,
//! even if the agent or the plugin crashes.

mod choice;
mod grant;
mod ledger;
mod plugin;
mod relay;
pub mod socket;

pub use choice::{is_extended, requests_extended_resources};
pub use plugin::Count;

use crate::config::KubeletConfig;
use anyhow::{Context as _, Result, anyhow, bail};
use choice::{DeviceRequest, Pool};
use grant::Grant;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use ledger::Ledger;
use parking_lot::Mutex;
use plugin::{Offer, Plugin};
use rkube_cri::Runtime;
use rkube_cri::config::ContainerConfig;
use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use tokio::sync::watch;

/// The supported version of the device plugin API.
const VERSION: &str = "v1beta1";

/// The device manager: the node's device plugins and their allocations to pods.
pub struct Devices {
    /// Plugins by resource name.
    plugins: Mutex<BTreeMap<String, Plugin>>,
    ledger: Mutex<Ledger>,
    /// Held from reading the free devices until the allocation is checkpointed.
    allocation_lock: tokio::sync::Mutex<()>,
    changed: watch::Sender<()>,
}

impl Devices {
    /// Loads the checkpoints of the previous agent process. Plugins must register again.
    pub fn new(config: &KubeletConfig, boot_id: &str) -> io::Result<Self> {
        Ok(Self {
            plugins: Mutex::default(),
            ledger: Mutex::new(Ledger::open(&config.data_dir, &config.pods_dir(), boot_id)?),
            allocation_lock: tokio::sync::Mutex::default(),
            changed: watch::Sender::default(),
        })
    }

    /// Registers the plugin at `socket`, replacing any plugin with the same resource or socket.
    ///
    /// # Errors
    /// The message to return to the plugin.
    pub fn register(&self, resource: &str, versions: &[String], socket: &Path) -> Result<()> {
        if !versions.iter().any(|version| version == VERSION) {
            bail!(
                "unsupported device plugin API versions {versions:?}; only {VERSION} is supported"
            );
        }
        if !choice::is_extended(resource) {
            bail!("{resource:?} is not a valid extended resource name, such as example.com/gpu");
        }
        let recorded = self.ledger.lock().add_resource(resource);
        recorded.with_context(|| format!("failed to checkpoint resource {resource}"))?;
        let mut plugins = self.plugins.lock();
        plugins.retain(|_, plugin| plugin.socket != socket);
        plugins.insert(resource.to_owned(), Plugin::follow(socket, self.changed.clone()));
        self.changed.send_replace(());
        tracing::info!(resource, "device plugin registered");
        Ok(())
    }

    /// The device counts of each resource that a plugin has ever registered; zero while the plugin is unavailable.
    pub fn counts(&self) -> BTreeMap<String, Count> {
        let resources = self.ledger.lock().resources().clone();
        let count = |resource: &str| self.offer(resource).map(|offer| offer.count());
        resources.iter().map(|name| (name.clone(), count(name).unwrap_or_default())).collect()
    }

    /// Signals when [`Devices::counts`] may have changed.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }

    /// Allocates the devices that a pod requests and does not have yet. The pod's directory must exist.
    ///
    /// # Errors
    /// The reason why the pod must wait.
    pub async fn assign(&self, pod: &Pod) -> Result<()> {
        let uid = pod.uid().unwrap_or_default();
        let mut wanted = choice::device_requests(pod);
        wanted.retain(|resource, _| self.ledger.lock().lacks(&uid, resource));
        if wanted.is_empty() {
            return Ok(());
        }
        let _guard = self.allocation_lock.lock().await;
        // No plugin is called unless every resource has enough free devices.
        let mut found = Vec::new();
        for (resource, wants) in wanted {
            let offer = self.offer(resource)?;
            let free = &offer.healthy - &self.ledger.lock().taken(resource)?;
            let pool = Pool::new(free, &wants).with_context(|| resource.to_owned())?;
            found.push((resource, offer, pool, wants));
        }
        let mut grants = Vec::new();
        for (resource, offer, mut pool, wants) in found {
            for want in wants {
                let grant = grant(resource, &offer, &mut pool, want).await;
                grants.push(grant.with_context(|| resource.to_owned())?);
            }
        }
        self.ledger.lock().add(&uid, grants).context("failed to checkpoint allocated devices")
    }

    /// Adds a container's devices to its config before it is created, and calls PreStartContainer where required.
    ///
    /// # Errors
    /// The container must not start yet.
    pub async fn configure_container(
        &self,
        uid: &str,
        container: &str,
        runtime: &dyn Runtime,
        config: &mut ContainerConfig,
    ) -> Result<()> {
        let grants = self.ledger.lock().of_container(uid, container);
        for grant in grants {
            let resource = &grant.resource;
            if grant.edits.needs_cdi()
                && !runtime.features("").await.map_err(|e| anyhow!(e.message))?.cdi
            {
                bail!(
                    "{resource} requires CDI, which is not enabled in this node's container runtime"
                );
            }
            if grant.pre_start {
                let ready = self.offer(resource)?.pre_start(&grant.ids).await;
                ready.with_context(|| resource.to_owned())?;
            }
            grant.edits.apply(config);
        }
        Ok(())
    }

    /// Releases the devices of a pod that has no processes. On error they stay allocated.
    pub fn release(&self, uid: &str) -> Result<()> {
        self.ledger.lock().remove(uid).context("failed to release devices")
    }

    fn offer(&self, resource: &str) -> Result<Offer> {
        let offer = self.plugins.lock().get(resource).and_then(Plugin::offer);
        offer.with_context(|| format!("{resource}: its device plugin is not running"))
    }
}

/// Selects a container's devices and calls Allocate on their plugin.
async fn grant(
    resource: &str,
    offer: &Offer,
    pool: &mut Pool,
    want: DeviceRequest<'_>,
) -> Result<Grant> {
    let preferred = match pool.preference_request(want) {
        Some(question) => offer.prefer(question).await?,
        None => Vec::new(),
    };
    let ids = pool.take(want, &preferred);
    Ok(Grant {
        container: want.container.to_owned(),
        resource: resource.to_owned(),
        pre_start: offer.options.pre_start_required,
        edits: offer.allocate(&ids).await?.into(),
        ids,
    })
}
