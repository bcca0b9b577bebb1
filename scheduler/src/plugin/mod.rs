//! The scheduler's plugins. Each is one type with its filter, its score, its weight, and the reason shown to users when
//! a pod does not fit.
//!
//! To add one, write a file with a type that implements [`Plugin`], and name it twice here: under `mod`, and in the
//! list at the end.

pub mod balanced_allocation;
pub mod controller_spread;
pub mod dynamic_resources;
pub mod host_ports;
pub mod image_locality;
pub mod inter_pod_affinity;
mod interface;
pub mod node_affinity;
pub mod node_resources_fit;
pub mod node_unschedulable;
pub mod node_volume_limits;
pub mod pod_topology_spread;
pub mod taint_toleration;
pub mod volume_binding;
pub mod volume_group;
pub mod volume_restrictions;
pub mod volume_zone;

use crate::devices::claim::Reservation;
use crate::node::NodeState;
use crate::pod::PodInfo;
use crate::reason::{ClusterEvents, Explain, Summary};
use crate::scoring;
use crate::snapshot::Snapshot;
use crate::volumes::Choice;
use std::any::TypeId;
use std::fmt;

pub use interface::{Change, Plugin};

/// Generates [`Plugins`] and [`Reason`] from the list. All calls are static, because they run for each pod and node.
macro_rules! plugins {
    ($($module:ident::$Plugin:ident = $name:literal,)+) => {
        /// All plugins, prepared for one pod.
        #[derive(Clone, Debug)]
        pub struct Plugins {
            $($module: $module::$Plugin,)+
        }

        /// Why a pod does not fit a node: the reason of the first plugin that rejects it.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub enum Reason {
            $(
                #[doc = concat!("From [`", stringify!($Plugin), "`]($module::$Plugin).")]
                $Plugin(<$module::$Plugin as Plugin>::Reason),
            )+
        }

        /// The index of each plugin in the list.
        #[derive(Clone, Copy)]
        enum PluginIndex {
            $($Plugin,)+
        }

        /// All plugins in their order.
        pub fn listed() -> Vec<Listed> {
            let never = TypeId::of::<!>();
            vec![$(Listed {
                name: $name,
                filters: TypeId::of::<<$module::$Plugin as Plugin>::Reason>() != never,
                weight: $module::$Plugin::WEIGHT,
            },)+]
        }

        /// The raw score of each plugin for one node, up to the last one that has a score.
        pub type Scores = [i64; SCORED];

        /// [`Plugin::WEIGHT`] of each plugin.
        pub const WEIGHTS: &[i64] = &[$($module::$Plugin::WEIGHT,)+];

        /// Which plugins have a score that is to be normalized.
        pub const NORMALIZED: &[bool] =
            &[$($module::$Plugin::NORMALIZE && $module::$Plugin::WEIGHT != 0,)+];

        /// The factor that scales each plugin's scores to [`scoring::BEST`].
        pub const SCALES: &[i64] = &[$(scoring::BEST / $module::$Plugin::BEST,)+];

        impl Plugins {
            /// Prepares all plugins for a pod.
            pub fn prepare(pod: &PodInfo, snapshot: &Snapshot) -> Self {
                Plugins { $($module: Plugin::prepare(pod, snapshot),)+ }
            }

            /// See [`Plugin::pre_filter_failure`].
            pub fn pre_filter_failure(&self, pod: &PodInfo) -> Option<Reason> {
                $(if is_on(pod, PluginIndex::$Plugin) && let Some(reason) = self.$module.pre_filter_failure().map(Reason::$Plugin) {
                    return Some(reason);
                })+
                None
            }

            /// See [`Plugin::adjust`].
            pub fn adjust(&mut self, pod: &PodInfo, change: Change<'_>, snapshot: &Snapshot) {
                $(self.$module.adjust(pod, change, snapshot);)+
            }

            /// Whether the pod fits the node.
            #[inline]
            pub fn filter(&self, pod: &PodInfo, node: &NodeState) -> Result<(), Reason> {
                if pod.profile.filters_off != 0 {
                    return self.filter_by_some(pod, node);
                }
                $(self.$module.filter(pod, node).map_err(Reason::$Plugin)?;)+
                Ok(())
            }

            /// Like `filter`, but skips the filters that the pod's profile disables.
            fn filter_by_some(&self, pod: &PodInfo, node: &NodeState) -> Result<(), Reason> {
                $(if is_on(pod, PluginIndex::$Plugin) {
                    self.$module.filter(pod, node).map_err(Reason::$Plugin)?;
                })+
                Ok(())
            }

            /// Runs every filter. Returns the set of those that reject the node as a bit mask, and their reasons.
            pub(crate) fn failures(&self, pod: &PodInfo, node: &NodeState) -> (u32, Vec<Reason>) {
                let mut filters = 0;
                let mut reasons = Vec::new();
                $(if is_on(pod, PluginIndex::$Plugin)
                    && let Err(reason) = self.$module.filter(pod, node).map_err(Reason::$Plugin)
                {
                    filters |= 1 << PluginIndex::$Plugin as u32;
                    reasons.push(reason);
                })+
                (filters, reasons)
            }

            /// See [`Plugin::is_local`].
            pub fn are_local(&self) -> bool {
                $(self.$module.is_local())&&+
            }

            /// Scores the node with each plugin.
            #[inline]
            pub fn scores(&self, pod: &PodInfo, node: &NodeState) -> Scores {
                let all = [$(self.$module.score(pod, node),)+];
                std::array::from_fn(|k| all[k])
            }

            /// Whether the node passes the filters that ignore running pods.
            pub fn node_allows(pod: &PodInfo, node: &NodeState, snapshot: &Snapshot) -> bool {
                $(
                    (!$module::$Plugin::IGNORES_RUNNING_PODS
                        || !is_on(pod, PluginIndex::$Plugin)
                        || $module::$Plugin::prepare(pod, snapshot).filter(pod, node).is_ok())
                )&&+
            }
        }

        impl fmt::Display for Reason {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                match self {
                    $(Reason::$Plugin(reason) => reason.fmt(f),)+
                }
            }
        }

        impl Explain for Reason {
            fn summarize(&self, summary: &mut Summary) {
                match self {
                    $(Reason::$Plugin(reason) => reason.summarize(summary),)+
                }
            }

            fn helped_by(&self) -> ClusterEvents {
                match self {
                    $(Reason::$Plugin(reason) => reason.helped_by(),)+
                }
            }
        }
    };
}

/// Plugins from this index on have no score.
const SCORED: usize = {
    let mut end = WEIGHTS.len();
    while end > 0 && WEIGHTS[end - 1] == 0 {
        end -= 1;
    }
    end
};

/// The properties of a plugin that a profile can configure.
#[derive(Clone, Copy, Debug)]
pub struct Listed {
    /// Its name in Kubernetes. Two plugins that together implement one upstream plugin share it.
    pub name: &'static str,
    /// Whether it has a filter.
    pub filters: bool,
    /// [`Plugin::WEIGHT`]
    pub weight: i64,
}

/// Whether the pod's profile enables the plugin's filter.
fn is_on(pod: &PodInfo, plugin: PluginIndex) -> bool {
    pod.profile.filters_off & (1 << plugin as u32) == 0
}

// Each with its name in Kubernetes. The first filter that rejects a node gives the reason, so cheap and long-lived ones
// come first.
plugins! {
    node_unschedulable::NodeUnschedulable = "NodeUnschedulable",
    taint_toleration::TaintToleration = "TaintToleration",
    node_affinity::NodeAffinity = "NodeAffinity",
    host_ports::HostPorts = "NodePorts",
    node_resources_fit::NodeResourcesFit = "NodeResourcesFit",
    balanced_allocation::BalancedAllocation = "NodeResourcesBalancedAllocation",
    image_locality::ImageLocality = "ImageLocality",
    controller_spread::ControllerSpread = "PodTopologySpread",
    pod_topology_spread::PodTopologySpread = "PodTopologySpread",
    inter_pod_affinity::InterPodAffinity = "InterPodAffinity",
    volume_group::VolumeGroup = "VolumeBinding",
    volume_restrictions::VolumeRestrictions = "VolumeRestrictions",
    node_volume_limits::NodeVolumeLimits = "NodeVolumeLimits",
    volume_zone::VolumeZone = "VolumeZone",
    volume_binding::VolumeBinding = "VolumeBinding",
    dynamic_resources::DynamicResources = "DynamicResources",
}

impl Plugins {
    /// The volumes chosen for the pod's unbound claims on a feasible node.
    pub(crate) fn volumes(&self, pod: &PodInfo, node: &NodeState) -> Vec<Choice> {
        if is_on(pod, PluginIndex::VolumeBinding) {
            self.volume_binding.choices(node)
        } else {
            Vec::new()
        }
    }

    /// The allocations of the pod's resource claims on a feasible node.
    pub(crate) fn devices(&self, pod: &PodInfo, node: &NodeState) -> Vec<Reservation> {
        if is_on(pod, PluginIndex::DynamicResources) {
            self.dynamic_resources.on(node).unwrap_or_default()
        } else {
            Vec::new()
        }
    }
}
