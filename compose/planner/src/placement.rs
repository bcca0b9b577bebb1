//! Keeps pods that share volumes on one node, and pods that use the client's machine on that machine.
//!
//! A local volume is created on the node of its first pod. If `a` has one volume, `b` another and `c` both, then `a`
//! and `b` must start on the same node, although they share nothing and may never run at the same time. So every pod of
//! such a group lists all of the group's claims, mounted or not: the first pod binds them on its node, and the volumes
//! then hold the others there.

use crate::mounts::Source;
use crate::object::compact;
use crate::planner::{Member, Planner};
use crate::pod::Pod;
use crate::report::Report;
use crate::storage::{Claim, Needs, Purpose};
use crate::{Binds, constraints, labels, names};
use rkube_api::extensions::docker::DIRECTORY_CLASS;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// The label that tells nodes apart.
pub(crate) const NODE_LABEL: &str = "kubernetes.io/hostname";

/// What ties a pod, or a group of pods, to a node.
#[derive(Default)]
struct Ties {
    /// The claims that another pod could also mount, by name.
    claims: BTreeMap<String, Claim>,
    /// Whether it uses files, devices or addresses of the machine.
    uses_machine: bool,
}

/// The ties of a project's pods.
#[derive(Default)]
pub(crate) struct Sharing {
    /// Includes the pods of inactive profiles.
    pods: Vec<Ties>,
    /// The names of the claims that an active service mounts.
    active: BTreeSet<String>,
    /// The names of the claims that a service without a profile mounts.
    permanent: BTreeSet<String>,
}

impl Sharing {
    /// Extends a pod's ties by those of all pods that claims connect it with. For a service without a profile, the
    /// result does not depend on which profiles are active.
    fn group(&self, mut ties: Ties, has_profile: bool) -> Ties {
        let mut others = Vec::from_iter(&self.pods);
        let share = |a: &Ties, b: &Ties| a.claims.keys().any(|name| b.claims.contains_key(name));
        while let Some(next) = others.iter().position(|other| share(other, &ties)) {
            let other = others.swap_remove(next);
            ties.claims.extend(other.claims.clone());
            ties.uses_machine |= other.uses_machine;
        }
        let listed = if has_profile { &self.active } else { &self.permanent };
        ties.claims.retain(|name, _| listed.contains(name));
        ties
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
            sharing.pods.push(ties);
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
            sharing.pods.push(self.ties(&[member]));
        }
        sharing
    }

    fn ties(&self, members: &[Member]) -> Ties {
        let mut ties = Ties::default();
        for member in members {
            ties.uses_machine |= member.service.uses_machine();
            for mount in self.mounts(member).into_values() {
                match mount.source {
                    Source::Host(_) => ties.uses_machine = true,
                    Source::Claim(claim)
                        if claim.purpose != (Purpose::Anonymous { is_lent: false }) =>
                    {
                        ties.claims.insert(claim.name.clone(), claim);
                    }
                    _ => {}
                }
            }
        }
        ties
    }

    /// Adds the claims of the pod's group that it does not mount, and returns the pod's `affinity`.
    pub fn place(
        &self,
        members: &[Member],
        pod: &mut Pod,
        sharing: &Sharing,
        needs: &mut Needs,
    ) -> Value {
        let group = sharing.group(self.ties(members), !members[0].service.profiles.is_empty());
        for claim in group.claims.values() {
            needs.add_claim(claim, None);
            pod.add_volume(&claim.name, claim.volume_source());
        }

        // A volume of another class may move between nodes, but is attached to one at a time.
        let may_move = group.claims.values().any(|claim| self.class_of(claim) != DIRECTORY_CLASS);
        let leader = if may_move { group.claims.keys().next() } else { None };
        let together = leader.map(|claim| {
            let value = names::label_value(claim);
            pod.metadata.labels.insert(labels::VOLUME_GROUP.into(), value.clone());
            let selector = json!({"matchLabels": {labels::VOLUME_GROUP: value}});
            required(json!([{"labelSelector": selector, "topologyKey": NODE_LABEL}]))
        });
        let expressions = constraints::expressions(members);
        pod.hashed_facts.extend(expressions.iter().map(Value::to_string));
        let term = |fields: Value| {
            compact(json!({"matchFields": fields, "matchExpressions": expressions}))
        };
        let terms = match &self.inputs.binds {
            Binds::Nodes(nodes) if group.uses_machine => {
                let field =
                    |node| json!([{"key": "metadata.name", "operator": "In", "values": [node]}]);
                nodes.iter().map(field).map(term).collect()
            }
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
