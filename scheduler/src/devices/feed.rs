//! Watches ResourceClaims, ResourceSlices, DeviceClasses and DeviceTaintRules.

use super::Devices;
use k8s_openapi::api::resource::v1::{DeviceClass, DeviceTaintRule, ResourceClaim, ResourceSlice};
use rkube_runtime::{Caches, Delta, Subscription};

/// The watch events for all kinds that [`Devices`] tracks.
pub(crate) struct Feed {
    claims: Subscription<ResourceClaim>,
    slices: Subscription<ResourceSlice>,
    classes: Subscription<DeviceClass>,
    rules: Subscription<DeviceTaintRule>,
}

/// A change of one object.
pub(crate) enum Change {
    Claim(Delta<ResourceClaim>),
    Slice(Delta<ResourceSlice>),
    Class(Delta<DeviceClass>),
    Rule(Delta<DeviceTaintRule>),
}

impl Feed {
    /// Waits until the caches are synced, then starts with all existing objects.
    pub async fn open(caches: &Caches) -> Self {
        let claims = caches.store();
        let slices = caches.store();
        let classes = caches.store();
        let rules = caches.store();
        let feed = Feed {
            claims: Subscription::new(&claims),
            slices: Subscription::new(&slices),
            classes: Subscription::new(&classes),
            rules: Subscription::new(&rules),
        };
        tokio::join!(
            claims.wait_synced(),
            slices.wait_synced(),
            classes.wait_synced(),
            rules.wait_synced()
        );
        feed
    }

    /// The next change, if there is one.
    pub fn try_next(&mut self) -> Option<Change> {
        None.or_else(|| self.claims.try_next().map(Change::Claim))
            .or_else(|| self.slices.try_next().map(Change::Slice))
            .or_else(|| self.classes.try_next().map(Change::Class))
            .or_else(|| self.rules.try_next().map(Change::Rule))
    }

    /// Waits for the next change. Cancellation safe.
    pub async fn next(&mut self) -> Change {
        tokio::select! {
            delta = self.claims.next() => Change::Claim(delta),
            delta = self.slices.next() => Change::Slice(delta),
            delta = self.classes.next() => Change::Class(delta),
            delta = self.rules.next() => Change::Rule(delta),
        }
    }
}

impl Change {
    /// Applies the change to `devices`.
    pub fn apply(self, devices: &mut Devices) {
        match self {
            Change::Claim(delta) => devices.set_claim(&delta.key, delta.new),
            Change::Slice(delta) => devices.set_slice(&delta.key.name, delta.new.as_deref()),
            Change::Class(delta) => devices.set_class(&delta.key.name, delta.new.as_deref()),
            Change::Rule(delta) => devices.set_taint_rule(&delta.key.name, delta.new),
        }
    }
}
