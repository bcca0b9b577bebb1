//! Why and how fast a pod has to leave its node.

/// What a pod's worker is told.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Eviction {
    /// One word for its status.
    pub reason: &'static str,
    /// For its status and an event.
    pub message: String,
    /// How long its containers have to end.
    pub grace_seconds: i64,
    /// The node needs what it uses: it is not the pod's own fault, and a Job need not count it.
    pub is_disruption: bool,
}
