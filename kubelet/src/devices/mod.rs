//! Devices of device plugins, such as GPUs.
//!
//! A plugin names its resource ([`socket`]) and lists its devices for as long as it runs ([`plugin`]). A pod
//! gets all that it asks for or waits with none ([`choice`]). What it got is written down before a container
//! is made with it ([`ledger`], [`grant`]), and is its own until nothing of it runs: so no device is in two
//! pods, whenever agent or plugin die.

mod choice;
mod grant;
mod ledger;
mod plugin;
mod relay;
pub mod socket;

pub use choice::{is_extended, may_ask};
pub use plugin::Count;

use crate::config::KubeletConfig;
use choice::{Pool, Want};
use grant::Grant;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use ledger::Ledger;
use parking_lot::Mutex;
use plugin::{Offer, Plugin};
use rkube_cri::Runtime;
use rkube_cri::config::ContainerConfig;
use std::collections::BTreeMap;
use std::path::Path;
use tokio::sync::watch;

/// Of the interface.
const VERSION: &str = "v1beta1";

/// A node's plugins, and which pod has which of their devices.
pub struct Devices {
    /// By the name of the resource.
    plugins: Mutex<BTreeMap<String, Plugin>>,
    ledger: Mutex<Ledger>,
    /// Held from the look at what is free until it is written down as taken.
    turn: tokio::sync::Mutex<()>,
    changed: watch::Sender<()>,
}

impl Devices {
    /// As the agent before has left them; plugins register anew.
    pub fn new(config: &KubeletConfig, boot_id: &str) -> Self {
        Self {
            plugins: Mutex::default(),
            ledger: Mutex::new(Ledger::open(&config.data_dir, &config.pods_dir(), boot_id)),
            turn: tokio::sync::Mutex::default(),
            changed: watch::Sender::default(),
        }
    }

    /// Follows the plugin at `socket`, in place of whoever had its resource or its socket.
    ///
    /// # Errors
    /// What the plugin is to be told.
    pub fn register(
        &self,
        resource: &str,
        versions: &[String],
        socket: &Path,
    ) -> Result<(), String> {
        if !versions.iter().any(|version| version == VERSION) {
            return Err(format!(
                "unsupported device plugin API versions {versions:?}; only {VERSION} is supported"
            ));
        }
        if !choice::is_extended(resource) {
            return Err(format!(
                "{resource:?} is not a valid extended resource name, such as example.com/gpu"
            ));
        }
        let noted = self.ledger.lock().add_resource(resource);
        noted.map_err(|error| format!("failed to checkpoint resource {resource}: {error}"))?;
        let mut plugins = self.plugins.lock();
        plugins.retain(|_, plugin| plugin.socket != socket);
        plugins.insert(resource.to_owned(), Plugin::follow(socket, self.changed.clone()));
        self.changed.send_replace(());
        tracing::info!(resource, "device plugin registered");
        Ok(())
    }

    /// What the node has of each resource that a plugin ever named: nothing while that is away.
    pub fn counts(&self) -> BTreeMap<String, Count> {
        let resources = self.ledger.lock().resources().clone();
        let count = |resource: &str| self.offer(resource).map(|offer| offer.count());
        resources.iter().map(|name| (name.clone(), count(name).unwrap_or_default())).collect()
    }

    /// Tells when [`Devices::counts`] may say something else.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }

    /// Gives a pod the devices that it asks for and does not have yet. Its folder is there.
    ///
    /// # Errors
    /// What it has to wait for.
    pub async fn assign(&self, pod: &Pod) -> Result<(), String> {
        let (uid, mut wanted) = (pod.uid().unwrap_or_default(), choice::wants(pod));
        wanted.retain(|resource, _| self.ledger.lock().lacks(&uid, resource));
        if wanted.is_empty() {
            return Ok(());
        }
        let _turn = self.turn.lock().await;
        // No plugin is asked anything unless there is enough of everything.
        let mut found = Vec::new();
        for (resource, wants) in wanted {
            let offer = self.offer(resource)?;
            let free = &offer.healthy - &self.ledger.lock().taken(resource)?;
            let pool = Pool::new(free, &wants).map_err(|why| format!("{resource}: {why}"))?;
            found.push((resource, offer, pool, wants));
        }
        let mut grants = Vec::new();
        for (resource, offer, mut pool, wants) in found {
            for want in wants {
                let grant = grant(resource, &offer, &mut pool, want).await;
                grants.push(grant.map_err(|why| format!("{resource}: {why}"))?);
            }
        }
        self.ledger
            .lock()
            .add(&uid, grants)
            .map_err(|error| format!("failed to checkpoint allocated devices: {error}"))
    }

    /// Puts its devices into a container that is about to be made, and has them made ready.
    ///
    /// # Errors
    /// It must not start yet.
    pub async fn equip(
        &self,
        uid: &str,
        container: &str,
        runtime: &dyn Runtime,
        config: &mut ContainerConfig,
    ) -> Result<(), String> {
        let grants = self.ledger.lock().of_container(uid, container);
        for grant in grants {
            let resource = &grant.resource;
            if grant.edits.needs_cdi() && !runtime.features("").await.map_err(|e| e.message)?.cdi {
                return Err(format!(
                    "{resource} requires CDI, which is not enabled in this node's container runtime"
                ));
            }
            if grant.pre_start {
                let ready = self.offer(resource)?.pre_start(&grant.ids).await;
                ready.map_err(|why| format!("{resource}: {why}"))?;
            }
            grant.edits.apply(config);
        }
        Ok(())
    }

    /// Frees the devices of a pod without processes.
    ///
    /// # Errors
    /// The disk's: they stay taken.
    pub fn release(&self, uid: &str) -> Result<(), String> {
        self.ledger
            .lock()
            .remove(uid)
            .map_err(|error| format!("failed to release devices: {error}"))
    }

    fn offer(&self, resource: &str) -> Result<Offer, String> {
        let offer = self.plugins.lock().get(resource).and_then(Plugin::offer);
        offer.ok_or_else(|| format!("{resource}: its device plugin is not running"))
    }
}

/// Chooses a container's devices, and asks their plugin what it needs for them.
async fn grant(
    resource: &str,
    offer: &Offer,
    pool: &mut Pool,
    want: Want<'_>,
) -> Result<Grant, String> {
    let preferred = match pool.question(want) {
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
