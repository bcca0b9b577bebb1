//! The phases of a pod over time, from the times in its status and from its writes in the history. No I/O.

use jiff::{SignedDuration, Timestamp};
use rkube_api::kinds;
use rkube_api::object::{self, condition, controller, list, number, text};
use rkube_why::ObjectRef;
use rkube_why::object::time;
use rkube_wire::history::{Change, Operation};
use serde_json::Value;
use std::rc::Rc;

/// Earlier changes of a pod's readiness are dropped.
const MAX_TRANSITIONS: usize = 20;
/// A Job whose name ends in a time this close to its pod's creation is attributed to a CronJob.
const MAX_SCHEDULE_DELAY_MINUTES: u64 = 7 * 24 * 60;

/// A pod's phase, with readiness and termination.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Phase {
    Pending,
    Running,
    NotReady,
    Terminating,
    Succeeded,
    Failed,
}

/// What the timeline keeps of a pod's latest version.
#[derive(Clone, Debug, PartialEq)]
pub struct Pod {
    pub uid: String,
    pub name: String,
    /// The name and kind of its controller, which may be a ReplicaSet or a Job.
    pub owner: Option<ObjectRef>,
    /// The controller at the top, or else the pod itself.
    pub workload: ObjectRef,
    pub created: Timestamp,
    started: Option<Timestamp>,
    readiness: Option<(Timestamp, bool)>,
    finished: Option<(Timestamp, Phase)>,
    terminating: Option<Timestamp>,
}

/// What the history adds to a pod.
#[derive(Clone, Debug, Default)]
pub struct Life {
    /// The changes of its readiness, oldest first.
    readiness: Vec<(Timestamp, bool)>,
    pub deleted: Option<Deletion>,
}

#[derive(Clone, Debug)]
pub struct Deletion {
    pub time: Timestamp,
    pub revision: u64,
    pub namespace: String,
    pub name: String,
    /// The pod's last version, once it has been read.
    pub pod: Option<Rc<Pod>>,
}

/// A pod with what is known of its past.
#[derive(Clone, Copy)]
pub struct Track<'a> {
    pub pod: &'a Pod,
    pub life: Option<&'a Life>,
}

impl Pod {
    pub fn new(pod: Value) -> Option<Pod> {
        let metadata = &pod["metadata"];
        let status = &pod["status"];
        let created = time(&metadata["creationTimestamp"])?;
        let transition = |kind: &str| time(&condition(&pod, kind)["lastTransitionTime"]);
        let containers = list(&status["containerStatuses"]);
        let latest = |state: &str, field: &str| {
            containers.iter().filter_map(|c| time(&c["state"][state][field])).max()
        };
        let initialized = transition("Initialized").or(time(&status["startTime"]));
        // After a restart, the status no longer has the first start.
        let started = if containers.iter().any(|c| number(&c["restartCount"]) > 0) {
            initialized
        } else {
            latest("running", "startedAt").max(latest("terminated", "startedAt"))
        };
        let end = latest("terminated", "finishedAt").or(transition("Ready")).unwrap_or(created);
        let (started, finished) = match text(&status["phase"]) {
            "" | "Pending" => (None, None),
            "Succeeded" => (started, Some((end, Phase::Succeeded))),
            "Failed" => (started, Some((end, Phase::Failed))),
            _ => (started.or(initialized).or(Some(created)), None),
        };
        let grace = SignedDuration::from_secs(number(&metadata["deletionGracePeriodSeconds"]));
        let terminating =
            time(&metadata["deletionTimestamp"]).and_then(|end| end.checked_sub(grace).ok());
        let namespace = object::namespace(&pod);
        let name = object::name(&pod);
        let owner = controller(&pod).map(|owner| ObjectRef {
            namespace: namespace.into(),
            api_version: text(&owner["apiVersion"]).into(),
            kind: text(&owner["kind"]).into(),
            name: text(&owner["name"]).into(),
        });
        Some(Pod {
            uid: text(&metadata["uid"]).into(),
            name: name.into(),
            workload: match &owner {
                Some(owner) => owner_of(owner, &pod, created).unwrap_or_else(|| owner.clone()),
                None => ObjectRef::new(kinds::POD, namespace, name),
            },
            owner,
            created,
            started,
            readiness: transition("Ready").zip(Some(condition(&pod, "Ready")["status"] == "True")),
            // Containers that are stopped for a deletion have not failed.
            finished: finished.filter(|(end, _)| terminating.is_none_or(|start| *end < start)),
            terminating,
        })
    }

    pub fn reference(&self) -> ObjectRef {
        ObjectRef::new(kinds::POD, &self.workload.namespace, &self.name)
    }

    /// Whether the pod is this object or belongs to it.
    pub fn is_part_of(&self, object: &ObjectRef) -> bool {
        self.workload == *object
            || self.owner.as_ref() == Some(object)
            || (object.kind == "Pod" && self.reference() == *object)
    }
}

/// Infers the Deployment of a ReplicaSet, or the CronJob of a Job, from its name. The object itself may be deleted.
fn owner_of(owner: &ObjectRef, pod: &Value, created: Timestamp) -> Option<ObjectRef> {
    let (name, suffix) = owner.name.rsplit_once('-')?;
    let is_schedule =
        |minute: i64| minute.abs_diff(created.as_second() / 60) < MAX_SCHEDULE_DELAY_MINUTES;
    let kind = match owner.kind.as_str() {
        "ReplicaSet"
            if crate::app::deployment_of(&owner.name, &pod["metadata"]["labels"]).is_some() =>
        {
            kinds::DEPLOYMENT
        }
        "Job" if suffix.parse().is_ok_and(is_schedule) => kinds::CRON_JOB,
        _ => return None,
    };
    Some(ObjectRef::new(kind, &owner.namespace, name))
}

impl Life {
    /// Adds a write of the pod. Writes must be added from oldest to newest.
    pub fn add(&mut self, write: &Change) {
        let is_ready = match write.operation {
            Operation::Create => Some(false),
            Operation::Update => write.diff.fields.iter().find_map(|field| {
                let new = field.new.as_deref()?;
                match field.path.as_str() {
                    "status.conditions[Ready].status" => Some(new == "True"),
                    "status.conditions[Ready]" => Some(new.contains(r#""status":"True""#)),
                    _ => None,
                }
            }),
            Operation::Terminate => None,
            Operation::Delete => {
                self.deleted = Some(Deletion {
                    time: write.time,
                    revision: write.revision,
                    namespace: write.object.namespace.clone(),
                    name: write.object.name.clone(),
                    pod: None,
                });
                None
            }
        };
        self.readiness.extend(is_ready.map(|is_ready| (write.time, is_ready)));
        self.readiness.drain(..self.readiness.len().saturating_sub(MAX_TRANSITIONS));
    }

    pub fn last_write(&self) -> Option<Timestamp> {
        let deleted = self.deleted.as_ref().map(|deletion| deletion.time);
        deleted.or(self.readiness.last().map(|(time, _)| *time))
    }
}

impl Track<'_> {
    pub fn deleted(self) -> Option<Timestamp> {
        Some(self.life?.deleted.as_ref()?.time)
    }

    fn readiness(self) -> impl Iterator<Item = (Timestamp, bool)> {
        self.life.into_iter().flat_map(|life| &life.readiness).copied().chain(self.pod.readiness)
    }

    /// The times at which the phase may change, in any order.
    pub fn times(self) -> impl Iterator<Item = Timestamp> {
        let Pod { created, started, finished, terminating, .. } = *self.pod;
        let times = [Some(created), started, finished.map(|(end, _)| end), terminating];
        times.into_iter().flatten().chain(self.readiness().map(|(time, _)| time))
    }

    pub fn phase_at(self, time: Timestamp) -> Phase {
        let pod = self.pod;
        let has_passed = |start: Option<Timestamp>| start.is_some_and(|start| start <= time);
        if let Some((_, phase)) = pod.finished.filter(|(end, _)| *end <= time) {
            phase
        } else if has_passed(pod.terminating) {
            Phase::Terminating
        } else if !has_passed(pod.started) {
            Phase::Pending
        } else {
            // Times in a status have whole seconds. Within one second, the status is the later state.
            let known = self.readiness().filter(|(start, _)| *start <= time);
            match known.max_by_key(|(start, _)| start.as_second()) {
                Some((_, false)) => Phase::NotReady,
                _ => Phase::Running,
            }
        }
    }

    /// The start, end and phase of each part of the pod's life between two times.
    pub fn segments(self, start: Timestamp, end: Timestamp) -> Vec<(Timestamp, Timestamp, Phase)> {
        let end = self.deleted().map_or(end, |deleted| deleted.min(end));
        let start = start.max(self.pod.created).min(end);
        let mut times = Vec::from_iter(self.times().filter(|time| start < *time && *time <= end));
        times.sort();
        let mut segments = vec![(start, end, self.phase_at(start))];
        for time in times {
            let phase = self.phase_at(time);
            if let Some(last) = segments.last_mut().filter(|last| last.2 != phase) {
                last.1 = time;
                segments.push((time, end, phase));
            }
        }
        segments
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Phase::{Failed, NotReady, Pending, Running, Terminating};
    use rkube_wire::diff::Diff;
    use serde_json::json;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(1_800_000_000 + second).unwrap()
    }

    fn pod(mut metadata: Value, status: Value) -> Pod {
        metadata["creationTimestamp"] = json!(at(0));
        Pod::new(json!({"metadata": metadata, "status": status})).unwrap()
    }

    fn phases(pod: &Pod, life: Option<&Life>, start: i64) -> Vec<(i64, i64, Phase)> {
        let second = |time: Timestamp| time.duration_since(at(0)).as_secs();
        let segments = Track { pod, life }.segments(at(start), at(100)).into_iter();
        segments.map(|(start, end, phase)| (second(start), second(end), phase)).collect()
    }

    #[test]
    fn history_adds_readiness_and_deletion_to_the_status() {
        let ready = |status: &str| {
            let ready = json!({"type": "Ready", "status": status, "lastTransitionTime": at(40)});
            let container = json!({"state": {"running": {"startedAt": at(5)}}});
            json!({"phase": "Running", "conditions": [ready], "containerStatuses": [container]})
        };
        let deleting = json!({"deletionTimestamp": at(90), "deletionGracePeriodSeconds": 30});
        let pod = pod(deleting, ready("True"));
        assert_eq!(phases(&pod, None, 10), [(10, 60, Running), (60, 100, Terminating)]);

        let mut life = Life::default();
        for (second, operation, old, new) in [
            (0, Operation::Create, "", ""),
            (8, Operation::Update, "False", "True"),
            (20, Operation::Update, "True", "False"),
            (70, Operation::Delete, "", ""),
        ] {
            let [old, new] = [old, new].map(|status| json!({"status": ready(status)}));
            let diff = Diff::with_status(&old, &new);
            life.add(&Change { time: at(second), operation, diff, ..Change::default() });
        }
        assert_eq!(
            phases(&pod, Some(&life), -10),
            [
                (0, 5, Pending),
                (5, 8, NotReady),
                (8, 20, Running),
                (20, 40, NotReady),
                (40, 60, Running),
                (60, 70, Terminating)
            ]
        );
    }

    #[test]
    fn pod_that_is_stopped_for_its_deletion_has_not_failed() {
        let state = json!({"terminated": {"startedAt": at(0), "finishedAt": at(50)}});
        let status = json!({"phase": "Failed", "containerStatuses": [{"state": state}]});
        assert_eq!(phases(&pod(json!({}), status.clone()), None, 0)[1], (50, 100, Failed));
        let deleted = pod(json!({"deletionTimestamp": at(49)}), status);
        assert_eq!(phases(&deleted, None, 0), [(0, 49, Running), (49, 100, Terminating)]);
    }

    #[test]
    fn workload_is_inferred_from_the_name_of_the_controller() {
        let workload = |kind: &str, name: &str| {
            let owners = json!([{"kind": kind, "name": name, "controller": true}]);
            let metadata =
                json!({"labels": {"pod-template-hash": "5d"}, "ownerReferences": owners});
            pod(metadata, json!({})).workload.to_string()
        };
        assert_eq!(workload("ReplicaSet", "web-a-5d"), "deployment/web-a");
        assert_eq!(workload("ReplicaSet", "web-a"), "replicaset/web-a");
        assert_eq!(workload("Job", "backup-30000000"), "cronjob/backup");
        assert_eq!(workload("Job", "backup-20260101"), "job/backup-20260101");
    }
}
