//! Converts the reasons of filters into the obstacles of a verdict.

use crate::node::{NodeState, tolerated};
use crate::plugin::Reason;
use crate::plugin::inter_pod_affinity::Unmet;
use crate::plugin::node_affinity::NoMatch;
use crate::plugin::node_resources_fit;
use crate::plugin::pod_topology_spread::Uneven;
use crate::pod::PodInfo;
use crate::resources::Resources;
use crate::snapshot::Snapshot;
use crate::volumes::reason::NoVolume;
use k8s_openapi::api::core::v1::Taint;
use rkube_api::affinity::{NODE_NAME, NodeTerm};
use rkube_api::selector::{Operator, Requirement};
use rkube_wire::diagnostics::{Obstacle, Shortage, nearest};
use std::collections::BTreeSet;
use std::fmt::Display;

const MAX_OBSTACLES: usize = 8;
const MAX_VALUES: usize = 5;
const MAX_TEXT_CHARS: usize = 320;
/// How many distinct label values, or the keys of how many nodes, are compared with a misspelt one.
const MAX_CANDIDATES: usize = 1000;
/// The largest edit distance at which a label key counts as similar.
const MAX_KEY_DISTANCE: usize = 3;
const CORDON_TAINT: &str = "node.kubernetes.io/unschedulable";

/// A node with the reasons of all the filters that reject it.
pub struct Misfit<'a> {
    pub node: &'a NodeState,
    pub reasons: Vec<Reason>,
    /// The requests on the node, including those of nominated pods.
    pub requested: Resources,
}

impl Misfit<'_> {
    /// The number of obstacles, then the missing thousandths of the pod's requests.
    pub fn distance(&self, pod: &PodInfo) -> (usize, i64) {
        let mut count = 0;
        let mut missing = 0;
        for reason in &self.reasons {
            match reason {
                Reason::TaintToleration(_) => count += self.taints(pod).count(),
                Reason::NodeAffinity(NoMatch::Pod) => {
                    let term = self.closest_term(pod).map_or(0, |term| self.unmet(term).count());
                    count += (self.unmet_selector(pod).count() + term).max(1);
                }
                Reason::NodeResourcesFit(shortage) => {
                    count += usize::from(pod_limit(shortage).is_some());
                    for (_, requested, free) in self.shortages(pod) {
                        count += 1;
                        missing += (requested - free).saturating_mul(1000) / requested;
                    }
                }
                _ => count += 1,
            }
        }
        (count, missing)
    }

    /// `largest` holds the largest allocatable amounts in the node's group.
    pub fn obstacles(
        &self,
        pod: &PodInfo,
        largest: &Resources,
        snapshot: &Snapshot,
    ) -> Vec<Obstacle> {
        let mut all = Vec::new();
        for reason in &self.reasons {
            match reason {
                Reason::TaintToleration(_) => {
                    all.extend(self.taints(pod).map(|taint| Obstacle::Taint {
                        key: taint.key.clone(),
                        value: taint.value.clone().unwrap_or_default(),
                        effect: taint.effect.clone(),
                    }))
                }
                Reason::NodeAffinity(NoMatch::Pod) => {
                    let labels = self.labels(pod, snapshot);
                    all.extend(labels.is_empty().then(|| of(reason)).into_iter().chain(labels));
                }
                Reason::HostPorts(taken) => {
                    let ports = pod.ports.iter().filter(|port| taken.0.contains(&port.port));
                    all.extend(ports.map(|p| Obstacle::HostPort {
                        port: p.port,
                        protocol: p.protocol.clone(),
                    }));
                }
                Reason::NodeResourcesFit(shortage) => {
                    all.extend(pod_limit(shortage).map(|max| Obstacle::TooManyPods { max }));
                    all.extend(self.shortages(pod).map(|(name, requested, free)| {
                        let resource = name.to_owned();
                        let largest_allocatable = largest.get(name);
                        Obstacle::Insufficient(Shortage {
                            resource,
                            requested,
                            free,
                            largest_allocatable,
                        })
                    }));
                }
                Reason::PodTopologySpread(Uneven::MissingTopologyKey { topology_key }) => {
                    let topology_key = clipped(topology_key);
                    let similar_keys = similar_keys(&topology_key, snapshot);
                    all.push(Obstacle::SpreadLabelMissing { topology_key, similar_keys });
                }
                _ => all.push(of(reason)),
            }
        }
        all.truncate(MAX_OBSTACLES);
        all
    }

    fn taints(&self, pod: &PodInfo) -> impl Iterator<Item = &Taint> {
        let is_cordoned = matches!(self.reasons.first(), Some(Reason::NodeUnschedulable(_)));
        self.node.taints.iter().filter(move |taint| {
            taint.effect != "PreferNoSchedule"
                && !tolerated(&pod.tolerations, taint)
                && !(is_cordoned && taint.key == CORDON_TAINT)
        })
    }

    /// Each insufficient resource with the request and the free amount.
    fn shortages<'p>(&self, pod: &'p PodInfo) -> impl Iterator<Item = (&'p str, i64, i64)> {
        let extended = pod.requests.extended.iter().map(|(name, _)| &**name);
        let extended = extended.filter(|name| !pod.profile.ignores_resource(name));
        ["cpu", "memory", "ephemeral-storage"].into_iter().chain(extended).filter_map(|name| {
            let free =
                self.node.allocatable.get(name).saturating_sub(self.requested.get(name)).max(0);
            let requested = pod.requests.get(name);
            (requested > free).then_some((name, requested, free))
        })
    }

    fn unmet_selector<'p>(&self, pod: &'p PodInfo) -> impl Iterator<Item = &'p (String, String)> {
        pod.node_selector.iter().filter(|(key, value)| self.node.labels.get(key) != Some(value))
    }

    fn unmet<'t>(&self, term: &'t NodeTerm) -> impl Iterator<Item = &'t Requirement> {
        term.labels.iter().chain(&term.name).filter(|r| !r.matches(value_of(self.node, &r.key)))
    }

    fn closest_term<'p>(&self, pod: &'p PodInfo) -> Option<&'p NodeTerm> {
        pod.required_nodes.iter().flatten().min_by_key(|term| self.unmet(term).count())
    }

    fn labels(&self, pod: &PodInfo, snapshot: &Snapshot) -> Vec<Obstacle> {
        let selector = self.unmet_selector(pod).map(|(key, value)| {
            let key = key.clone();
            let values = vec![value.clone()];
            label(&Requirement { key, operator: Operator::In, values }, false, snapshot)
        });
        let term = self.closest_term(pod).into_iter().flat_map(|term| self.unmet(term));
        let affinity = term.map(|requirement| label(requirement, true, snapshot));
        selector.chain(affinity).take(MAX_OBSTACLES).collect()
    }
}

/// The obstacle for a reason that needs no further facts about the pod or the node.
pub fn of(reason: &Reason) -> Obstacle {
    let message = clipped(reason);
    match reason {
        Reason::NodeUnschedulable(_) => Obstacle::Cordoned,
        Reason::PodTopologySpread(Uneven::Skew { topology_key, skew, max }) => {
            Obstacle::SpreadSkew {
                topology_key: clipped(topology_key),
                skew: *skew,
                max_skew: *max,
            }
        }
        Reason::InterPodAffinity(Unmet::Affinity { topology_key }) => {
            Obstacle::PodAffinity { topology_key: clipped(topology_key) }
        }
        Reason::InterPodAffinity(Unmet::AntiAffinity { topology_key }) => {
            Obstacle::PodAntiAffinity { topology_key: clipped(topology_key) }
        }
        Reason::InterPodAffinity(Unmet::ExistingAntiAffinity { topology_key }) => {
            Obstacle::ExistingPodAntiAffinity { topology_key: clipped(topology_key) }
        }
        Reason::VolumeBinding(NoVolume::InsufficientCapacity { claim, wants, free }) => {
            Obstacle::VolumeCapacity {
                claim: claim.to_string(),
                requested_bytes: *wants,
                free_bytes: *free,
            }
        }
        Reason::VolumeBinding(
            NoVolume::NodeAffinityConflict { claim, .. }
            | NoVolume::Gone { claim, .. }
            | NoVolume::Elsewhere { claim, .. }
            | NoVolume::NoMatchingVolume { claim, .. }
            | NoVolume::TopologyNotAllowed { claim, .. },
        ) => Obstacle::Volume { claim: Some(claim.to_string()), message },
        Reason::VolumeBinding(_)
        | Reason::VolumeRestrictions(_)
        | Reason::NodeVolumeLimits(_)
        | Reason::VolumeZone(_) => Obstacle::Volume { claim: None, message },
        Reason::DynamicResources(_) => Obstacle::Devices { message },
        _ => Obstacle::Other { message },
    }
}

pub fn clipped(text: &impl Display) -> String {
    text.to_string().chars().take(MAX_TEXT_CHARS).collect()
}

fn pod_limit(shortage: &node_resources_fit::Shortage) -> Option<i64> {
    match shortage {
        node_resources_fit::Shortage::TooManyPods { max } => Some(*max),
        _ => None,
    }
}

fn value_of<'a>(node: &'a NodeState, key: &str) -> Option<&'a str> {
    node.labels.get(key).map(String::as_str).or_else(|| (key == NODE_NAME).then_some(&*node.name))
}

/// An unmet requirement, with what the cluster's nodes have instead.
fn label(requirement: &Requirement, is_affinity: bool, snapshot: &Snapshot) -> Obstacle {
    let mut matching_nodes = 0;
    let mut existing = BTreeSet::new();
    for node in snapshot.nodes().iter().filter(|node| node.known) {
        let value = value_of(node, &requirement.key);
        matching_nodes += usize::from(requirement.matches(value));
        if existing.len() < MAX_CANDIDATES {
            existing.extend(value);
        }
    }
    let values = Vec::from_iter(requirement.values.iter().take(MAX_VALUES).map(clipped));
    let existing = nearest(values.first().map_or("", String::as_str), existing, MAX_VALUES);
    let key = clipped(&requirement.key);
    let operator = match requirement.operator {
        Operator::In | Operator::Equals | Operator::DoubleEquals => "In",
        Operator::NotIn | Operator::NotEquals => "NotIn",
        Operator::Exists => "Exists",
        Operator::DoesNotExist => "DoesNotExist",
        Operator::GreaterThan => "Gt",
        Operator::LessThan => "Lt",
    };
    Obstacle::NodeLabel {
        is_affinity,
        similar_keys: if existing.is_empty() { similar_keys(&key, snapshot) } else { Vec::new() },
        key,
        operator: operator.to_owned(),
        values,
        matching_nodes,
        existing_values: existing.into_iter().map(|(_, value)| value.to_owned()).collect(),
    }
}

/// The label keys of nodes that are spelt like `key`, or that equal it without their prefix.
fn similar_keys(key: &str, snapshot: &Snapshot) -> Vec<String> {
    let keys = snapshot.nodes().iter().take(MAX_CANDIDATES).flat_map(|node| node.labels.keys());
    let keys = BTreeSet::from_iter(keys.map(String::as_str).filter(|other| *other != key));
    let ranked = nearest(key, keys.into_iter().take(MAX_CANDIDATES), MAX_CANDIDATES).into_iter();
    let max_distance = MAX_KEY_DISTANCE.min(key.len().div_ceil(3));
    let similar = ranked.filter(|(distance, other)| {
        *distance <= max_distance || other.rsplit('/').next() == key.rsplit('/').next()
    });
    similar.take(MAX_VALUES).map(|(_, other)| other.to_owned()).collect()
}
