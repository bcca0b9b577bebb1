//! The node side of dynamic resource allocation (DRA).
//!
//! The scheduler has allocated a claim's devices ([`claim`]). Their drivers ([`drivers`]) prepare them before the pod's
//! sandbox is created, and return CDI names for the container runtime ([`cdi`]). Each call is checkpointed first
//! ([`record`]) and is idempotent, so the agent and the driver may crash at any moment. A claim is unprepared when the
//! last pod on the node that uses it has no processes left.

mod cdi;
mod claim;
mod drivers;
mod record;
pub mod slices;

pub use claim::has_claims;

use crate::config::KubeletConfig;
use crate::keyed_locks::KeyedLocks;
use anyhow::{Result, anyhow, bail};
use claim::Claim;
use drivers::Drivers;
use k8s_openapi::api::core::v1::{Container, Pod};
use k8s_openapi::api::resource::v1::ResourceClaim;
use kube::{Api, Client, ResourceExt};
use parking_lot::Mutex;
use record::Records;
use rkube_cri::Runtime;
use rkube_cri::config::ContainerConfig;
use rkube_runtime::decode;
use std::collections::BTreeSet;
use std::io;

/// The DRA manager: the node's drivers and the claims prepared for each pod.
pub struct Dra {
    pub drivers: Drivers,
    client: Client,
    records: Mutex<Records>,
    /// Locks by claim UID, so that no pod takes a claim between the check for other users and the driver's response.
    locks: KeyedLocks,
    /// The UIDs of pods whose claims are still being unprepared.
    releasing: Mutex<BTreeSet<String>>,
}

impl Dra {
    /// Loads the checkpoints of the previous agent process. Drivers must register again.
    pub fn new(config: &KubeletConfig, client: Client, boot_id: &str) -> io::Result<Self> {
        let records = Mutex::new(Records::open(&config.pods_dir(), boot_id)?);
        Ok(Self {
            drivers: Drivers::default(),
            client,
            records,
            locks: KeyedLocks::default(),
            releasing: Mutex::default(),
        })
    }

    /// Prepares the pod's claims that are not prepared yet. The pod's directory must exist.
    ///
    /// # Errors
    /// The reason why the pod must wait.
    pub async fn prepare(&self, pod: &Pod) -> Result<()> {
        let uid = pod.uid().unwrap_or_default();
        let api: Api<ResourceClaim> =
            Api::namespaced(self.client.clone(), &pod.namespace().unwrap_or_default());
        let held = self.records.lock().of_pod(&uid);
        // No driver is called unless the pod may use all of its claims.
        let mut wanted = Vec::new();
        for (entry, name) in claim::names(pod)? {
            if !held.iter().any(|claim| claim.name == name && claim.devices.is_some()) {
                let found =
                    decode::get(api.clone(), name).await.map_err(|e| claim_error(name, e))?;
                wanted.push(Claim::of(pod, entry, &found).map_err(|why| claim_error(name, why))?);
            }
        }
        for mut claim in wanted {
            self.prepare_one(&uid, &mut claim)
                .await
                .map_err(|why| claim_error(&claim.name, why))?;
        }
        Ok(())
    }

    /// Prepares the claim for each pod separately: an earlier pod may have left it partially unprepared.
    async fn prepare_one(&self, pod: &str, claim: &mut Claim) -> Result<()> {
        let _guard = self.locks.acquire(&claim.uid).await;
        // Before anything is checkpointed, so that a pod whose driver never registered can be deleted.
        let drivers = self.drivers.of(claim)?;
        // A driver that tracks claims by name would undo this claim when it unprepares the old one.
        if let Some(uid) = self.records.lock().predecessor(pod, claim) {
            let name = &claim.name;
            bail!("old ResourceClaim with same name {name} and different UID {uid} still exists");
        }
        self.records.lock().put(pod, claim)?;
        let mut devices = Vec::new();
        for driver in drivers {
            devices.extend(driver.prepare(claim).await?);
        }
        claim.devices = Some(devices);
        self.records.lock().put(pod, claim)
    }

    /// Adds a container's claimed devices to its config before it is created.
    ///
    /// # Errors
    /// A device cannot be added.
    pub async fn configure_container(
        &self,
        pod: &Pod,
        container: &Container,
        runtime: &dyn Runtime,
        config: &mut ContainerConfig,
    ) -> Result<()> {
        let held = self.records.lock().of_pod(&pod.uid().unwrap_or_default());
        let devices = claim::cdi_devices(pod, container, &held)?;
        if devices.is_empty() {
            return Ok(());
        }
        if runtime.features("").await.map_err(|error| anyhow!(error.message))?.cdi {
            cdi::pass_to_runtime(&devices, config);
            return Ok(());
        }
        cdi::inject(&cdi::read_specs(), &devices, config).map_err(|why| {
            anyhow!("CDI is not enabled in this node's container runtime, and {why:#}")
        })
    }

    /// Releases the claims of a pod that has no processes.
    ///
    /// # Errors
    /// A claim may still be prepared, and the pod keeps it.
    pub async fn release(&self, pod: &str) -> Result<()> {
        self.releasing.lock().insert(pod.to_owned());
        let held = self.records.lock().of_pod(pod);
        for mut claim in held {
            self.release_one(pod, &mut claim).await.map_err(|why| claim_error(&claim.name, why))?;
        }
        self.releasing.lock().remove(pod);
        self.records.lock().forget(pod)
    }

    /// Whether a pod has terminated and only waits for its drivers, whatever its phase.
    pub fn is_releasing(&self, pod: &str) -> bool {
        self.releasing.lock().contains(pod)
    }

    async fn release_one(&self, pod: &str, claim: &mut Claim) -> Result<()> {
        let _guard = self.locks.acquire(&claim.uid).await;
        if !self.records.lock().is_shared(pod, claim)? {
            claim.devices = None;
            self.records.lock().put(pod, claim)?;
            for driver in self.drivers.of(claim)? {
                driver.unprepare(claim).await?;
            }
        }
        self.records.lock().remove(pod, claim)
    }
}

fn claim_error(claim: &str, why: impl std::fmt::Display) -> anyhow::Error {
    anyhow!("ResourceClaim {claim}: {why:#}")
}
