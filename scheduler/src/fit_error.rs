//! Explains why a pod is unschedulable: upstream's summary, followed by details for each node.

use crate::plugin::Reason;
use crate::reason::{ClusterEvents, Explain, Summary};
use rkube_runtime::ObjectKey;
use std::fmt::Write;
use std::sync::Arc;

/// The maximum number of nodes that a message lists individually: about two terminal lines.
const MAX_LISTED_NODES: usize = 10;
/// The size limit of a message. Events hold 1,024 characters.
const MAX_MESSAGE_BYTES: usize = 1000;

/// Why a pod fits no node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FitError {
    /// The nodes that failed a filter.
    pub nodes: FailedNodes,
    /// A reason that applies to all nodes alike.
    pub everywhere: Option<Reason>,
    /// The nominated node, which the pod gets once the victims there have terminated.
    pub nominated: Option<Arc<str>>,
    /// The lower-priority pods that are preempted.
    pub evicted: Vec<ObjectKey>,
}

/// The nodes that a pod does not fit: the count per reason, and the first few nodes in name order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FailedNodes {
    count: usize,
    summary: Summary,
    first: Vec<(Arc<str>, Reason)>,
}

impl FailedNodes {
    /// Builds the list for `count` nodes. `by_name` must be sorted by node name.
    pub(crate) fn new(
        by_name: impl Iterator<Item = (Arc<str>, Reason)>,
        summary: Summary,
        count: usize,
    ) -> Self {
        FailedNodes { count, summary, first: by_name.take(MAX_LISTED_NODES).collect() }
    }

    /// Each of upstream's reasons, and the number of nodes to which it applies.
    pub fn reasons(&self) -> impl Iterator<Item = (&str, usize)> {
        self.summary.counts()
    }

    /// The number of nodes.
    pub fn len(&self) -> usize {
        self.count
    }

    /// Whether there are no nodes at all.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }
}

impl FitError {
    /// The error for a pod that fits none of the `nodes` nodes, all for the same reason.
    pub(crate) fn everywhere(reason: Reason, nodes: usize) -> Self {
        let nodes = FailedNodes { count: nodes, ..FailedNodes::default() };
        FitError { nodes, everywhere: Some(reason), ..FitError::default() }
    }

    /// The cluster events that may make the pod schedulable.
    pub fn helped_by(&self) -> ClusterEvents {
        if self.nodes.is_empty() {
            return ClusterEvents::NODE_CHANGED;
        }
        if let Some(reason) = &self.everywhere {
            return reason.helped_by();
        }
        self.nodes.summary.helped_by()
    }

    /// The message for the `PodScheduled` condition and the event: the summary, then details for each node up to the
    /// size limit.
    pub fn message(&self) -> String {
        if self.nodes.is_empty() {
            return "no nodes available to schedule pods".into();
        }
        if let Some(reason) = &self.everywhere {
            return format!("0/{} nodes are available: {reason}.", self.nodes.len());
        }
        let mut summary = self.nodes.summary.texts();
        summary.sort();
        let mut out =
            format!("0/{} nodes are available: {}.", self.nodes.len(), summary.join(", "));
        if let Some(node) = &self.nominated {
            out.push_str(&self.preemption(node));
        }
        let mut named = 0;
        for (name, reason) in &self.nodes.first {
            let next = format!("{name}: {reason}");
            if out.len() + next.len() > MAX_MESSAGE_BYTES {
                break;
            }
            out.push_str(if named == 0 { " " } else { ", " });
            out.push_str(&next);
            named += 1;
        }
        if named < self.nodes.len() {
            // Writing to a string can't fail.
            let _ = write!(out, ", and {} more", self.nodes.len() - named);
        }
        out
    }

    /// Describes the preemption that the pod waits for on its nominated node.
    fn preemption(&self, node: &str) -> String {
        let more = self.evicted.len().saturating_sub(MAX_LISTED_NODES);
        let mut names: Vec<String> =
            self.evicted.iter().take(MAX_LISTED_NODES).map(ToString::to_string).collect();
        if more > 0 {
            names.push(format!("{more} more"));
        }
        match names.as_slice() {
            [] => format!(" Waiting for lower-priority pods to terminate on {node}."),
            names => format!(" Preempting {} on {node}.", names.join(", ")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plugin::node_resources_fit::Shortage;
    use crate::plugin::taint_toleration::Untolerated;
    use rkube_api::quantity::Quantity;

    fn error_for(nodes: Vec<(Arc<str>, Reason)>) -> FitError {
        let mut summary = Summary::default();
        nodes.iter().for_each(|(_, reason)| summary.add(reason));
        let count = nodes.len();
        let nodes = FailedNodes::new(nodes.into_iter(), summary, count);
        FitError { nodes, ..FitError::default() }
    }

    fn short(by: &str) -> Reason {
        let list = vec![("cpu".into(), Quantity::parse(by).unwrap())];
        Reason::NodeResourcesFit(Shortage::Insufficient(list))
    }

    #[test]
    fn message_has_a_summary_and_per_node_reasons() {
        let taint = Reason::TaintToleration(Untolerated { key: "k".into(), value: "v".into() });
        let error = error_for(vec![
            ("node-1".into(), taint),
            ("node-2".into(), short("250m")),
            ("node-3".into(), short("1")),
        ]);
        assert_eq!(
            error.message(),
            "0/3 nodes are available: 1 node(s) had untolerated taint(s), 2 Insufficient cpu. \
             node-1: untolerated taint {k: v}, node-2: cpu short by 250m, node-3: cpu short by 1"
        );
        assert!(
            error.helped_by().intersects(ClusterEvents::CAPACITY_FREED)
                && error.helped_by().intersects(ClusterEvents::NODE_CHANGED)
        );
        assert!(!error.helped_by().intersects(ClusterEvents::POD_ADDED));
    }

    #[test]
    fn message_size_is_bounded_with_many_nodes() {
        let nodes = (0..5000).map(|i| (format!("n{i}").into(), short("1"))).collect();
        let message = error_for(nodes).message();
        assert!(message.starts_with(
            "0/5000 nodes are available: 5000 Insufficient cpu. n0: cpu short by 1, n1"
        ));
        assert!(message.ends_with(", and 4990 more"), "{message}");
        let nodes =
            (0..9).map(|i| (format!("{}{i}", "x".repeat(250)).into(), short("1"))).collect();
        assert!(error_for(nodes).message().len() < 1024);
        assert_eq!(FitError::default().message(), "no nodes available to schedule pods");
    }
}
