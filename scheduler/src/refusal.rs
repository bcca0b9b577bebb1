//! Explains why a pod is unschedulable: upstream's summary, followed by details for each node.

use crate::plugin::Reason;
use crate::reason::{ClusterEvents, Explain, Summary};
use rkube_runtime::ObjectKey;
use std::fmt::Write;
use std::sync::Arc;

/// The most nodes that a message lists individually, about two lines of a terminal.
const NAMED_NODES: usize = 10;
/// The size limit of a message. Events hold 1,024 characters.
const MESSAGE_BYTES: usize = 1000;

/// Why a pod fits no node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Refusal {
    /// The nodes that failed a filter.
    pub nodes: RefusedNodes,
    /// A reason that applies to all nodes alike.
    pub everywhere: Option<Reason>,
    /// The nominated node, which the pod gets once the victims there have terminated.
    pub nominated: Option<Arc<str>>,
    /// The lower-priority pods that are preempted.
    pub evicted: Vec<ObjectKey>,
}

/// The nodes that a pod does not fit: the count per reason, and the first few nodes in name order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RefusedNodes {
    count: usize,
    summary: Summary,
    first: Vec<(Arc<str>, Reason)>,
}

impl RefusedNodes {
    /// Builds the list for `count` nodes. `by_name` must be sorted by node name.
    pub(crate) fn new(
        by_name: impl Iterator<Item = (Arc<str>, Reason)>,
        summary: Summary,
        count: usize,
    ) -> Self {
        RefusedNodes { count, summary, first: by_name.take(NAMED_NODES).collect() }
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

impl Refusal {
    /// The error for a pod that fits none of the `nodes` nodes, all for the same reason.
    pub(crate) fn everywhere(reason: Reason, nodes: usize) -> Self {
        let nodes = RefusedNodes { count: nodes, ..RefusedNodes::default() };
        Refusal { nodes, everywhere: Some(reason), ..Refusal::default() }
    }

    /// The events that may help.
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
            if out.len() + next.len() > MESSAGE_BYTES {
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
        let more = self.evicted.len().saturating_sub(NAMED_NODES);
        let mut names: Vec<String> =
            self.evicted.iter().take(NAMED_NODES).map(ToString::to_string).collect();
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
    use crate::plugin::node_resources_fit::NoRoom;
    use crate::plugin::taint_toleration::Untolerated;
    use rkube_api::quantity::Quantity;

    fn refused(nodes: Vec<(Arc<str>, Reason)>) -> Refusal {
        let mut summary = Summary::default();
        nodes.iter().for_each(|(_, reason)| summary.add(reason));
        let count = nodes.len();
        let nodes = RefusedNodes::new(nodes.into_iter(), summary, count);
        Refusal { nodes, ..Refusal::default() }
    }

    fn short(by: &str) -> Reason {
        let list = vec![("cpu".into(), Quantity::parse(by).unwrap())];
        Reason::NodeResourcesFit(NoRoom::Insufficient(list))
    }

    #[test]
    fn messages_have_a_summary_and_each_node() {
        let taint = Reason::TaintToleration(Untolerated { key: "k".into(), value: "v".into() });
        let refusal = refused(vec![
            ("node-1".into(), taint),
            ("node-2".into(), short("250m")),
            ("node-3".into(), short("1")),
        ]);
        assert_eq!(
            refusal.message(),
            "0/3 nodes are available: 1 node(s) had untolerated taint(s), 2 Insufficient cpu. \
             node-1: untolerated taint {k: v}, node-2: cpu short by 250m, node-3: cpu short by 1"
        );
        assert!(
            refusal.helped_by().meets(ClusterEvents::ROOM_FREED)
                && refusal.helped_by().meets(ClusterEvents::NODE_CHANGED)
        );
        assert!(!refusal.helped_by().meets(ClusterEvents::POD_ADDED));
    }

    #[test]
    fn many_nodes_are_bounded() {
        let nodes = (0..5000).map(|i| (format!("n{i}").into(), short("1"))).collect();
        let message = refused(nodes).message();
        assert!(message.starts_with(
            "0/5000 nodes are available: 5000 Insufficient cpu. n0: cpu short by 1, n1"
        ));
        assert!(message.ends_with(", and 4990 more"), "{message}");
        let nodes =
            (0..9).map(|i| (format!("{}{i}", "x".repeat(250)).into(), short("1"))).collect();
        assert!(refused(nodes).message().len() < 1024);
        assert_eq!(Refusal::default().message(), "no nodes available to schedule pods");
    }
}
