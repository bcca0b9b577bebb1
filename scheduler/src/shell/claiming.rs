//! Pods that have a node and wait there for the volumes of their claims.
//!
//! The pod stays assumed, and what its claims were promised stays theirs. Volumes and claims are told
//! ([`progress`]); once the watch shows each claim bound the Binding is sent. The pod is decided anew, with its
//! room given back, when a promise breaks, when its node takes it no more, or when this takes too long.
//!
//! As with Bindings ([`binding`](crate::binding)) an answer may be lost. Here a precondition helps: each write
//! names the version that was seen, so it happens at most once, and never after somebody else's. One whose
//! answer is lost or a conflict is judged again by what the watch shows, after a back-off. Whoever comes after
//! this scheduler finds in claims and volumes what it has written, chooses the same node, and waits on. Left
//! open: a write that comes late, when the pod has been decided anew and nothing else was written. It says
//! where the claim's volume is to be, so the pod follows it there.

use super::{Outcome, Shell, condition};
use crate::binding::{Attempt, Verdict, verdict};
use crate::plugin::Plugins;
use crate::pod::PodInfo;
use crate::reason::ClusterEvents;
use crate::volumes::progress::{self, Note, Step};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use kube::api::Patch;
use rkube_runtime::backoff::RECONNECT;
use rkube_runtime::{Client, ClientError, EventType, Pod};
use std::sync::Arc;
use std::time::Instant;

/// A pod on its way.
pub(super) struct Claiming {
    pod: Arc<PodInfo>,
    node: Arc<str>,
    /// It tells this way from an earlier one, too.
    since: Instant,
    /// One for each promised volume.
    told: Vec<Told>,
}

/// What the API server knows of a promised volume.
#[derive(Clone, Copy)]
enum Told {
    /// Nothing, after so many requests.
    Nothing(u32),
    /// It is being told for the so manieth time.
    Asked(u32),
    /// All.
    Known,
}

/// How telling the API server of a promised volume has ended.
pub(super) struct Noted {
    pod: Arc<str>,
    since: Instant,
    /// Which of the pod's promises.
    promise: usize,
    done: Result<(), ClientError>,
}

impl Claiming {
    fn deadline(&self) -> Option<Instant> {
        self.since.checked_add(self.pod.profile.bind_timeout)
    }
}

impl Shell {
    /// The pod was given a node: binds it there, or first sees to its volumes.
    pub(super) fn settle(&mut self, pod: Arc<PodInfo>, node: Arc<str>, now: Instant) {
        let promised = self.snapshot.volumes().promised(&pod.uid).len();
        if promised == 0 {
            return self.bind(Attempt::new(pod, node, false));
        }
        self.tell_waiting(&pod, &node);
        let told = vec![Told::Nothing(0); promised];
        self.claiming.insert(pod.uid.clone(), Claiming { pod, node, since: now, told });
        self.volumes_moved = true;
    }

    /// Says on the pod what it waits for, since an older refusal holds no more. The Binding may overtake this:
    /// it is for the version without a node alone.
    fn tell_waiting(&mut self, pod: &Arc<PodInfo>, node: &str) {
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

    /// Takes in what has happened to claims and volumes.
    pub(super) fn look_at_volumes(&mut self) -> ClusterEvents {
        let mut events = ClusterEvents::default();
        while let Some(change) = self.volumes.try_next() {
            events = ClusterEvents::VOLUMES_CHANGED;
            change.apply(self.snapshot.volumes_mut());
        }
        self.volumes_moved |= events != ClusterEvents::default();
        events
    }

    /// When a pod has waited long enough for its volumes. None while no requests may be sent: one that ends
    /// is waited for first.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        let deadlines = self.claiming.values().filter_map(Claiming::deadline);
        if self.is_busy() { None } else { deadlines.min() }
    }

    pub(super) fn is_busy(&self) -> bool {
        self.requests.len() >= self.scheduler.config.requests_in_flight
    }

    /// Sees to the pods on their way, if anything has changed for them.
    pub(super) fn follow_claims(&mut self, now: Instant) -> ClusterEvents {
        let mut events = ClusterEvents::default();
        if !self.volumes_moved && self.next_deadline().is_none_or(|deadline| deadline > now) {
            return events;
        }
        self.volumes_moved = false;
        let pods: Vec<Arc<str>> = self.claiming.keys().cloned().collect();
        for uid in pods {
            if self.is_busy() {
                self.volumes_moved = true;
                break;
            }
            if let Some(claiming) = self.claiming.remove(&uid) {
                events = events.or(self.follow(claiming, now));
            }
        }
        events
    }

    fn follow(&mut self, mut claiming: Claiming, now: Instant) -> ClusterEvents {
        let (pod, node) = (claiming.pod.clone(), claiming.node.clone());
        if self.snapshot.assumed_on(&pod.uid) != Some(&node) {
            return ClusterEvents::default();
        }
        let Some(state) = self.snapshot.node(&node).filter(|node| node.known) else {
            return self.give_back(&pod, &format!("node {node} no longer exists"), now);
        };
        let is_node = |name: &str| self.snapshot.node(name).is_some_and(|node| node.known);
        let (mut waits_for, mut notes) = (Vec::new(), Vec::new());
        let promised = self.snapshot.volumes().promised(&pod.uid);
        for (i, (choice, told)) in promised.iter().zip(&mut claiming.told).enumerate() {
            let is_known = matches!(told, Told::Known);
            match progress::next(choice, is_known, state, self.snapshot.volumes(), is_node) {
                Step::Broken(why) => return self.give_back(&pod, &why, now),
                Step::Done => continue,
                Step::Wait => *told = Told::Known,
                Step::Tell(note) => {
                    if let Told::Nothing(times) = *told {
                        *told = Told::Asked(times + 1);
                        notes.push((i, times + 1, note));
                    }
                }
            }
            waits_for.push(choice.claim.name.clone());
        }
        if waits_for.is_empty() {
            if !Plugins::node_allows(&pod, state, &self.snapshot) {
                return self.give_back(
                    &pod,
                    &format!("node {node} is no longer feasible for the pod"),
                    now,
                );
            }
            self.bind(Attempt::new(pod, node, false));
            return ClusterEvents::default();
        }
        if claiming.deadline().is_some_and(|deadline| deadline <= now) {
            let (claims, seconds) = (waits_for.join(", "), pod.profile.bind_timeout.as_secs());
            let why = format!("no volume on node {node} within {seconds} s for PVC {claims}");
            return self.give_back(&pod, &why, now);
        }
        for (promise, times, note) in notes {
            self.tell_volume((&pod.uid, claiming.since, promise), times, note);
        }
        self.claiming.insert(pod.uid.clone(), claiming);
        ClusterEvents::default()
    }

    fn tell_volume(&mut self, of: (&Arc<str>, Instant, usize), times: u32, note: Note) {
        let client = self.scheduler.client.clone();
        let (pod, since, promise) = (of.0.clone(), of.1, of.2);
        self.requests.spawn(async move {
            let done = write(&client, note).await;
            if done.as_ref().is_err_and(|error| verdict(error) != Verdict::Refused) {
                tokio::time::sleep(RECONNECT.delay(times)).await;
            }
            Outcome::Noted(Noted { pod, since, promise, done })
        });
    }

    pub(super) fn noted(&mut self, noted: Noted, now: Instant) -> ClusterEvents {
        // What was written is in the caches by now: it must be seen before anything is missed.
        let events = self.look_at_volumes();
        let claiming = self.claiming.get_mut(&noted.pod).filter(|c| c.since == noted.since);
        let Some(claiming) = claiming else { return events };
        self.volumes_moved = true;
        let Some(told) = claiming.told.get_mut(noted.promise) else { return events };
        let Err(error) = noted.done else {
            *told = Told::Known;
            return events;
        };
        // The watch may have shown meanwhile that somebody has written the same.
        let Told::Asked(times) = *told else { return events };
        let pod = claiming.pod.clone();
        if verdict(&error) == Verdict::Refused {
            self.claiming.remove(&pod.uid);
            return events.or(self.give_back(&pod, &error.to_string(), now));
        }
        tracing::debug!(pod = %pod.key, %error, "failed to claim volume and the outcome is unknown, will retry");
        *told = Told::Nothing(times);
        events
    }

    /// The pod gets no volumes there.
    fn give_back(&mut self, pod: &Arc<PodInfo>, why: &str, now: Instant) -> ClusterEvents {
        self.start_over(pod, format!("binding volumes: {why}"), now)
    }

    /// The pod's room and the volumes promised to it are free, and it is decided anew.
    pub(super) fn start_over(
        &mut self,
        pod: &Arc<PodInfo>,
        message: String,
        now: Instant,
    ) -> ClusterEvents {
        self.record(pod, pod, EventType::Warning, "FailedScheduling", &message);
        self.tell(pod.clone(), "SchedulerError", message, None);
        self.count_error(pod);
        self.queue.failed(&pod.uid, now);
        self.forget(&pod.uid).or(ClusterEvents::VOLUMES_CHANGED)
    }
}

async fn write(client: &Client, note: Note) -> Result<(), ClientError> {
    let patch = Patch::Merge(note.patch);
    match note.key.namespace.as_str() {
        "" => client.patch::<PersistentVolume>(&note.key, patch).await.map(drop),
        _ => client.patch::<PersistentVolumeClaim>(&note.key, patch).await.map(drop),
    }
}
