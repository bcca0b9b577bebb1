//! The TaintToleration plugin: filters and scores nodes by their taints.

use super::interface::Plugin;
use crate::node::{NodeState, tolerated};
use crate::pod::PodInfo;
use crate::reason::{ClusterEvents, Explain, Summary};
use std::fmt;

/// Rejects a node with a `NoSchedule` or `NoExecute` taint that the pod does not tolerate. `PreferNoSchedule` taints
/// lower the score.
#[derive(Clone, Debug, Default)]
pub struct TaintToleration;

/// A taint that the pod does not tolerate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Untolerated {
    pub key: String,
    /// The taint's value, which may be empty.
    pub value: String,
}

impl Plugin for TaintToleration {
    type Reason = Untolerated;
    const WEIGHT: i64 = 3;
    const IGNORES_RUNNING_PODS: bool = true;

    fn filter(&self, pod: &PodInfo, node: &NodeState) -> Result<(), Untolerated> {
        match node.untolerated(&pod.tolerations) {
            Some(taint) => Err(Untolerated {
                key: taint.key.clone(),
                value: taint.value.clone().unwrap_or_default(),
            }),
            None => Ok(()),
        }
    }

    fn score(&self, pod: &PodInfo, node: &NodeState) -> i64 {
        let soft = node.taints.iter().filter(|t| t.effect == "PreferNoSchedule");
        -(soft.filter(|t| !tolerated(&pod.tolerations, t)).count() as i64)
    }
}

impl Explain for Untolerated {
    fn summarize(&self, summary: &mut Summary) {
        summary.count("node(s) had untolerated taint(s)");
    }

    fn helped_by(&self) -> ClusterEvents {
        ClusterEvents::NODE_CHANGED
    }
}

impl fmt::Display for Untolerated {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "untolerated taint {{{}: {}}}", self.key, self.value)
    }
}
