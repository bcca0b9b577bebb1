//! Scheduler profiles: the settings for the pods of one `schedulerName`. All profiles share one queue and one snapshot.

use crate::scoring::{Resource, ScoringStrategy};
use k8s_openapi::api::core::v1::TopologySpreadConstraint;
use rkube_api::affinity::NodeTerm;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

/// The scheduler name of pods that do not specify one.
pub const DEFAULT_SCHEDULER: &str = "default-scheduler";

/// The default of [`Profile::bind_timeout`].
const BIND_TIMEOUT: Duration = Duration::from_secs(600);

static DEFAULT: LazyLock<Arc<Profile>> = LazyLock::new(Arc::default);

/// The settings for the pods of one `schedulerName`. `Default` gives those used without a configuration file.
#[derive(Clone, Debug, PartialEq)]
pub struct Profile {
    /// The `schedulerName`. It is also the source component of its pods' events.
    pub name: Arc<str>,
    /// Stop searching once this percentage of all nodes is found feasible. `None` uses the global setting.
    pub percentage_of_nodes_to_score: Option<u8>,
    /// Score weights in the order of the plugin list. `None` uses each plugin's default weight.
    pub weights: Option<Box<[i64]>>,
    /// Bit mask of the plugins whose filter is disabled, by position in the plugin list.
    pub filters_off: u32,
    /// Whether an unschedulable pod may preempt others (`DefaultPreemption`).
    pub preempts: bool,
    /// The scoring strategy of `NodeResourcesFit`. `None` uses the mean of free CPU and memory.
    pub scoring_strategy: Option<ScoringStrategy>,
    /// Resources that the `NodeResourcesFit` filter ignores, by name or by `GROUP/` prefix.
    pub ignored_resources: Vec<String>,
    /// The resources that `NodeResourcesBalancedAllocation` balances. `None` means CPU and memory.
    pub balanced_resources: Option<Vec<Resource>>,
    /// The score weight of existing pods' required affinity terms.
    pub hard_pod_affinity_weight: i64,
    /// Whether existing pods' preferred terms are ignored for incoming pods that have no pod affinity.
    pub ignore_preferred_terms_of_existing_pods: bool,
    /// Required node affinity added to every pod: one of these terms must match.
    pub added_required_nodes: Option<Vec<NodeTerm>>,
    /// Preferred node affinity added to every pod.
    pub added_preferred_nodes: Vec<(i64, NodeTerm)>,
    /// Whether to prefer nodes that run few pods of the same controller.
    pub spreads_by_controller: bool,
    /// How long an assumed pod waits for its PVCs to be bound.
    pub bind_timeout: Duration,
    /// Topology spread constraints for pods that specify none.
    pub default_constraints: Vec<TopologySpreadConstraint>,
}

impl Profile {
    /// The default profile under the given name.
    pub fn named(name: &str) -> Self {
        Profile {
            name: name.into(),
            percentage_of_nodes_to_score: None,
            weights: None,
            filters_off: 0,
            preempts: true,
            scoring_strategy: None,
            ignored_resources: Vec::new(),
            balanced_resources: None,
            hard_pod_affinity_weight: 1,
            ignore_preferred_terms_of_existing_pods: false,
            added_required_nodes: None,
            added_preferred_nodes: Vec::new(),
            spreads_by_controller: true,
            bind_timeout: BIND_TIMEOUT,
            default_constraints: Vec::new(),
        }
    }

    /// The shared instance of the default profile.
    pub fn shared_default() -> Arc<Profile> {
        DEFAULT.clone()
    }

    /// Whether the `NodeResourcesFit` filter ignores the resource.
    pub fn ignores_resource(&self, name: &str) -> bool {
        self.ignored_resources.iter().any(|ignored| {
            if ignored.ends_with('/') {
                name.starts_with(ignored.as_str())
            } else {
                name == ignored
            }
        })
    }
}

impl Default for Profile {
    fn default() -> Self {
        Profile::named(DEFAULT_SCHEDULER)
    }
}
