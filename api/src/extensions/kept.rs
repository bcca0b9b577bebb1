//! Kept containers: those that can be stopped and started in their pod, and keep their files, log and address as in
//! Docker. Their pod stays `Running` after they have exited.
//!
//! The annotation [`key`] holds a container's [`Control`], and makes all containers of the pod kept ones. The agent
//! reports each in a pod condition of the same name, which is `False` while the container is at [`Rest`]. Once the pod
//! is terminating, these conditions no longer change.
//!
//! # Guarantees
//!
//! - A pod is at rest only if it has a condition with the [`PREFIX`], and each such condition has the reason of a
//!   [`Rest`]. So an unknown reason counts as running.
//! - The controls of a workload reach its new pods through [`inherit`], without a change of the template.
//!
//! # Assumptions
//!
//! - The API server rejects a malformed control. [`controls`] would read one as the default, which does not stop the
//!   container.
//! - The agent reports the conditions of all kept containers of a pod together. A container without a condition does
//!   not keep its pod from being at rest.

use crate::object::{condition, is_default, list, text};
use k8s_openapi::api::core::v1::PodStatus;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;

/// The prefix of the annotations and the conditions. The container's name follows.
pub const PREFIX: &str = "container.rkube.dev/";

/// The reason in the condition of a running container whose readiness probe has failed by Docker's rules.
pub const UNHEALTHY: &str = "Unhealthy";

/// A Job's condition that is true while all its pods are at rest. Its reason is a [`Rest`].
pub const JOB_EXITED: &str = "rkube.dev/Exited";

type Annotations = BTreeMap<String, String>;

/// The desired state of a kept container.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct Control {
    /// The container must not run.
    #[serde(skip_serializing_if = "is_default")]
    pub stopped: bool,
    /// A run with a lower `restartCount` is stopped and followed by a new one, whatever the restart policy.
    #[serde(skip_serializing_if = "is_default")]
    pub from: u32,
    /// The grace period of a stop that `stopped` or `from` causes, instead of the pod's.
    #[serde(skip_serializing_if = "is_default")]
    pub grace_seconds: Option<u32>,
    /// How often the container is restarted after a failure, counted from `from`, if its policy does not restart it.
    #[serde(skip_serializing_if = "is_default")]
    pub retries: u32,
    /// How long failed probes do not make a new run [`UNHEALTHY`].
    #[serde(skip_serializing_if = "is_default")]
    pub start_period_seconds: u32,
}

/// The name of a container's annotation, and the type of its condition.
pub fn key(container: &str) -> String {
    format!("{PREFIX}{container}")
}

impl Control {
    /// A container's control in the annotations of a pod or a workload.
    pub fn of(object: &Value, container: &str) -> Option<Self> {
        Control::parse(object["metadata"]["annotations"][key(container)].as_str()?)
    }

    /// Parses the value of the annotation.
    pub fn parse(text: &str) -> Option<Self> {
        serde_json::from_str(text).ok()
    }

    /// The value of the annotation.
    pub fn encode(self) -> String {
        serde_json::json!(self).to_string()
    }
}

fn control_annotations(metadata: &ObjectMeta) -> impl Iterator<Item = (&String, &String)> {
    metadata.annotations.iter().flatten().filter(|(key, _)| key.starts_with(PREFIX))
}

/// The controls of a pod by container name. The API server rejects a malformed one.
pub fn controls(pod: &ObjectMeta) -> BTreeMap<String, Control> {
    let mut controls = BTreeMap::new();
    for (key, text) in control_annotations(pod) {
        let container = key[PREFIX.len()..].to_owned();
        controls.insert(container, Control::parse(text).unwrap_or_default());
    }
    controls
}

/// `NAMESPACE/CONTAINER`, which a pod with kept containers has in common with its predecessors. The scheduler gives it
/// their node, and the agent their address.
pub fn lineage(pod: &ObjectMeta, first_container: &str) -> Option<String> {
    let has_kept_containers = control_annotations(pod).next().is_some();
    let namespace = pod.namespace.as_ref()?;
    has_kept_containers.then(|| format!("{namespace}/{first_container}"))
}

/// The annotations of a new pod: those of its template, and the controls of its owner. The controls are not in the
/// template, because a stop must not start a rollout.
pub fn inherit(mut of_template: Option<Annotations>, owner: &ObjectMeta) -> Option<Annotations> {
    for (key, value) in control_annotations(owner) {
        of_template.get_or_insert_default().insert(key.clone(), value.clone());
    }
    of_template
}

/// Why a container neither runs nor is about to. For several containers, the greatest value counts.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Rest {
    /// It has exited with 0.
    Completed,
    /// See [`Control::stopped`].
    Stopped,
    /// It has exited with another code.
    Failed,
}

impl Rest {
    /// The reason in a condition.
    pub fn as_str(self) -> &'static str {
        match self {
            Rest::Completed => "Completed",
            Rest::Stopped => "Stopped",
            Rest::Failed => "Failed",
        }
    }

    /// Parses the reason in a condition.
    pub fn parse(reason: &str) -> Option<Self> {
        let states = [Rest::Completed, Rest::Stopped, Rest::Failed];
        states.into_iter().find(|state| state.as_str() == reason)
    }

    /// The greatest of the states. `None` if there is no state, or one that is not at rest.
    pub fn of_all(states: impl IntoIterator<Item = Option<Rest>>) -> Option<Self> {
        let states: Option<Vec<Rest>> = states.into_iter().collect();
        states?.into_iter().max()
    }

    /// Whether the state is no failure.
    pub fn is_idle(self) -> bool {
        self != Rest::Failed
    }

    /// Like [`Rest::of_pod`], given the type and the reason of each of the pod's conditions.
    pub fn of_conditions<'a>(conditions: impl Iterator<Item = (&'a str, &'a str)>) -> Option<Self> {
        let of_containers = conditions.filter(|(kind, _)| kind.starts_with(PREFIX));
        Rest::of_all(of_containers.map(|(_, reason)| Rest::parse(reason)))
    }

    /// The state that the agent reports for one container of a pod.
    pub fn of_container(pod: &Value, container: &str) -> Option<Self> {
        Rest::parse(text(&condition(pod, &key(container))["reason"]))
    }

    /// The state of a pod whose containers are all at rest. It then has no address, host ports or resources.
    pub fn of_pod(pod: &Value) -> Option<Self> {
        let conditions = list(&pod["status"]["conditions"]).iter();
        Rest::of_conditions(conditions.map(|c| (text(&c["type"]), text(&c["reason"]))))
    }

    /// The state of a workload whose controls stop all its containers, or of a Job whose pods are all at rest.
    pub fn of_workload(workload: &Value) -> Option<Self> {
        let containers = list(&workload["spec"]["template"]["spec"]["containers"]).iter();
        let states = containers.map(|container| {
            let control = Control::of(workload, text(&container["name"]))?;
            control.stopped.then_some(Rest::Stopped)
        });
        let by_controls = Rest::of_all(states);
        let by_job_condition = Rest::parse(text(&condition(workload, JOB_EXITED)["reason"]));
        by_controls.or(by_job_condition)
    }

    /// Like [`Rest::of_pod`].
    pub fn of_status(status: Option<&PodStatus>) -> Option<Self> {
        let conditions = status?.conditions.iter().flatten();
        Rest::of_conditions(
            conditions.map(|c| (&*c.type_, c.reason.as_deref().unwrap_or_default())),
        )
    }
}
