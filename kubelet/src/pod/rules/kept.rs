//! The rules of [kept containers](rkube_api::extensions::kept), as pure functions of a pod's [`State`].
//!
//! Each start is a new instance in the runtime, which takes over the [writable layer](crate::pod::execution::layer) and the log of the
//! one before. While all containers are at rest, the pod's sandbox is stopped.

use super::backoff::BackOff;
use crate::pod::probes::{Kind, Timing};
use crate::pod::spec::containers::{Role, find, specs};
use crate::pod::state::{State, after, may_run, time};
use jiff::Timestamp;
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
    /// By container name.
    health: BTreeMap<String, Health>,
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
        let mut controls = kept::controls(&self.pod.metadata);
        if !controls.is_empty() {
            let mains = specs(&self.pod).filter(|(_, role)| *role == Role::Main);
            let all = mains
                .map(|(c, _)| (c.name.clone(), controls.get(&c.name).copied().unwrap_or_default()));
            controls = all.collect();
        }
        let before = std::mem::replace(&mut self.kept.controls, controls.clone());
        for (name, new) in controls {
            let old = before.get(&name).copied().unwrap_or_default();
            if !new.stopped && (old.stopped || new.from > old.from) {
                self.start_errors.remove(&name);
                self.backoff.insert(name, BackOff::nth(0, now));
                (self.sandbox_error, self.released) = (None, false);
                self.prepare_again();
            }
        }
        self.set_stop_deadlines(now);
    }

    /// A shorter grace period ends a stop sooner. A longer one does not extend it.
    pub(crate) fn set_stop_deadlines(&mut self, now: Timestamp) {
        let deadline = |instance: &cri::Container| {
            let control = self.control(&instance.name)?;
            let until = after(now, control.grace_seconds.map_or(self.grace_seconds(), i64::from));
            let until = (control.stopped || instance.attempt < control.from).then_some(until);
            let earliest =
                until.into_iter().chain(self.kept.deadlines.get(&instance.id).copied()).min();
            Some((instance.id.clone(), earliest?))
        };
        self.kept.deadlines = self.running().filter_map(deadline).collect();
    }

    /// Whether a control restarts an exited instance. `None` leaves that to the restart policy.
    pub(crate) fn control_restarts(&self, ended: &cri::Container) -> Option<bool> {
        let control = self.control(&ended.name)?;
        let is_retried =
            ended.exit_code != 0 && ended.attempt.saturating_sub(control.from) < control.retries;
        (control.stopped || is_retried).then_some(!control.stopped)
    }

    /// Why a kept container neither runs nor is about to.
    pub fn rest(&self, container: &str) -> Option<Rest> {
        let control = self.control(container)?;
        match self.current(container) {
            Some(current) if may_run(current) => None,
            _ if self.in_flight.contains(&format!("start/{container}")) => None,
            _ if control.stopped => Some(Rest::Stopped),
            Some(c) if c.state == ContainerState::Exited && !self.restarts_after(Role::Main, c) => {
                Some(if c.exit_code == 0 { Rest::Completed } else { Rest::Failed })
            }
            _ => None,
        }
    }

    /// Whether the pod has kept containers, all of which are at rest.
    pub fn is_resting(&self) -> bool {
        self.is_kept() && self.kept.controls.keys().all(|name| self.rest(name).is_some())
    }

    /// The instances that have the files of the kept containers: of each, the last one that was started.
    pub fn holders(&self) -> impl Iterator<Item = &cri::Container> {
        let instances = self.kept.controls.keys().filter_map(|name| self.containers.get(name));
        instances.filter_map(|all| all.iter().rfind(|c| c.state != ContainerState::Created))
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
        let current = self.current(name).filter(|c| c.id == id && kind != Kind::Liveness);
        let probe = find(&self.pod, name).and_then(|(spec, _)| spec.readiness_probe.as_ref());
        let (Some(control), Some(current), Some(probe)) = (self.control(name), current, probe)
        else {
            return;
        };
        let uptime =
            now.duration_since(time(current.started_at).unwrap_or(now)).unsigned_abs().as_secs();
        let period = uptime / Timing::from(probe).period.as_secs();
        let health = self.kept.health.entry(name.to_owned()).or_default();
        if has_passed || health.id != id {
            *health = Health { id: id.to_owned(), has_passed, ..Health::default() };
        }
        let is_due = period > health.period && uptime >= control.start_period_seconds.into();
        if !has_passed && (health.has_passed || is_due) {
            (health.failures, health.period) = (health.failures.saturating_add(1), period);
        }
    }

    fn is_unhealthy(&self, name: &str) -> bool {
        let running = self.current(name).filter(|current| may_run(current));
        let health = self.kept.health.get(name).filter(|h| running.is_some_and(|c| c.id == h.id));
        let probe = find(&self.pod, name).and_then(|(spec, _)| spec.readiness_probe.as_ref());
        health
            .zip(probe)
            .is_some_and(|(h, probe)| h.failures >= probe.failure_threshold.unwrap_or(3))
    }

    /// The type, the status and the reason of each kept container's condition.
    pub fn kept_conditions(&self) -> impl Iterator<Item = (String, bool, Option<&'static str>)> {
        self.kept.controls.keys().map(|name| match self.rest(name) {
            Some(rest) => (kept::key(name), false, Some(rest.as_str())),
            None => (kept::key(name), true, self.is_unhealthy(name).then_some(kept::UNHEALTHY)),
        })
    }
}
