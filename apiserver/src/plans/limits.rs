//! The limits of plans.

use std::time::Duration;

/// The limits of the plans on one member.
#[derive(Clone, Copy, Debug)]
pub struct PlanLimits {
    /// The maximum number of plans at once, besides one of an administrator. Each has one thread, and each user has at most one.
    pub concurrent: usize,
    /// How long a new plan waits for a slot. It exceeds `idle_timeout`, so that an abandoned plan causes no error.
    pub queue_timeout: Duration,
    /// How long a plan lives without a request in flight.
    pub idle_timeout: Duration,
    /// How long a plan keeps its slot while another user waits. It is less than `queue_timeout`.
    pub contended_lifetime: Duration,
    /// How long a plan lives at most.
    pub lifetime: Duration,
    /// The maximum number of changes to objects, including those of controllers.
    pub writes: usize,
    /// The maximum total size of the JSON of those changes.
    pub bytes: usize,
}

impl Default for PlanLimits {
    fn default() -> Self {
        PlanLimits {
            concurrent: 2,
            queue_timeout: Duration::from_secs(20),
            idle_timeout: Duration::from_secs(15),
            contended_lifetime: Duration::from_secs(15),
            lifetime: Duration::from_secs(120),
            writes: 50_000,
            bytes: 128 << 20,
        }
    }
}
