//! A pod under examination, and its containers.

use super::logs::excerpt;
use crate::cluster::Cluster;
use crate::finding::Log;
use crate::remedy::Workload;
use jiff::SignedDuration;
use rkube_api::extensions::kept::Control;
use rkube_api::object::{is_sidecar, list, name, namespace, number, text};
use serde_json::Value;
use std::fmt;

/// The user for an image that specifies none, by the convention of distroless images.
pub const UNPRIVILEGED_USER: u32 = 65532;

/// A pod under examination.
pub struct Case<'c, 'a> {
    pub cluster: &'c Cluster<'a>,
    pub pod: &'a Value,
    pub workload: Workload<'a>,
    /// The pod's events, newest first.
    pub events: Vec<&'a Value>,
}

impl<'a> Case<'_, 'a> {
    pub fn namespace(&self) -> &'a str {
        namespace(self.pod)
    }

    /// The newest event with one of these reasons.
    pub fn event(&self, reasons: &[&str]) -> Option<&'a Value> {
        self.events.iter().copied().find(|event| reasons.contains(&text(&event["reason"])))
    }

    pub fn age(&self) -> SignedDuration {
        self.cluster.age(&self.pod["metadata"]["creationTimestamp"])
    }
}

/// A container's spec and status.
#[derive(Clone, Copy)]
pub struct Container<'a> {
    pub spec: &'a Value,
    pub status: &'a Value,
    /// Whether the container must finish before the others start. A sidecar does not.
    pub is_init: bool,
    /// The number of the last run that a user has requested. Earlier runs of a kept container are ignored.
    first_run: i64,
}

impl<'a> Container<'a> {
    /// The init containers and containers of a pod.
    pub fn all(pod: &'a Value) -> impl Iterator<Item = Container<'a>> {
        let lists =
            [("initContainers", "initContainerStatuses"), ("containers", "containerStatuses")];
        lists.into_iter().flat_map(move |(specs, statuses)| {
            list(&pod["spec"][specs]).iter().map(move |spec| {
                let status =
                    list(&pod["status"][statuses]).iter().find(|s| s["name"] == spec["name"]);
                let is_init = specs == "initContainers" && !is_sidecar(spec);
                let first_run = Control::of(pod, text(&spec["name"])).map_or(0, |c| c.from.into());
                Container { spec, status: status.unwrap_or(&Value::Null), is_init, first_run }
            })
        })
    }

    pub fn name(self) -> &'a str {
        text(&self.spec["name"])
    }

    /// The state `waiting`, `running` or `terminated`, or null.
    pub fn state(self, state: &str) -> &'a Value {
        &self.status["state"][state]
    }

    pub fn waiting_reason(self) -> &'a str {
        text(&self.state("waiting")["reason"])
    }

    pub fn waiting_message(self) -> &'a str {
        text(&self.state("waiting")["message"])
    }

    /// The current or else the previous termination, or null.
    pub fn last_exit(self) -> &'a Value {
        match self.state("terminated") {
            Value::Null
                if self.first_run > 0
                    && self.restarts() == 0
                    && self.waiting_reason() != "CrashLoopBackOff" =>
            {
                &Value::Null
            }
            Value::Null => &self.status["lastState"]["terminated"],
            exit => exit,
        }
    }

    pub fn restarts(self) -> i64 {
        (number(&self.status["restartCount"]) - self.first_run).max(0)
    }

    pub fn limit(self, resource: &str) -> &'a Value {
        &self.spec["resources"]["limits"][resource]
    }

    pub fn is_ready(self) -> bool {
        self.status["ready"] == true
    }

    pub fn is_running(self) -> bool {
        !self.state("running").is_null()
    }

    pub fn has_succeeded(self) -> bool {
        self.state("terminated")["exitCode"] == 0
    }

    pub fn is_being_created(self) -> bool {
        self.status.is_null()
            || matches!(self.waiting_reason(), "ContainerCreating" | "PodInitializing")
    }

    /// A field of the container's security context, or else of the pod's.
    pub fn security(self, pod: &'a Value, field: &str) -> &'a Value {
        match &self.spec["securityContext"][field] {
            Value::Null => &pod["spec"]["securityContext"][field],
            value => value,
        }
    }

    /// The log of the current run.
    pub fn log(self, case: &Case<'_, 'a>) -> Option<&'a str> {
        case.cluster.log(case.pod, self.name(), false)
    }

    /// The log of the run that [`Container::last_exit`] describes.
    pub fn exit_log(self, case: &Case<'_, 'a>) -> Option<&'a str> {
        let read = |previous| {
            case.cluster.log(case.pod, self.name(), previous).filter(|log| !log.is_empty())
        };
        // The container may have restarted or exited since its status was written.
        read(self.is_running()).or_else(|| {
            if case.cluster.is_loading() || self.restarts() == 0 {
                None
            } else {
                read(!self.is_running())
            }
        })
    }

    pub fn excerpt(self, case: &Case, log: Option<&str>) -> Option<Log> {
        excerpt(name(case.pod), self.name(), log?)
    }

    /// The newest event about the container with a reason and a part of a message.
    pub fn event(self, case: &Case<'_, 'a>, reason: &str, part: &str) -> Option<&'a Value> {
        let field = format!("{{{}}}", self.name());
        case.events.iter().copied().find(|event| {
            let path = text(&event["involvedObject"]["fieldPath"]);
            event["reason"] == reason
                && text(&event["message"]).contains(part)
                && (path.is_empty() || path.ends_with(&field))
        })
    }
}

impl fmt::Display for Container<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}container {}", if self.is_init { "init " } else { "" }, self.name())
    }
}
