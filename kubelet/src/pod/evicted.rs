//! The eviction request that is sent to a pod's worker.

use crate::eviction::signal::Pressure;

/// The reason and the grace period of an eviction. Kept containers are [held](super::rules::kept::Hold) instead.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Eviction {
    /// The reason in the pod's status.
    pub reason: &'static str,
    /// The message in the pod's status and in an event.
    pub message: String,
    /// The grace period of its containers.
    pub grace_seconds: i64,
    /// The eviction is caused by node pressure, not by the pod, so a Job need not count it as a failure.
    pub is_disruption: bool,
    /// The pressure that has caused it.
    pub pressure: Option<Pressure>,
}
