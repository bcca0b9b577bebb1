//! Chooses the node for one group of services. Pure.

use k8s_openapi::api::core::v1::{Node, PodSpec};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as Text;
use rkube_api::affinity::selects_node;
use rkube_api::object::typed::is_node_ready;
use rkube_api::quantity::Quantity;
use std::collections::{BTreeMap, BTreeSet};

/// What decides a group's node. The sets hold names of nodes.
#[derive(Default)]
pub struct Facts<'a> {
    /// Empty if the user may not see any.
    pub nodes: &'a [Node],
    /// The planned pods, without the affinity that this choice adds.
    pub specs: Vec<PodSpec>,
    /// Whether a service of the group writes to a path.
    pub is_written: bool,
    /// Whether the user has confirmed that services may start on other data.
    pub may_move: bool,
    /// Where the project has written to the paths.
    pub own: BTreeSet<String>,
    /// Where other projects have.
    pub others: BTreeSet<String>,
    /// Where the group's existing workloads write to them.
    pub writing: BTreeSet<String>,
    /// Where the group has pods.
    pub current: BTreeSet<String>,
    /// Where its volumes are.
    pub volumes: BTreeSet<String>,
    /// The nodes that a group without data prefers, best first.
    pub preferred: Vec<String>,
}

#[derive(Debug, Eq, PartialEq)]
pub enum Choice {
    /// The group only reads paths to which nothing writes.
    Anywhere,
    Node(String),
    /// The node has the data, but accepts no new pods.
    Waits(String),
    /// The group would not see what was written on the nodes `from`.
    Moves {
        from: BTreeSet<String>,
        to: String,
    },
    Impossible,
}

pub fn choose(facts: &Facts<'_>) -> Choice {
    let allowed = facts.allowed();
    let holders = facts.holders();
    let with_data = Vec::from_iter(allowed.iter().filter(|node| holders.contains(name(node))));
    let open = allowed.iter().find(|node| is_open(node));
    // A reader that runs already stays as it is, if it cannot follow the writers to one node.
    let is_settled_reader = !facts.is_written && !facts.current.is_empty() && with_data.len() != 1;
    if !facts.is_written && holders.is_empty() || is_settled_reader {
        return Choice::Anywhere;
    }
    let moves_to = |node: &Node| Choice::Moves { from: holders.clone(), to: name(node).into() };
    match with_data[..] {
        [node] if facts.writing.iter().any(|other| other != name(node)) => moves_to(node),
        [node] if is_open(node) || facts.current.contains(name(node)) => {
            Choice::Node(name(node).into())
        }
        [node] => match open {
            Some(other) if facts.may_move => moves_to(other),
            _ => Choice::Waits(name(node).into()),
        },
        [first, ..] => moves_to(with_data.iter().find(|node| is_open(node)).unwrap_or(&first)),
        [] => match (open.or(allowed.first()), Vec::from_iter(&holders).as_slice()) {
            (Some(node), []) => Choice::Node(name(node).into()),
            (Some(node), _) => moves_to(node),
            // The scheduler reports what the node lacks, or knows labels that the user cannot see.
            (None, [holder]) => Choice::Node((*holder).clone()),
            (None, _) => Choice::Impossible,
        },
    }
}

impl<'a> Facts<'a> {
    /// The nodes with the data that the group expects. What another project has left on a deleted node does not count.
    fn holders(&self) -> BTreeSet<String> {
        if !self.own.is_empty() {
            return self.own.clone();
        }
        let exists = |holder: &&String| self.nodes.iter().any(|node| name(node) == *holder);
        self.others.iter().filter(exists).cloned().collect()
    }

    /// The nodes on which all pods of the group could run, best first.
    fn allowed(&self) -> Vec<&'a Node> {
        let is_allowed = |node: &&Node| {
            let has_volumes = self.volumes.iter().all(|holder| holder == name(node));
            let labels = labels(node);
            has_volumes && self.specs.iter().all(|spec| selects_node(spec, name(node), &labels))
        };
        let mut allowed = Vec::from_iter(self.nodes.iter().filter(is_allowed));
        allowed.sort_by_key(|node| {
            let is_too_small = !self.specs.iter().all(|spec| is_large_enough(node, spec));
            let rank = self.preferred.iter().position(|preferred| preferred == name(node));
            let created = node.metadata.creation_timestamp.as_ref().map(|time| time.0);
            (is_too_small, rank.unwrap_or(usize::MAX), created, name(node))
        });
        allowed
    }
}

fn name(node: &Node) -> &str {
    node.metadata.name.as_deref().unwrap_or_default()
}

/// A tenant sees no labels, but those that every node has follow from other fields.
fn labels(node: &Node) -> BTreeMap<String, String> {
    node.metadata.labels.clone().unwrap_or_else(|| {
        let info = node.status.as_ref().and_then(|status| status.node_info.as_ref());
        let labels = [
            ("kubernetes.io/hostname", name(node)),
            ("kubernetes.io/os", "linux"),
            ("kubernetes.io/arch", info.map_or("", |info| &info.architecture)),
        ];
        labels.map(|(key, value)| (key.to_owned(), value.to_owned())).into()
    })
}

/// Whether a node accepts new pods without tolerations.
fn is_open(node: &Node) -> bool {
    let spec = node.spec.clone().unwrap_or_default();
    let has_taint = spec.taints.iter().flatten().any(|taint| taint.effect != "PreferNoSchedule");
    is_node_ready(node) && spec.unschedulable != Some(true) && !has_taint
}

/// Whether a node could run each of a pod's containers if it had no other pods.
fn is_large_enough(node: &Node, spec: &PodSpec) -> bool {
    let Some(allocatable) = node.status.as_ref().and_then(|status| status.allocatable.as_ref())
    else {
        return true;
    };
    let amount = |text: &Text| Quantity::parse(&text.0).map_or(0.0, |parsed| parsed.approximate());
    let mut resources = spec.containers.iter().filter_map(|container| container.resources.as_ref());
    resources.all(|resources| {
        // A limit is the default of its request.
        let mut needs = resources.limits.clone().unwrap_or_default();
        needs.extend(resources.requests.clone().unwrap_or_default());
        needs
            .iter()
            .all(|(resource, need)| amount(need) <= allocatable.get(resource).map_or(0.0, amount))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{from_value, json};

    /// The nodes `c`, `b` and `a`, oldest first. Only `a` has 2 GiB.
    fn nodes(cordoned: &str) -> Vec<Node> {
        let node = |(name, day, memory): (&str, u8, &str)| {
            from_value(json!({
                "metadata": {"name": name, "creationTimestamp": format!("2026-01-0{day}T00:00:00Z")},
                "spec": {"unschedulable": name == cordoned},
                "status": {"conditions": [{"type": "Ready", "status": "True"}], "allocatable": {"memory": memory}},
            }))
            .unwrap()
        };
        [("a", 3, "4Gi"), ("b", 2, "1Gi"), ("c", 1, "1Gi")].map(node).into()
    }

    fn set(names: &str) -> BTreeSet<String> {
        names.split(' ').map(String::from).collect()
    }

    fn only_on(node: &str) -> Vec<PodSpec> {
        vec![
            from_value(json!({"containers": [], "nodeSelector": {"kubernetes.io/hostname": node}}))
                .unwrap(),
        ]
    }

    fn writer(nodes: &[Node]) -> Facts<'_> {
        Facts { nodes, is_written: true, ..Facts::default() }
    }

    fn moves(from: &str, to: &str) -> Choice {
        Choice::Moves { from: set(from), to: to.into() }
    }

    #[test]
    fn new_path_gets_the_oldest_open_node_that_suits_its_services() {
        let nodes = nodes("c");
        let large =
            json!({"containers": [{"name": "c", "resources": {"limits": {"memory": "2Gi"}}}]});
        for (facts, expected) in [
            (writer(&nodes), "b"),
            (Facts { specs: only_on("a"), ..writer(&nodes) }, "a"),
            (Facts { specs: vec![from_value(large).unwrap()], ..writer(&nodes) }, "a"),
            (Facts { volumes: set("a"), ..writer(&nodes) }, "a"),
            (Facts { preferred: vec!["a".into()], ..writer(&nodes) }, "a"),
            (Facts { others: set("a"), ..writer(&nodes) }, "a"),
            (Facts { others: set("deleted"), ..writer(&nodes) }, "b"),
        ] {
            assert_eq!(choose(&facts), Choice::Node(expected.into()));
        }
        assert_eq!(choose(&Facts { specs: only_on("d"), ..writer(&nodes) }), Choice::Impossible);
        assert_eq!(choose(&writer(&[])), Choice::Impossible);
    }

    #[test]
    fn group_leaves_its_data_only_as_a_move() {
        let nodes = nodes("a");
        let on_a = || Facts { own: set("a"), ..writer(&nodes) };
        for (facts, expected) in [
            (on_a(), Choice::Waits("a".into())),
            (Facts { may_move: true, ..on_a() }, moves("a", "c")),
            (Facts { may_move: true, current: set("a"), ..on_a() }, Choice::Node("a".into())),
            (Facts { may_move: true, volumes: set("a"), ..on_a() }, Choice::Waits("a".into())),
            (Facts { specs: only_on("b"), ..on_a() }, moves("a", "b")),
            (Facts { nodes: &[], ..on_a() }, Choice::Node("a".into())),
            (Facts { own: set("deleted"), ..on_a() }, moves("deleted", "c")),
            (Facts { own: set("a b"), ..on_a() }, moves("a b", "b")),
            (
                Facts { own: set("a b"), writing: set("a b"), specs: only_on("b"), ..on_a() },
                moves("a b", "b"),
            ),
            (Facts { others: set("b"), specs: only_on("c"), ..writer(&nodes) }, moves("b", "c")),
        ] {
            assert_eq!(choose(&facts), expected);
        }
    }

    #[test]
    fn reader_follows_a_writer_and_is_otherwise_free() {
        let nodes = nodes("");
        let reader = || Facts { nodes: &nodes, ..Facts::default() };
        assert_eq!(choose(&reader()), Choice::Anywhere);
        assert_eq!(
            choose(&Facts { others: set("a"), current: set("b"), ..reader() }),
            Choice::Node("a".into())
        );
        assert_eq!(choose(&Facts { others: set("a b"), ..reader() }), moves("a b", "b"));
        assert_eq!(
            choose(&Facts { others: set("a b"), current: set("b"), ..reader() }),
            Choice::Anywhere
        );
    }
}
