//! Watches PVCs, PVs, StorageClasses and the CSI objects.

use super::Volumes;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::{CSIDriver, CSINode, CSIStorageCapacity, StorageClass};
use rkube_runtime::{Caches, Delta, Subscription};

/// Subscriptions to all kinds that [`Volumes`] is built from.
pub(crate) struct Feed {
    claims: Subscription<PersistentVolumeClaim>,
    volumes: Subscription<PersistentVolume>,
    classes: Subscription<StorageClass>,
    nodes: Subscription<CSINode>,
    drivers: Subscription<CSIDriver>,
    capacities: Subscription<CSIStorageCapacity>,
}

/// A change of one object.
pub(crate) enum Change {
    Claim(Delta<PersistentVolumeClaim>),
    Volume(Delta<PersistentVolume>),
    Class(Delta<StorageClass>),
    Node(Delta<CSINode>),
    Driver(Delta<CSIDriver>),
    Capacity(Delta<CSIStorageCapacity>),
}

impl Feed {
    /// Subscribes and waits for the caches to sync. The first changes are the existing objects.
    pub async fn open(caches: &Caches) -> Self {
        let claims = caches.store();
        let volumes = caches.store();
        let classes = caches.store();
        let nodes = caches.store();
        let drivers = caches.store();
        let capacities = caches.store();
        let feed = Feed {
            claims: Subscription::new(&claims),
            volumes: Subscription::new(&volumes),
            classes: Subscription::new(&classes),
            nodes: Subscription::new(&nodes),
            drivers: Subscription::new(&drivers),
            capacities: Subscription::new(&capacities),
        };
        tokio::join!(
            claims.wait_synced(),
            volumes.wait_synced(),
            classes.wait_synced(),
            nodes.wait_synced(),
            drivers.wait_synced(),
            capacities.wait_synced()
        );
        feed
    }

    /// The next change, if there is one.
    pub fn try_next(&mut self) -> Option<Change> {
        None.or_else(|| self.claims.try_next().map(Change::Claim))
            .or_else(|| self.volumes.try_next().map(Change::Volume))
            .or_else(|| self.classes.try_next().map(Change::Class))
            .or_else(|| self.nodes.try_next().map(Change::Node))
            .or_else(|| self.drivers.try_next().map(Change::Driver))
            .or_else(|| self.capacities.try_next().map(Change::Capacity))
    }

    /// Waits for the next change. Cancel safe.
    pub async fn next(&mut self) -> Change {
        tokio::select! {
            delta = self.claims.next() => Change::Claim(delta),
            delta = self.volumes.next() => Change::Volume(delta),
            delta = self.classes.next() => Change::Class(delta),
            delta = self.nodes.next() => Change::Node(delta),
            delta = self.drivers.next() => Change::Driver(delta),
            delta = self.capacities.next() => Change::Capacity(delta),
        }
    }
}

impl Change {
    pub fn apply(self, volumes: &mut Volumes) {
        match self {
            Change::Claim(delta) => volumes.set_claim(&delta.key, delta.new),
            Change::Volume(delta) => volumes.set_volume(&delta.key.name, delta.new),
            Change::Class(delta) => volumes.set_class(&delta.key.name, delta.new),
            Change::Node(delta) => volumes.set_csi_node(&delta.key.name, delta.new),
            Change::Driver(delta) => volumes.set_driver(&delta.key.name, delta.new),
            Change::Capacity(delta) => volumes.set_capacity(&delta.key, delta.new),
        }
    }
}
