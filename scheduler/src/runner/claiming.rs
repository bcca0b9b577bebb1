//! Volume binding: assumed pods wait here until their PVCs are bound.
//!
//! The pod stays assumed, and the volumes chosen for its claims stay reserved. The scheduler writes its choices to the
//! PVs and PVCs ([`progress`]) and sends the Binding once the watch shows every claim bound. The pod's resources are
//! freed and it is rescheduled if a choice becomes invalid, the node no longer accepts the pod, or the wait times out.
//!
//! As with Bindings ([`binding`](crate::binding)), a response may be lost. Each write carries the observed
//! `resourceVersion`, so it applies at most once and never on top of another client's write. After a lost response or a
//! conflict, the scheduler backs off and re-evaluates from the watch. The next leader finds the writes in the PVs and
//! PVCs, chooses the same node, and keeps waiting. Known gap: a delayed write can still apply after the pod was
//! rescheduled, if nothing else was written to the object. It determines where the claim's volume will be, so the pod
//! follows it there.

use super::{Outcome, Runner, condition};
use crate::binding::{Attempt, WriteFailure, classify_write_failure};
use crate::plugin::Plugins;
use crate::pod::PodInfo;
use crate::reason::ClusterEvents;
use crate::volumes::progress::{self, BindingPatch, Step};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use kube::api::Patch;
use rkube_runtime::backoff::RECONNECT;
use rkube_runtime::{Client, ClientError, EventType, Pod};
use std::sync::Arc;
use std::time::Instant;

/// An assumed pod that waits for its volumes.
pub(super) struct Claiming {
    pod: Arc<PodInfo>,
    node: Arc<str>,
    /// When the wait began. Also distinguishes this attempt from earlier ones.
    since: Instant,
    /// One entry for each volume choice.
    writes: Vec<WriteState>,
}

/// The state of the write that records a volume choice in the API server.
#[derive(Clone, Copy)]
enum WriteState {
    /// Not known to be written, after this many attempts.
    Pending(u32),
    /// In flight, with the attempt number.
    InFlight(u32),
    /// The API server has recorded the choice.
    Written,
}

/// The result of writing a volume choice.
pub(super) struct WriteResult {
    pod: Arc<str>,
    since: Instant,
    /// The index into the pod's volume choices.
    promise: usize,
    done: Result<(), ClientError>,
}

impl Claiming {
    fn deadline(&self) -> Option<Instant> {
        self.since.checked_add(self.pod.profile.bind_timeout)
    }
}

impl Runner {
    /// Binds an assumed pod, or first starts binding its volumes.
    pub(super) fn settle(&mut self, pod: Arc<PodInfo>, node: Arc<str>, now: Instant) {
        let promised = self.snapshot.volumes().promised(&pod.uid).len();
        if promised == 0 {
            return self.bind(Attempt::new(pod, node, false));
        }
        self.report_waiting(&pod, &node);
        let writes = vec![WriteState::Pending(0); promised];
        self.claiming.insert(pod.uid.clone(), Claiming { pod, node, since: now, writes });
        self.volumes_changed = true;
    }

    /// Replaces the pod's outdated unschedulable condition with what it now waits for. The Binding may overtake this
    /// write, so the write is conditional on the unbound pod's `resourceVersion`.
    fn report_waiting(&mut self, pod: &Arc<PodInfo>, node: &str) {
        let seen = self.scheduler.caches.store::<Pod>().get(&pod.key);
        let is_free = |pod: &Arc<Pod>| pod.spec.as_ref().is_some_and(|s| s.node_name.is_none());
        let Some(seen) = seen.filter(is_free) else { return };
        let promised = self.snapshot.volumes().promised(&pod.uid).iter();
        let claims: Vec<&str> = promised.map(|choice| choice.claim.name.as_str()).collect();
        let message = format!("waiting on node {node} for volumes of PVC {}", claims.join(", "));
        let mut patch = condition(pod, "WaitingForVolumes", &message, Timestamp::now());
        patch["metadata"]["resourceVersion"] = seen.metadata.resource_version.clone().into();
        self.write_status(pod.clone(), patch, None);
    }

    /// Applies pending changes of storage objects to the snapshot.
    pub(super) fn sync_volumes(&mut self) -> ClusterEvents {
        let mut events = ClusterEvents::default();
        while let Some(change) = self.volumes.try_next() {
            events = ClusterEvents::VOLUMES_CHANGED;
            change.apply(self.snapshot.volumes_mut());
        }
        self.volumes_changed |= events != ClusterEvents::default();
        events
    }

    /// The earliest volume binding timeout. `None` at the limit on requests in flight, because a request has to finish
    /// first.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        let deadlines = self.claiming.values().filter_map(Claiming::deadline);
        if self.is_busy() { None } else { deadlines.min() }
    }

    pub(super) fn is_busy(&self) -> bool {
        self.requests.len() >= self.scheduler.config.requests_in_flight
    }

    /// Advances the pods that wait for volumes, if something has changed or a timeout has passed.
    pub(super) fn follow_claims(&mut self, now: Instant) -> ClusterEvents {
        let mut events = ClusterEvents::default();
        if !self.volumes_changed && self.next_deadline().is_none_or(|deadline| deadline > now) {
            return events;
        }
        self.volumes_changed = false;
        let pods: Vec<Arc<str>> = self.claiming.keys().cloned().collect();
        for uid in pods {
            if self.is_busy() {
                self.volumes_changed = true;
                break;
            }
            if let Some(claiming) = self.claiming.remove(&uid) {
                events = events.or(self.follow(claiming, now));
            }
        }
        events
    }

    fn follow(&mut self, mut claiming: Claiming, now: Instant) -> ClusterEvents {
        let pod = claiming.pod.clone();
        let node = claiming.node.clone();
        if self.snapshot.assumed_on(&pod.uid) != Some(&node) {
            return ClusterEvents::default();
        }
        let Some(state) = self.snapshot.node(&node).filter(|node| node.known) else {
            return self.abort_volume_binding(&pod, &format!("node {node} no longer exists"), now);
        };
        let is_node = |name: &str| self.snapshot.node(name).is_some_and(|node| node.known);
        let mut waits_for = Vec::new();
        let mut notes = Vec::new();
        let promised = self.snapshot.volumes().promised(&pod.uid);
        for (i, (choice, state_of_write)) in promised.iter().zip(&mut claiming.writes).enumerate() {
            let is_known = matches!(state_of_write, WriteState::Written);
            match progress::next(choice, is_known, state, self.snapshot.volumes(), is_node) {
                Step::Broken(why) => return self.abort_volume_binding(&pod, &why, now),
                Step::Done => continue,
                Step::Wait => *state_of_write = WriteState::Written,
                Step::Write(note) => {
                    if let WriteState::Pending(times) = *state_of_write {
                        *state_of_write = WriteState::InFlight(times + 1);
                        notes.push((i, times + 1, note));
                    }
                }
            }
            waits_for.push(choice.claim.name.clone());
        }
        if waits_for.is_empty() {
            if !Plugins::node_allows(&pod, state, &self.snapshot) {
                return self.abort_volume_binding(
                    &pod,
                    &format!("node {node} is no longer feasible for the pod"),
                    now,
                );
            }
            self.bind(Attempt::new(pod, node, false));
            return ClusterEvents::default();
        }
        if claiming.deadline().is_some_and(|deadline| deadline <= now) {
            let claims = waits_for.join(", ");
            let seconds = pod.profile.bind_timeout.as_secs();
            let why = format!("no volume on node {node} within {seconds} s for PVC {claims}");
            return self.abort_volume_binding(&pod, &why, now);
        }
        for (promise, times, note) in notes {
            self.start_volume_write((&pod.uid, claiming.since, promise), times, note);
        }
        self.claiming.insert(pod.uid.clone(), claiming);
        ClusterEvents::default()
    }

    fn start_volume_write(
        &mut self,
        of: (&Arc<str>, Instant, usize),
        times: u32,
        note: BindingPatch,
    ) {
        let client = self.scheduler.client.clone();
        let pod = of.0.clone();
        let since = of.1;
        let promise = of.2;
        self.requests.spawn(async move {
            let done = write(&client, note).await;
            if done
                .as_ref()
                .is_err_and(|error| classify_write_failure(error) != WriteFailure::Rejected)
            {
                tokio::time::sleep(RECONNECT.delay(times)).await;
            }
            Outcome::VolumeWritten(WriteResult { pod, since, promise, done })
        });
    }

    pub(super) fn on_volume_written(&mut self, noted: WriteResult, now: Instant) -> ClusterEvents {
        // The write is in the caches by now. Apply it first, or the choice would appear to have been reverted.
        let events = self.sync_volumes();
        let claiming = self.claiming.get_mut(&noted.pod).filter(|c| c.since == noted.since);
        let Some(claiming) = claiming else { return events };
        self.volumes_changed = true;
        let Some(state) = claiming.writes.get_mut(noted.promise) else { return events };
        let Err(error) = noted.done else {
            *state = WriteState::Written;
            return events;
        };
        // The watch may have shown in the meantime that the choice is recorded.
        let WriteState::InFlight(times) = *state else { return events };
        let pod = claiming.pod.clone();
        if classify_write_failure(&error) == WriteFailure::Rejected {
            self.claiming.remove(&pod.uid);
            return events.or(self.abort_volume_binding(&pod, &error.to_string(), now));
        }
        tracing::debug!(pod = %pod.key, %error, "failed to claim volume and the outcome is unknown, will retry");
        *state = WriteState::Pending(times);
        events
    }

    /// Abandons volume binding on the assumed node and requeues the pod.
    fn abort_volume_binding(
        &mut self,
        pod: &Arc<PodInfo>,
        why: &str,
        now: Instant,
    ) -> ClusterEvents {
        self.start_over(pod, format!("binding volumes: {why}"), now)
    }

    /// Frees the pod's resources and assumed volumes, and requeues it.
    pub(super) fn start_over(
        &mut self,
        pod: &Arc<PodInfo>,
        message: String,
        now: Instant,
    ) -> ClusterEvents {
        self.record(pod, pod, EventType::Warning, "FailedScheduling", &message);
        self.report_unscheduled(pod.clone(), "SchedulerError", &message);
        self.count_error(pod);
        self.queue.failed(&pod.uid, now);
        self.forget(&pod.uid).or(ClusterEvents::VOLUMES_CHANGED)
    }
}

async fn write(client: &Client, note: BindingPatch) -> Result<(), ClientError> {
    let patch = Patch::Merge(note.patch);
    match note.key.namespace.as_str() {
        "" => client.patch::<PersistentVolume>(&note.key, patch).await.map(drop),
        _ => client.patch::<PersistentVolumeClaim>(&note.key, patch).await.map(drop),
    }
}
