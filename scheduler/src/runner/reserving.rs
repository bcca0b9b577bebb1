//! Writes ResourceClaims: reserves them before a pod is bound, and releases them if the pod is unschedulable with the
//! devices that an earlier attempt allocated.
//!
//! The pod stays taken in the queue meanwhile, so it is never scheduled against a claim that one of its own writes may
//! still change. These tasks do not count as requests in flight, so claims that cannot be written do not block pods
//! without claims.

use super::{Outcome, Runner, reference};
use crate::binding::{LiveState, found};
use crate::devices::progress;
use crate::plugin::Plugins;
use crate::pod::PodInfo;
use crate::reason::ClusterEvents;
use rkube_runtime::{ClientError, EventType, Pod};
use std::sync::Arc;
use std::time::Instant;

impl Runner {
    /// Applies pending changes of claims and devices to the snapshot.
    pub(super) fn sync_devices(&mut self) -> ClusterEvents {
        let mut events = ClusterEvents::default();
        while let Some(change) = self.devices.try_next() {
            events = ClusterEvents::DEVICES_CHANGED;
            change.apply(self.snapshot.devices_mut());
        }
        events
    }

    /// Writes the allocations and reservations of an assumed pod's claims.
    pub(super) fn reserve(&mut self, pod: Arc<PodInfo>) {
        let promised = self.snapshot.devices().promised(&pod.uid).to_vec();
        let writer = self.claim_writer.clone();
        let delayed = self.warner(&pod);
        self.reserving.spawn(async move {
            for one in &promised {
                let done = writer.drive(one, |c| progress::reserve(&pod, one, c), &delayed).await;
                if done.is_err() {
                    return Outcome::Reserved(pod, done);
                }
            }
            Outcome::Reserved(pod, Ok(()))
        });
    }

    pub(super) fn reserved(
        &mut self,
        pod: Arc<PodInfo>,
        done: Result<(), String>,
        now: Instant,
    ) -> ClusterEvents {
        self.catch_up(&pod);
        self.snapshot.devices_mut().end_promise(&pod.uid);
        let events = ClusterEvents::DEVICES_CHANGED;
        let Some(node) = self.snapshot.assumed_on(&pod.uid).cloned() else { return events };
        let state = self.snapshot.node(&node).filter(|state| state.known);
        let why = match done {
            Ok(()) if state.is_some_and(|n| Plugins::node_allows(&pod, n, &self.snapshot)) => {
                self.settle(pod, node, now);
                return events;
            }
            Ok(()) => format!("node {node} is no longer feasible for the pod"),
            Err(why) => why,
        };
        events.or(self.start_over(&pod, format!("reserving devices: {why}"), now))
    }

    /// Releases the claims reserved for an unschedulable pod, because they may tie it to a node that no longer fits.
    /// Returns false if there are none.
    pub(super) fn release(&mut self, pod: &Arc<PodInfo>) -> bool {
        let devices = self.snapshot.devices();
        let claims = pod.resource_claims.iter();
        let held: Vec<_> = claims.filter_map(|c| devices.reserved(c.key()?, &pod.uid)).collect();
        if held.is_empty() {
            return false;
        }
        let writer = self.claim_writer.clone();
        let delayed = self.warner(pod);
        let client = self.scheduler.client.clone();
        let pod = pod.clone();
        self.reserving.spawn(async move {
            let release = async {
                // A binding that the watch has not delivered yet may already use the devices.
                let live = client.get_live::<Pod>(&pod.key).await.map_err(|e| e.to_string())?;
                if matches!(found(live.as_ref(), &pod.uid), LiveState::Unbound) {
                    for one in &held {
                        writer.drive(one, |claim| progress::release(&pod, claim), &delayed).await?;
                    }
                }
                Ok::<_, String>(())
            };
            if let Err(error) = release.await {
                tracing::warn!(pod = %pod.key, error, "failed to release resource claims");
            }
            Outcome::Released(pod)
        });
        true
    }

    pub(super) fn released(&mut self, pod: &PodInfo, now: Instant) -> ClusterEvents {
        self.catch_up(pod);
        self.queue.failed(&pod.uid, now);
        ClusterEvents::DEVICES_CHANGED
    }

    /// Copies the pod's claims from the cache, which already has the writes that the feed may not have delivered yet.
    fn catch_up(&mut self, pod: &PodInfo) {
        let claims = self.scheduler.caches.store();
        for key in pod.resource_claims.iter().filter_map(|claim| claim.key()) {
            self.snapshot.devices_mut().set_claim(key, claims.get(key));
        }
    }

    /// Returns a callback that records a warning event on the pod when a write is retried.
    fn warner(&self, pod: &Arc<PodInfo>) -> impl Fn(&ClientError) + use<> {
        let recorder = self.scheduler.recorder.named(&pod.profile.name);
        let pod = pod.clone();
        move |error| {
            let message = format!("{error}; will retry");
            recorder.event_about(reference(&pod), EventType::Warning, "FailedScheduling", &message);
        }
    }
}
