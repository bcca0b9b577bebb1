//! Keeps pods that share volumes on one node, and pods that use the client's machine on that machine.
//!
//! A local volume is created on the node of its first pod. If `a` has one volume, `b` another and `c` both, then `a`
//! and `b` must start on the same node, although they share nothing and may never run at the same time. So every pod of
//! such a group lists all of the group's claims, mounted or not: the first pod binds them on its node, and the volumes
//! then hold the others there.
//!
//! Nothing in the cluster holds a pod at a path of a node. So the client chooses a node for each [`PathGroup`] of a
//! draft, and the pods of the final plan require that node.

use crate::mounts::Source;
use crate::object::compact;
use crate::planner::{Member, Planner};
use crate::pod::Pod;
use crate::report::Report;
use crate::storage::{Claim, Needs, Purpose};
use crate::{Binds, NodePaths, PathGroup, constraints, labels, names};
use rkube_api::extensions::docker::DIRECTORY_CLASS;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// The label that tells nodes apart.
pub const NODE_LABEL: &str = "kubernetes.io/hostname";

/// What ties a pod, or a group of pods, to a node.
#[derive(Default)]
struct Ties {
    /// The claims that another pod could also mount, by name.
    claims: BTreeMap<String, Claim>,
    /// Whether it uses files, devices or addresses of the machine.
    uses_machine: bool,
    /// The addresses of its ports that are in [`Inputs::nodes_by_address`](crate::Inputs::nodes_by_address).
    addresses: BTreeSet<IpAddr>,
    services: BTreeSet<String>,
    /// Empty if the pod may run on any node despite its paths.
    paths: NodePaths,
    /// The `matchExpressions` of its constraints.
    constraints: Vec<Value>,
}

impl Ties {
    /// Services that the file puts on different nodes mean different directories by one path.
    fn shares_path(&self, other: &Ties) -> bool {
        self.paths.shares_with(&other.paths)
            && !constraints::exclude_each_other(&self.constraints, &other.constraints)
    }
}

/// The ties of a project's pods.
#[derive(Default)]
pub(crate) struct Sharing {
    /// Includes the pods of inactive profiles.
    pods: Vec<Ties>,
    /// By the name of a claim: the indexes of the pods that mount it.
    by_claim: BTreeMap<String, Vec<usize>>,
    /// The indexes of the pods that have paths.
    with_paths: Vec<usize>,
    /// The names of the claims that an active service mounts.
    active: BTreeSet<String>,
    /// The names of the claims that a service without a profile mounts.
    permanent: BTreeSet<String>,
}

impl Sharing {
    fn add(&mut self, ties: Ties) {
        let index = self.pods.len();
        for claim in ties.claims.keys() {
            self.by_claim.entry(claim.clone()).or_default().push(index);
        }
        if !ties.paths.is_empty() {
            self.with_paths.push(index);
        }
        self.pods.push(ties);
    }

    /// The pods that claims connect with a pod, directly or indirectly. With `follows_paths`, paths connect too.
    fn connected<'a>(&'a self, ties: &'a Ties, follows_paths: bool) -> Vec<&'a Ties> {
        let mut reached = BTreeSet::new();
        let mut followed_claims = BTreeSet::new();
        let mut pending = vec![ties];
        while let Some(member) = pending.pop() {
            let claims = member.claims.keys().filter(|claim| followed_claims.insert(*claim));
            let mut neighbors =
                Vec::from_iter(claims.filter_map(|claim| self.by_claim.get(claim)).flatten());
            if follows_paths && !member.paths.is_empty() {
                neighbors.extend(
                    self.with_paths.iter().filter(|index| self.pods[**index].shares_path(member)),
                );
            }
            let new = neighbors.into_iter().filter(|index| reached.insert(**index));
            pending.extend(new.map(|index| &self.pods[*index]));
        }
        reached.into_iter().map(|index| &self.pods[index]).collect()
    }

    /// The claims and the use of the machine of a pod, and of all pods that claims connect it with. For a service without a
    /// profile, the result does not depend on which profiles are active.
    fn group(&self, own: &Ties, has_profile: bool) -> Ties {
        let mut ties = Ties::default();
        for other in std::iter::once(own).chain(self.connected(own, false)) {
            ties.claims.extend(other.claims.clone());
            ties.uses_machine |= other.uses_machine;
            ties.addresses.extend(&other.addresses);
        }
        let listed = if has_profile { &self.active } else { &self.permanent };
        ties.claims.retain(|name, _| listed.contains(name));
        ties
    }

    /// A pod's services and paths, and those of all pods that claims or paths connect it with.
    fn path_group(&self, ties: &Ties) -> PathGroup {
        let mut group = PathGroup::default();
        for member in std::iter::once(ties).chain(self.connected(ties, true)) {
            group.services.extend(member.services.iter().cloned());
            group.paths.extend(&member.paths);
        }
        group
    }
}

impl Planner<'_> {
    pub fn sharing(&self) -> Sharing {
        let mut sharing = Sharing::default();
        for owner in self.owners() {
            let ties = self.ties(&self.members(owner));
            sharing.active.extend(ties.claims.keys().cloned());
            if self.model.services[owner].profiles.is_empty() {
                sharing.permanent.extend(ties.claims.keys().cloned());
            }
            sharing.add(ties);
        }
        let unread = Report::new(self.project);
        for (name, service) in &self.model.inactive {
            let image = Default::default();
            let key = unread.root();
            let member = Member {
                name,
                object_name: name,
                service,
                image,
                key,
                is_one_off: true,
                replica: None,
            };
            sharing.add(self.ties(&[member]));
        }
        sharing
    }

    fn ties(&self, members: &[Member]) -> Ties {
        let mut ties = Ties { constraints: constraints::expressions(members), ..Ties::default() };
        for member in members {
            ties.services.insert(member.name.to_owned());
            let is_located = |address: &IpAddr| self.inputs.nodes_by_address.contains_key(address);
            ties.uses_machine |= member.service.uses_machine(is_located);
            ties.addresses.extend(member.service.port_addresses().filter(is_located));
            for mount in self.mounts(member).into_values() {
                match mount.source {
                    Source::Host(path) => {
                        ties.uses_machine = true;
                        if !member.service.extension.any_node {
                            ties.paths.insert(&path, mount.read_only);
                        }
                    }
                    Source::Claim(claim)
                        if claim.purpose != (Purpose::Anonymous { is_lent: false }) =>
                    {
                        ties.claims.insert(claim.name.clone(), claim);
                    }
                    _ => {}
                }
            }
        }
        ties.constraints.extend(self.nodes_with(&ties.addresses));
        let runs_on_each_node = members[0].service.is_global() && ties.claims.is_empty();
        if runs_on_each_node {
            ties.paths = NodePaths::default();
        }
        ties
    }

    /// The `matchExpressions` for a node that has all these addresses.
    fn nodes_with(&self, addresses: &BTreeSet<IpAddr>) -> Vec<Value> {
        let nodes = addresses.iter().map(|address| &self.inputs.nodes_by_address[address]);
        nodes.map(|nodes| json!({"key": NODE_LABEL, "operator": "In", "values": nodes})).collect()
    }

    /// Adds the claims of the pod's group that it does not mount, and returns the pod's `affinity`.
    pub fn place(
        &self,
        members: &[Member],
        pod: &mut Pod,
        sharing: &Sharing,
        needs: &mut Needs,
    ) -> Value {
        let ties = self.ties(members);
        let path_group = sharing.path_group(&ties);
        let node_of_paths = self.inputs.path_nodes.get(&path_group);
        if !path_group.paths.is_empty() {
            needs.path_groups.insert(path_group);
        }
        if members.iter().any(|member| member.service.extension.any_node) {
            pod.metadata.labels.insert(labels::ANY_NODE.into(), "true".into());
        }
        let group = sharing.group(&ties, !members[0].service.profiles.is_empty());
        for claim in group.claims.values() {
            needs.add_claim(claim, None);
            pod.add_volume(&claim.name, claim.volume_source());
        }

        // A volume of another class may move between nodes, but is attached to one at a time.
        let may_move = group.claims.values().any(|claim| self.class_of(claim) != DIRECTORY_CLASS);
        let leader = if may_move { group.claims.keys().next() } else { None };
        let together = leader.map(|claim| {
            let value = names::label_value(claim);
            pod.metadata.labels.insert(labels::COLOCATED_PODS.into(), value.clone());
            let selector = json!({"matchLabels": {labels::COLOCATED_PODS: value}});
            required(json!([{"labelSelector": selector, "topologyKey": NODE_LABEL}]))
        });
        let mut expressions = constraints::expressions(members);
        expressions.extend(self.nodes_with(&group.addresses));
        pod.hashed_facts.extend(expressions.iter().map(Value::to_string));
        let term = |fields: Value| {
            compact(json!({"matchFields": fields, "matchExpressions": expressions}))
        };
        let field = |node| json!([{"key": "metadata.name", "operator": "In", "values": [node]}]);
        let terms = match (&self.inputs.binds, node_of_paths) {
            (Binds::Nodes(nodes), _) if group.uses_machine => {
                nodes.iter().map(field).map(term).collect()
            }
            (_, Some(node)) => vec![term(field(node))],
            _ if expressions.is_empty() => Vec::new(),
            _ => vec![term(Value::Null)],
        };
        let nodes = (!terms.is_empty()).then(|| required(json!({"nodeSelectorTerms": terms})));
        let apart = constraints::anti_affinity(&members[0]);
        compact(json!({"podAffinity": together, "podAntiAffinity": apart, "nodeAffinity": nodes}))
    }

    /// Whether a pod's services mount anonymous volumes of their own, and whether they mount any other claim.
    pub fn claims_of(&self, members: &[Member]) -> (bool, bool) {
        let mut mounts = members.iter().flat_map(|member| self.mounts(member).into_values());
        let unshared = Purpose::Anonymous { is_lent: false };
        let has_own =
            mounts.any(|m| matches!(m.source, Source::Claim(claim) if claim.purpose == unshared));
        (has_own, !self.ties(members).claims.is_empty())
    }
}

pub(crate) fn required(rule: Value) -> Value {
    json!({"requiredDuringSchedulingIgnoredDuringExecution": rule})
}
