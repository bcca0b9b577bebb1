//! Writes to resource claims until it is certain what came of it.
//!
//! A write whose answer is lost may be applied later ([`binding`](crate::binding) tells how). So it is sent
//! again until the claim shows another version, and whoever awaits it finds the outcome in the cache of
//! claims. Left open, as with bindings: a scheduler that starts anew alone while an old copy is under way.

use super::claim::Reservation;
use super::progress::Step;
use crate::binding::{Verdict, verdict};
use k8s_openapi::api::resource::v1::ResourceClaim;
use kube::api::Patch;
use rkube_runtime::backoff::RECONNECT;
use rkube_runtime::{Caches, Client, ClientError, Store};
use std::hash::{BuildHasher, RandomState};
use tokio::sync::Mutex;

/// Requests at once. A claim always takes the same lane, so pods that share it don't conflict.
const LANES: usize = 64;

/// See the module.
pub(crate) struct Writer {
    client: Client,
    claims: Store<ResourceClaim>,
    lanes: [Mutex<()>; LANES],
    hasher: RandomState,
}

impl Writer {
    /// The client must write into these caches.
    pub fn new(client: Client, caches: &Caches) -> Self {
        let lanes = std::array::from_fn(|_| Mutex::new(()));
        Writer { client, claims: caches.store(), lanes, hasher: RandomState::new() }
    }

    /// Takes the steps that `next` gives for a claim until it is done, or says why it never will be.
    /// `delayed` hears of each failure that leaves this open.
    pub async fn drive(
        &self,
        Reservation { claim: key, uid, .. }: &Reservation,
        next: impl Fn(&ResourceClaim) -> Step,
        delayed: impl Fn(&ClientError),
    ) -> Result<(), String> {
        let broken = |why: &str| format!("resourceclaim {:?} {why}", key.name);
        let lane = &self.lanes[self.hasher.hash_one(key) as usize % LANES];
        // The version that a write without an answer has named.
        let mut in_doubt = None;
        let mut failures = 0u32;
        loop {
            let turn = lane.lock().await;
            let claim = self.claims.get(key).filter(|c| c.metadata.uid.as_ref() == Some(uid));
            let claim = claim.ok_or_else(|| broken("no longer exists"))?;
            let written: Result<ResourceClaim, _> = match next(&claim) {
                Step::Done => return Ok(()),
                Step::Broken(why) => return Err(broken(&why)),
                Step::Patch(patch) => self.client.patch(key, Patch::Merge(patch)).await,
                Step::PatchStatus(patch) => {
                    self.client.patch_status(key, Patch::Merge(patch)).await
                }
            };
            let version = &claim.metadata.resource_version;
            let error = match written {
                Ok(new) if next(&new) == Step::Done => return Ok(()),
                // Admission may take out what was put in.
                Ok(new)
                    if new.status == claim.status
                        && new.metadata.finalizers == claim.metadata.finalizers =>
                {
                    return Err(broken("was updated, but the API server did not store the change"));
                }
                Ok(_) => continue,
                Err(error) => error,
            };
            match verdict(&error) {
                Verdict::Refused if in_doubt != *version => return Err(error.to_string()),
                Verdict::Contested => {}
                Verdict::Refused | Verdict::Unknown => {
                    in_doubt.clone_from(version);
                    delayed(&error);
                }
            }
            // If this fails the watch tells, only later.
            if let Ok(Some(live)) = self.client.get_live(key).await {
                self.claims.apply(live);
            }
            drop(turn);
            failures = failures.saturating_add(1);
            tokio::time::sleep(RECONNECT.delay(failures)).await;
        }
    }
}
