//! Writes to resource claims until the outcome is certain.
//!
//! A write whose response is lost may be applied later (see [`binding`](crate::binding)). So it is resent until the
//! claim has a new version, and the caller finds the outcome in the claim cache. Known gap, as with bindings: a
//! scheduler that restarts alone while an old copy is in flight.

use super::claim::Reservation;
use super::progress::Step;
use crate::binding::{WriteFailure, classify_write_failure};
use k8s_openapi::api::resource::v1::ResourceClaim;
use kube::api::Patch;
use rkube_runtime::backoff::RECONNECT;
use rkube_runtime::{Caches, Client, ClientError, Store};
use std::hash::{BuildHasher, RandomState};
use tokio::sync::Mutex;

/// The number of concurrent requests. A claim always uses the same lane, so pods that share it don't conflict.
const LANES: usize = 64;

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

    /// Executes the steps that `next` returns for a claim until it is done, or returns why it never will be. `delayed`
    /// is called for each failure with an unknown outcome.
    pub async fn drive(
        &self,
        Reservation { claim: key, uid, .. }: &Reservation,
        next: impl Fn(&ResourceClaim) -> Step,
        delayed: impl Fn(&ClientError),
    ) -> Result<(), String> {
        let broken = |why: &str| format!("resourceclaim {:?} {why}", key.name);
        let lane = &self.lanes[self.hasher.hash_one(key) as usize % LANES];
        // The resource version of a write whose outcome is unknown.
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
                // Admission may have removed the change.
                Ok(new)
                    if new.status == claim.status
                        && new.metadata.finalizers == claim.metadata.finalizers =>
                {
                    return Err(broken("was updated, but the API server did not store the change"));
                }
                Ok(_) => continue,
                Err(error) => error,
            };
            match classify_write_failure(&error) {
                WriteFailure::Rejected if in_doubt != *version => return Err(error.to_string()),
                WriteFailure::Contested => {}
                WriteFailure::Rejected | WriteFailure::Unknown => {
                    in_doubt.clone_from(version);
                    delayed(&error);
                }
            }
            // If this read fails, the watch delivers the claim later.
            if let Ok(Some(live)) = self.client.get_live(key).await {
                self.claims.apply(live);
            }
            drop(turn);
            failures = failures.saturating_add(1);
            tokio::time::sleep(RECONNECT.delay(failures)).await;
        }
    }
}
