//! A run of a container that starts only once its client is connected, and whose streams the node relays unchanged.
//!
//! The client annotates the pod, and requests `attach` with [`RUN_PARAMETER`] before the run starts. If no client has
//! connected after [`CLIENT_TIMEOUT`], the run starts without one, and its input is empty.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// An annotation of a pod: an [`AttachedRun`] in JSON. It concerns no other run, so it may stay.
pub const ATTACHED_RUN: &str = "rkube.dev/attached-run";
/// The query parameter of `pods/attach` with the [`AttachedRun::attempt`]. The request fails if that run has begun.
pub const RUN_PARAMETER: &str = "run";
pub const CLIENT_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct AttachedRun {
    pub container: String,
    /// The `restartCount` that the run will have.
    pub attempt: u32,
    /// Whether the client provides the input.
    pub stdin: bool,
}

impl AttachedRun {
    /// `None` if the annotation is invalid, or concerns another run.
    pub fn of(pod: &ObjectMeta, container: &str, attempt: u32) -> Option<Self> {
        let text = crate::object::typed::find_annotation(pod, ATTACHED_RUN)?;
        let run: AttachedRun = serde_json::from_str(text).ok()?;
        (run.container == container && run.attempt == attempt).then_some(run)
    }

    /// The value of the annotation.
    pub fn encode(&self) -> String {
        serde_json::json!(self).to_string()
    }
}
