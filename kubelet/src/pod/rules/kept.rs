//! The rules of [kept containers](rkube_api::extensions::kept), as pure functions of a pod's [`State`].
//!
//! Each start is a new instance in the runtime, which takes over the [writable layer](crate::pod::execution::layer) and
//! the log of the one before. While all containers are at rest, the pod's sandbox is stopped.
//!
//! # Guarantees
//!
//! - A container is not at rest while its current instance may be running or a start is in flight, whatever its control
//!   requests.
//! - The deadline of a stop never moves to a later time, and remains if the control is withdrawn during the stop.
//! - An eviction only stops the containers: see [`Hold`].
//! - [`State::has_kept_files_in`] includes an instance that is only created, because the layer moves before the start.
//!
//! # Assumptions
//!
//! - [`State::containers`] lists the instances of each container from the oldest to the newest.
//! - The plan does not remove a sandbox that has kept files, unless the pod is deleted.
//! - Deadlines, holds and health exist only in memory. After a restart of the agent, they begin again.

use super::backoff::BackOff;
use crate::eviction::signal::Pressure;
use crate::pod::probes::{Kind, Timing};
use crate::pod::spec::containers::{Role, find, specs};
use crate::pod::state::{State, after, may_run, time};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Probe;
use rkube_api::extensions::kept::{self, Control, Rest};
use rkube_cri::{self as cri, ContainerState};
use std::collections::BTreeMap;

/// The state of a pod's kept containers.
#[derive(Clone, Debug, Default)]
pub struct Kept {
    /// By container name. It is empty for an ordinary pod, and otherwise has every main container.
    controls: BTreeMap<String, Control>,
    /// The end of the grace period of each running instance that its control stops, by ID.
    pub deadlines: BTreeMap<String, Timestamp>,
    pub hold: Option<Hold>,
    /// By container name.
    health: BTreeMap<String, Health>,
}

/// The node has stopped the containers in place of an eviction. Their restart policies apply again once the pressure has
/// ended, or a user has requested a start.
#[derive(Clone, Debug)]
pub struct Hold {
    pub message: String,
    /// `None` if the pod has exceeded its own limit.
    pub pressure: Option<Pressure>,
    /// The end of the grace period.
    pub deadline: Timestamp,
}

/// The results of one instance's probes, counted as Docker counts those of a health check.
#[derive(Clone, Debug, Default)]
struct Health {
    id: String,
    has_passed: bool,
    failures: i32,
    /// The number of whole periods between the start and the last counted failure.
    period: u64,
}

impl State {
    pub fn is_kept(&self) -> bool {
        !self.kept.controls.is_empty()
    }

    pub fn control(&self, container: &str) -> Option<Control> {
        self.kept.controls.get(container).copied()
    }

    /// Reads the pod's controls. A start that they request is not delayed by earlier failures, and reads the pod's
    /// ConfigMaps and Secrets again.
    pub(crate) fn read_controls(&mut self, now: Timestamp) {
        let annotated = kept::controls(&self.pod.metadata);
        let mut controls = BTreeMap::new();
        // One annotation makes all main containers kept ones.
        if !annotated.is_empty() {
            for (spec, _) in specs(&self.pod).filter(|(_, role)| *role == Role::Main) {
                let control = annotated.get(&spec.name).copied().unwrap_or_default();
                controls.insert(spec.name.clone(), control);
            }
        }
        let before = std::mem::replace(&mut self.kept.controls, controls.clone());
        for (name, new) in controls {
            let old = before.get(&name).copied().unwrap_or_default();
            let requests_start = !new.stopped && (old.stopped || new.from > old.from);
            if requests_start {
                self.start_errors.remove(&name);
                self.backoff.insert(name, BackOff::nth(0, now));
                self.kept.hold = None;
                self.sandbox_error = None;
                self.released = false;
                self.prepare_again();
            }
        }
        self.set_stop_deadlines(now);
    }

    pub(crate) fn set_stop_deadlines(&mut self, now: Timestamp) {
        let mut deadlines = BTreeMap::new();
        for instance in self.running() {
            if let Some(deadline) = self.control_deadline(instance, now) {
                deadlines.insert(instance.id.clone(), deadline);
            }
        }
        self.kept.deadlines = deadlines;
    }

    /// The end of the grace period of an instance that its control stops. A shorter grace period ends a stop sooner. A
    /// longer one does not extend it.
    fn control_deadline(&self, instance: &cri::Container, now: Timestamp) -> Option<Timestamp> {
        let control = self.control(&instance.name)?;
        let previous = self.kept.deadlines.get(&instance.id).copied();
        let must_stop = control.stopped || instance.attempt < control.from;
        if !must_stop {
            return previous;
        }
        let grace_seconds = control.grace_seconds.map_or(self.grace_seconds(), i64::from);
        let requested = after(now, grace_seconds);
        Some(previous.map_or(requested, |previous| previous.min(requested)))
    }

    /// Whether a control restarts an exited instance. `None` leaves that to the restart policy.
    pub(crate) fn control_restarts(&self, ended: &cri::Container) -> Option<bool> {
        let control = self.control(&ended.name)?;
        if control.stopped {
            return Some(false);
        }
        let has_failed = ended.exit_code != 0;
        let used_retries = ended.attempt.saturating_sub(control.from);
        if has_failed && used_retries < control.retries {
            return Some(true);
        }
        None
    }

    /// Why a kept container neither runs nor is about to.
    pub fn rest(&self, container: &str) -> Option<Rest> {
        let control = self.control(container)?;
        let current = self.current(container);
        let is_starting = self.in_flight.contains(&format!("start/{container}"));
        if is_starting || current.is_some_and(may_run) {
            return None;
        }
        if control.stopped {
            return Some(Rest::Stopped);
        }
        let current = current?;
        if current.state != ContainerState::Exited || self.restarts_after(Role::Main, current) {
            return None;
        }
        Some(if current.exit_code == 0 { Rest::Completed } else { Rest::Failed })
    }

    /// Whether the pod has kept containers, all of which are at rest.
    pub fn is_resting(&self) -> bool {
        self.is_kept() && self.kept.controls.keys().all(|name| self.rest(name).is_some())
    }

    /// The instances that have the files of the kept containers: of each, the last one that was started.
    pub fn holders(&self) -> impl Iterator<Item = &cri::Container> {
        self.kept.controls.keys().filter_map(|name| {
            let instances = self.containers.get(name)?;
            instances.iter().rfind(|instance| instance.state != ContainerState::Created)
        })
    }

    /// Whether removing a sandbox, and with it its containers, may lose the files of a kept container.
    pub fn has_kept_files_in(&self, sandbox: &str) -> bool {
        let current = self.kept.controls.keys().filter_map(|name| self.current(name));
        self.holders().chain(current).any(|instance| instance.sandbox == sandbox)
    }

    /// Counts the result of a probe. Before the first success, a failure counts only after the start period, and only
    /// once in each period of the readiness probe, the first of which Docker skips.
    pub fn on_health(
        &mut self,
        name: &str,
        id: &str,
        kind: Kind,
        has_passed: bool,
        now: Timestamp,
    ) {
        if kind == Kind::Liveness {
            return;
        }
        let Some(control) = self.control(name) else { return };
        let Some(current) = self.current(name).filter(|current| current.id == id) else { return };
        let Some(probe) = self.readiness_probe(name) else { return };
        let started_at = time(current.started_at).unwrap_or(now);
        let uptime_seconds = now.duration_since(started_at).unsigned_abs().as_secs();
        let period = uptime_seconds / Timing::from(probe).period.as_secs();

        let health = self.kept.health.entry(name.to_owned()).or_default();
        if has_passed || health.id != id {
            *health = Health { id: id.to_owned(), has_passed, ..Health::default() };
        }
        if has_passed {
            return;
        }
        let is_new_period = period > health.period;
        let is_after_start_period = uptime_seconds >= control.start_period_seconds.into();
        if health.has_passed || (is_new_period && is_after_start_period) {
            health.failures = health.failures.saturating_add(1);
            health.period = period;
        }
    }

    fn readiness_probe(&self, container: &str) -> Option<&Probe> {
        let (spec, _) = find(&self.pod, container)?;
        spec.readiness_probe.as_ref()
    }

    fn is_unhealthy(&self, name: &str) -> bool {
        let Some(current) = self.current(name) else { return false };
        let Some(health) = self.kept.health.get(name) else { return false };
        let Some(probe) = self.readiness_probe(name) else { return false };
        let is_about_running_instance = may_run(current) && current.id == health.id;
        is_about_running_instance && health.failures >= probe.failure_threshold.unwrap_or(3)
    }

    /// The type, the status and the reason of each kept container's condition.
    pub fn kept_conditions(&self) -> impl Iterator<Item = (String, bool, Option<&'static str>)> {
        self.kept.controls.keys().map(|name| match self.rest(name) {
            Some(rest) => (kept::key(name), false, Some(rest.as_str())),
            None => (kept::key(name), true, self.is_unhealthy(name).then_some(kept::UNHEALTHY)),
        })
    }
}
