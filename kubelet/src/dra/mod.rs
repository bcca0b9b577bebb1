//! Devices that pods claim (dynamic resource allocation): the node's half.
//!
//! The scheduler has chosen a claim's devices ([`claim`]). Their drivers ([`drivers`]) prepare them before a
//! pod's sandbox is made, and name them for the container runtime ([`cdi`]). What a driver is asked is written
//! down first ([`record`]) and may be asked again, so agent and driver can die at any moment. A claim is
//! unprepared when the last of the node's pods that have it has no processes left.

mod cdi;
mod claim;
mod drivers;
mod record;
pub mod slices;

pub use claim::has_claims;

use crate::config::KubeletConfig;
use crate::turns::Turns;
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

/// A node's drivers, and which pod has which claims.
pub struct Dra {
    pub drivers: Drivers,
    client: Client,
    records: Mutex<Records>,
    /// By a claim's uid: no pod takes it between the look at who else has it and its driver's answer.
    turns: Turns,
    /// Uids of pods whose release has begun and not succeeded yet.
    releasing: Mutex<BTreeSet<String>>,
}

impl Dra {
    /// As the agent before has left it; drivers register anew.
    pub fn new(config: &KubeletConfig, client: Client, boot_id: &str) -> Self {
        let records = Mutex::new(Records::open(&config.pods_dir(), boot_id));
        Self {
            drivers: Drivers::default(),
            client,
            records,
            turns: Turns::default(),
            releasing: Mutex::default(),
        }
    }

    /// Has those of a pod's claims prepared that are not yet. Its folder is there.
    ///
    /// # Errors
    /// What it has to wait for.
    pub async fn prepare(&self, pod: &Pod) -> Result<(), String> {
        let uid = pod.uid().unwrap_or_default();
        let api: Api<ResourceClaim> =
            Api::namespaced(self.client.clone(), &pod.namespace().unwrap_or_default());
        let held = self.records.lock().of_pod(&uid);
        // No driver is asked anything unless the pod may have all of its claims.
        let mut wanted = Vec::new();
        for (entry, name) in claim::names(pod)? {
            if !held.iter().any(|claim| claim.name == name && claim.devices.is_some()) {
                let found = decode::get(api.clone(), name).await.map_err(|e| about(name, e))?;
                wanted.push(Claim::of(pod, entry, &found).map_err(|why| about(name, why))?);
            }
        }
        for mut claim in wanted {
            self.prepare_one(&uid, &mut claim).await.map_err(|why| about(&claim.name, why))?;
        }
        Ok(())
    }

    /// Each pod asks for itself: the one before it may have left the claim half unprepared.
    async fn prepare_one(&self, pod: &str, claim: &mut Claim) -> Result<(), String> {
        let _turn = self.turns.take(&claim.uid).await;
        // Before anything is written down, so that a pod whose driver never came can be deleted.
        let drivers = self.drivers.of(claim)?;
        // A driver that tracks claims by name would undo this claim when it unprepares the old one.
        if let Some(uid) = self.records.lock().predecessor(pod, claim) {
            let name = &claim.name;
            return Err(format!(
                "old ResourceClaim with same name {name} and different UID {uid} still exists"
            ));
        }
        self.records.lock().put(pod, claim)?;
        let mut devices = Vec::new();
        for driver in drivers {
            devices.extend(driver.prepare(claim).await?);
        }
        claim.devices = Some(devices);
        self.records.lock().put(pod, claim)
    }

    /// Puts the devices that it names into a container that is about to be made.
    ///
    /// # Errors
    /// It would not have all of them.
    pub async fn equip(
        &self,
        pod: &Pod,
        container: &Container,
        runtime: &dyn Runtime,
        config: &mut ContainerConfig,
    ) -> Result<(), String> {
        let held = self.records.lock().of_pod(&pod.uid().unwrap_or_default());
        let devices = claim::cdi_devices(pod, container, &held)?;
        if devices.is_empty() {
            return Ok(());
        }
        if runtime.features("").await.map_err(|error| error.message)?.cdi {
            cdi::pass_on(&devices, config);
            return Ok(());
        }
        cdi::inject(&cdi::read_specs(), &devices, config).map_err(|why| {
            format!("CDI is not enabled in this node's container runtime, and {why}")
        })
    }

    /// Takes its claims from a pod without processes.
    ///
    /// # Errors
    /// One may still be prepared, and stays the pod's.
    pub async fn release(&self, pod: &str) -> Result<(), String> {
        self.releasing.lock().insert(pod.to_owned());
        let held = self.records.lock().of_pod(pod);
        for mut claim in held {
            self.release_one(pod, &mut claim).await.map_err(|why| about(&claim.name, why))?;
        }
        self.releasing.lock().remove(pod);
        self.records.lock().forget(pod)
    }

    /// Whether a pod has ended but for its drivers, whatever its phase says.
    pub fn is_releasing(&self, pod: &str) -> bool {
        self.releasing.lock().contains(pod)
    }

    async fn release_one(&self, pod: &str, claim: &mut Claim) -> Result<(), String> {
        let _turn = self.turns.take(&claim.uid).await;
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

fn about(claim: &str, why: impl std::fmt::Display) -> String {
    format!("ResourceClaim {claim}: {why}")
}
