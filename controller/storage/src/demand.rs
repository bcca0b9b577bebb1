//! What the pods of all namespaces need on each node, as far as it decides where a volume should be.
//!
//! The scheduler cannot decide that, because a pod waits for the node of its volume. A pod that is not scheduled counts for
//! the node of its volumes, so each choice affects the next.

use crate::cluster::{ClaimId, Cluster};
use crate::inventory::{Inventory, claims_of, node_of};
use anyhow::Result;
use k8s_openapi::api::core::v1::{Node, Pod, PodAffinityTerm, PodAntiAffinity};
use kube::ResourceExt;
use kube::api::{Api, ListParams};
use rkube_api::amounts::{self, Amounts};
use rkube_api::claims::LOCAL_NODE;
use rkube_api::object::typed::{annotation, is_finished};
use rkube_api::quota;
use rkube_api::selector::LabelSelector;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};

/// The pods that use some claims, and all others.
pub struct Demand<'a> {
    users: Vec<&'a Pod>,
    /// By their node.
    others: BTreeMap<String, Vec<Pod>>,
}

impl<'a> Demand<'a> {
    pub async fn read(
        cluster: &Cluster,
        inventory: &'a Inventory,
        claims: &BTreeSet<String>,
    ) -> Result<Self> {
        let users = inventory.users(claims);
        let mut nodes_of_claims = BTreeMap::new();
        for volume in inventory.volumes.values() {
            if let Some(claim) = ClaimId::bound_to(volume) {
                let node = annotation(&volume.metadata, LOCAL_NODE);
                nodes_of_claims.insert((claim.namespace.to_owned(), claim.name.to_owned()), node);
            }
        }
        let mut others = BTreeMap::<String, Vec<Pod>>::new();
        for pod in Api::<Pod>::all(cluster.client.clone()).list(&ListParams::default()).await? {
            let is_user = users.iter().any(|user| user.metadata.uid == pod.metadata.uid);
            if is_user || is_finished(pod.status.as_ref()) {
                continue;
            }
            let namespace = pod.namespace().unwrap_or_default();
            let node_of_claim = |claim| nodes_of_claims.get(&(namespace.clone(), claim)).copied();
            let node = node_of(&pod).or_else(|| claims_of(&pod).find_map(node_of_claim));
            if let Some(node) = node {
                others.entry(node.to_owned()).or_default().push(pod);
            }
        }
        Ok(Demand { users, others })
    }

    fn others_on(&self, node: &Node) -> impl Iterator<Item = &Pod> {
        self.others.get(&node.name_any()).into_iter().flatten()
    }

    /// Whether a node can allocate what the users request, beside its other pods.
    pub fn fits(&self, node: &Node) -> bool {
        let wanted = requests(self.users.iter().copied());
        let taken = requests(self.others_on(node));
        let allocatable = amounts::amounts(&json!(node.status)["allocatable"]);
        wanted.iter().all(|(resource, &amount)| {
            let total = taken.get(resource).map_or(amount, |&taken| taken + amount);
            allocatable.get(resource).is_some_and(|&limit| total <= limit)
        })
    }

    /// Whether a node has a pod that a user must avoid, or that must avoid a user.
    pub fn has_forbidden_neighbor(&self, node: &Node) -> bool {
        self.conflicts(node, required_terms) > 0
    }

    /// Like [`Self::has_forbidden_neighbor`], for preferences.
    pub fn unwanted_neighbors(&self, node: &Node) -> usize {
        self.conflicts(node, preferred_terms)
    }

    fn conflicts(&self, node: &Node, terms_of: fn(&Pod) -> Vec<&PodAffinityTerm>) -> usize {
        let avoids = |pod: &Pod, other: &Pod| {
            terms_of(pod).into_iter().any(|term| selects(term, pod, other))
        };
        let is_conflict =
            |other: &&Pod| self.users.iter().any(|user| avoids(user, other) || avoids(other, user));
        self.others_on(node).filter(is_conflict).count()
    }
}

fn requests<'a>(pods: impl Iterator<Item = &'a Pod>) -> Amounts {
    let mut sum = Amounts::new();
    for pod in pods {
        amounts::add(&mut sum, &quota::total(&json!(pod.spec), "requests"));
    }
    sum
}

fn anti_affinity(pod: &Pod) -> Option<&PodAntiAffinity> {
    pod.spec.as_ref()?.affinity.as_ref()?.pod_anti_affinity.as_ref()
}

fn required_terms(pod: &Pod) -> Vec<&PodAffinityTerm> {
    let rules = anti_affinity(pod).into_iter();
    rules
        .flat_map(|rules| &rules.required_during_scheduling_ignored_during_execution)
        .flatten()
        .collect()
}

fn preferred_terms(pod: &Pod) -> Vec<&PodAffinityTerm> {
    let rules = anti_affinity(pod).into_iter();
    let weighted =
        rules.flat_map(|rules| &rules.preferred_during_scheduling_ignored_during_execution);
    weighted.flatten().map(|weighted| &weighted.pod_affinity_term).collect()
}

/// Whether a pod's term selects another pod of its namespace. The pods of one node share every topology.
fn selects(term: &PodAffinityTerm, pod: &Pod, other: &Pod) -> bool {
    let selector =
        term.label_selector.as_ref().and_then(|typed| LabelSelector::from_typed(typed).ok());
    pod.metadata.namespace == other.metadata.namespace
        && selector.is_some_and(|selector| selector.matches(other.labels()))
}
