//! Dynamic resource allocation: the devices that drivers publish, the claims that have them, and the allocations that
//! the scheduler has assumed.
//!
//! A device is taken while a claim's status or a promise (an assumed allocation) names it. A promise is made with the
//! scheduling decision and may outlive its pod: it ends when the cached claims show the write, or when it is certain
//! that no write will happen ([`writer`]). So an allocated device never looks free.

mod allocation;
pub mod claim;
pub(crate) mod feed;
pub(crate) mod needs;
mod pools;
pub(crate) mod progress;
pub mod reason;
mod request;
mod search;
pub(crate) mod writer;

use claim::Reservation;
use k8s_openapi::api::resource::v1::{
    AllocationResult, DeviceClass, DeviceTaint, DeviceTaintRule, ResourceClaim, ResourceSlice,
};
use pools::{Device, DeviceId, Pools};
use request::Class;
use rkube_runtime::{ObjectKey, resource_claim};
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

/// The scheduler's view of devices, classes and claims.
#[derive(Clone, Debug, Default)]
pub struct Devices {
    claims: HashMap<ObjectKey, Arc<ResourceClaim>>,
    classes: HashMap<String, Arc<Class>>,
    pools: Pools,
    taint_rules: BTreeMap<String, Arc<DeviceTaintRule>>,
    /// The allocations promised to pods that are being bound, by pod uid.
    promises: HashMap<Arc<str>, Vec<Reservation>>,
    /// The allocations of `promises` by claim UID, once for each pod that shares the claim.
    assumed: HashMap<String, Vec<Arc<AllocationResult>>>,
    /// The number of claims and promises that refer to each device.
    taken: HashMap<DeviceId, isize>,
}

/// Updates from the API server.
impl Devices {
    /// Sets a claim, or removes it with `None`.
    pub fn set_claim(&mut self, key: &ObjectKey, claim: Option<Arc<ResourceClaim>>) {
        if let Some(old) = self.claims.remove(key).as_deref().and_then(resource_claim::allocation) {
            self.count(old, -1);
        }
        if let Some(new) = claim.as_deref().and_then(resource_claim::allocation) {
            self.count(new, 1);
        }
        self.claims.extend(claim.map(|claim| (key.clone(), claim)));
    }

    /// Sets a class, or removes it with `None`.
    pub fn set_class(&mut self, name: &str, class: Option<&DeviceClass>) {
        match class {
            Some(class) => self.classes.insert(name.into(), Class::of(class).into()),
            None => self.classes.remove(name),
        };
    }

    /// Sets a slice, or removes it with `None`.
    pub fn set_slice(&mut self, name: &str, slice: Option<&ResourceSlice>) {
        self.pools.set(name, slice);
    }

    /// Sets a taint rule, or removes it with `None`.
    pub fn set_taint_rule(&mut self, name: &str, rule: Option<Arc<DeviceTaintRule>>) {
        match rule {
            Some(rule) => self.taint_rules.insert(name.into(), rule),
            None => self.taint_rules.remove(name),
        };
    }

    /// The taints of a device, from its driver and from DeviceTaintRules. A rule without a selector taints nothing.
    fn taints<'a>(&'a self, device: &'a Device) -> impl Iterator<Item = &'a DeviceTaint> {
        let DeviceId { pool, name } = &device.id;
        let is = |wanted: &Option<String>, it: &str| wanted.as_deref().is_none_or(|w| w == it);
        let rules = self.taint_rules.values().filter(move |rule| {
            rule.spec.device_selector.as_ref().is_some_and(|s| {
                is(&s.driver, &pool.driver) && is(&s.pool, &pool.name) && is(&s.device, name)
            })
        });
        device.spec.taints.iter().flatten().chain(rules.map(|rule| &rule.spec.taint))
    }
}

/// Assumed allocations.
impl Devices {
    /// Promises these reservations to the pod with this uid.
    pub(crate) fn promise(&mut self, pod: &Arc<str>, reservations: Vec<Reservation>) {
        self.end_promise(pod);
        for Reservation { uid, allocation, .. } in &reservations {
            self.count(allocation, 1);
            self.assumed.entry(uid.clone()).or_default().push(allocation.clone());
        }
        self.promises.insert(pod.clone(), reservations);
    }

    /// The reservations promised to the pod with this UID.
    pub(crate) fn promised(&self, pod: &str) -> &[Reservation] {
        self.promises.get(pod).map_or(&[], Vec::as_slice)
    }

    /// Drops the pod's promise; from now on only the claims' statuses count.
    pub(crate) fn end_promise(&mut self, pod: &str) {
        for Reservation { uid, allocation, .. } in self.promises.remove(pod).unwrap_or_default() {
            self.count(&allocation, -1);
            let Some(all) = self.assumed.get_mut(&uid) else { continue };
            if let Some(at) = all.iter().position(|one| Arc::ptr_eq(one, &allocation)) {
                all.swap_remove(at);
            }
            if all.is_empty() {
                self.assumed.remove(&uid);
            }
        }
    }

    /// The claim's reservation, if its status lists the pod as a consumer.
    pub(crate) fn reserved(&self, key: &ObjectKey, pod: &str) -> Option<Reservation> {
        let claim =
            self.claims.get(key).filter(|claim| resource_claim::is_reserved_for(claim, pod))?;
        Some(Reservation::of(claim, self.allocation(claim)?))
    }

    /// A claim's allocation, actual or assumed.
    fn allocation(&self, claim: &ResourceClaim) -> Option<Arc<AllocationResult>> {
        let assumed = || self.assumed.get(claim.metadata.uid.as_ref()?)?.first().cloned();
        resource_claim::allocation(claim).cloned().map(Arc::new).or_else(assumed)
    }

    fn is_taken(&self, device: &Device) -> bool {
        self.taken.contains_key(&device.id)
    }

    /// Admin access does not count as taking a device.
    fn count(&mut self, allocation: &AllocationResult, by: isize) {
        for result in resource_claim::results(allocation).filter(|r| r.admin_access != Some(true)) {
            let id = DeviceId::of(result);
            let count = self.taken.remove(&id).unwrap_or(0) + by;
            self.taken.extend((count > 0).then_some((id, count)));
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;
