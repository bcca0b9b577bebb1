//! Maintains the state from which the policy table is built, as the cluster changes.

use super::chains::Chains;
use super::kernel::LocalNode;
use super::known::{Known, Name, Started};
use super::objects::{Labels, Pod, Policy};
use super::sets::Sets;
use super::table::Table;
use crate::nft::Protocol;
use crate::services::ruleset::Ruleset;
use rkube_api::ingress::identity;
use rkube_api::selector::LabelSelector;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

/// The namespace and label by which policies select the DNS pods in clusters that have them.
const KUBE_DNS_SELECTOR: (&str, &str, &str) = ("kube-system", "k8s-app", "kube-dns");

/// Computes this node's rules from NetworkPolicies, namespaces and pods.
#[derive(Debug, Default)]
pub struct Policies {
    known: Known,
    sets: Sets,
    chains: Chains,
    /// `None` if the rules must be rebuilt.
    rules: Option<Arc<Ruleset>>,
}

impl Policies {
    /// Creates an empty state for this node.
    pub fn new(place: LocalNode) -> Self {
        let (namespace, label, value) = KUBE_DNS_SELECTOR;
        // Cluster DNS is not a pod here, so add a synthetic one that matches the usual manifests.
        let ports = [(Protocol::Udp, "dns"), (Protocol::Tcp, "dns-tcp")];
        let dns = Pod {
            uid: String::new(),
            labels: Labels::from([(label.into(), value.into())]),
            ips: place.dns.clone(),
            ports: ports.map(|(protocol, name)| (protocol, name.into(), 53)).into(),
        };
        let mut policies =
            Policies { known: Known { place, ..Known::default() }, ..Policies::default() };
        policies.put_pod((namespace.into(), String::new()), Some(dns));
        policies
    }

    pub fn has_no_policies(&self) -> bool {
        self.known.policies.is_empty()
    }

    pub fn has_policy(&self, (namespace, name): (&str, &str)) -> bool {
        self.known.policies.contains_key(&(namespace.to_owned(), name.to_owned()))
    }

    /// Replaces the known policies with a list, except those that `keep` selects.
    pub fn set_policies(&mut self, all: BTreeMap<Name, Policy>, keep: impl Fn(&Name) -> bool) {
        self.known.policies.retain(|name, _| keep(name));
        self.known.policies.extend(all);
        self.chains = Chains::default();
        self.rules = None;
    }

    /// Adds, updates or removes a policy.
    pub fn set_policy(&mut self, name: Name, new: Option<Policy>) {
        self.chains.forget(&name);
        match new {
            Some(policy) => self.known.policies.insert(name, policy),
            None => self.known.policies.remove(&name),
        };
        self.rules = None;
    }

    /// Handles a policy that cannot be decoded. Unless an earlier version is known, it isolates all pods of its
    /// namespace and allows nothing, because ignoring it would fail open.
    pub fn deny_if_unknown(&mut self, name: Name, uid: String) {
        if self.known.policies.get(&name).is_none_or(|known| known.uid != uid) {
            let pods = LabelSelector::everything();
            let nothing = Some(Vec::new());
            let policy = Policy { uid, pods, ingress: nothing.clone(), egress: nothing };
            self.set_policy(name, Some(policy));
        }
    }

    /// Replaces the known namespaces with a list, except those that `keep` selects.
    pub fn set_namespaces(&mut self, all: BTreeMap<String, Labels>, keep: impl Fn(&str) -> bool) {
        let known = self.known.namespaces.keys().filter(|name| !keep(name));
        let gone: Vec<String> = known.filter(|name| !all.contains_key(*name)).cloned().collect();
        gone.into_iter().for_each(|name| self.set_namespace(name, None));
        all.into_iter().for_each(|(name, labels)| self.set_namespace(name, Some(labels)));
    }

    /// Adds, updates or removes a namespace.
    pub fn set_namespace(&mut self, name: String, new: Option<Labels>) {
        let old = self.known.namespaces.get(&name);
        if old != new.as_ref() {
            self.sets.change_namespace(&name, old, new.as_ref(), &self.known.pods);
            if identity::NAMESPACES.contains(&name.as_str()) {
                self.chains = Chains::default();
                self.rules = None;
            }
        }
        match new {
            Some(labels) => self.known.namespaces.insert(name, labels),
            None => self.known.namespaces.remove(&name),
        };
    }

    /// Sets the source addresses of all nodes' Ingress proxies.
    pub fn set_proxies(&mut self, proxies: &[IpAddr]) {
        if self.known.proxies != proxies {
            self.known.proxies = proxies.to_vec();
            self.sets.change_proxies(&self.known);
        }
    }

    /// Replaces the pods from the API with a list, except those that `keep` selects.
    pub fn see_pods(&mut self, all: BTreeMap<Name, Pod>, keep: impl Fn(&Name) -> bool) {
        let known = self.known.pods.keys().filter(|name| !all.contains_key(*name) && !keep(name));
        // The synthetic cluster DNS pod has an empty name.
        let gone: BTreeSet<Name> = known.filter(|name| !name.1.is_empty()).cloned().collect();
        gone.into_iter().for_each(|name| self.see_pod(name, None));
        all.into_iter().for_each(|(name, pod)| self.see_pod(name, Some(pod)));
    }

    /// Adds or updates a pod from the API. `None` means that it was deleted or no longer has a pod IP.
    pub fn see_pod(&mut self, name: Name, seen: Option<Pod>) {
        let shown = match self.known.started.get_mut(&name) {
            Some(started) => {
                started.seen = seen;
                Some(started.merged())
            }
            None => seen,
        };
        self.put_pod(name, shown);
    }

    /// Replaces the set of pods that were started here.
    pub fn set_started(&mut self, all: &BTreeMap<Name, Pod>) {
        let known = self.known.started.keys();
        let ended: Vec<Name> = known.filter(|name| !all.contains_key(*name)).cloned().collect();
        for name in ended {
            let seen = self.known.started.remove(&name).and_then(|started| started.seen);
            self.put_pod(name, seen);
        }
        for (name, here) in all {
            if self.known.started.get(name).is_some_and(|started| started.here == *here) {
                continue;
            }
            let seen = match self.known.started.remove(name) {
                Some(started) => started.seen,
                None => self.known.pods.get(name).cloned(),
            };
            let started = Started { here: here.clone(), seen };
            let shown = started.merged();
            self.known.started.insert(name.clone(), started);
            // The pod that owns an IP may have changed.
            self.rules = None;
            self.put_pod(name.clone(), Some(shown));
        }
    }

    fn put_pod(&mut self, name: Name, new: Option<Pod>) {
        let old = self.known.pods.get(&name);
        if old == new.as_ref() {
            return;
        }
        let labels = self.known.namespaces.get(&name.0);
        self.sets.change_pod(&name.0, labels, old, new.as_ref());
        let is_here = |pod: &Pod| pod.ips.iter().any(|ip| self.known.place.has(*ip));
        if old.is_some_and(is_here) || new.as_ref().is_some_and(is_here) {
            self.rules = None;
        }
        match new {
            Some(pod) => self.known.pods.insert(name, pod),
            None => self.known.pods.remove(&name),
        };
    }

    /// Builds the table for the current state.
    pub fn table(&mut self) -> Table {
        let rules = match self.rules.take() {
            Some(rules) => rules,
            None => Arc::new(self.chains.rules(&self.known, &mut self.sets)),
        };
        self.rules = Some(rules.clone());
        Table { families: self.known.place.families(), sets: self.sets.table(), rules }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreadable_policy_keeps_its_last_version_or_denies_all() {
        let name = |name: &str| ("shop".to_owned(), name.to_owned());
        let last = Policy {
            uid: "u1".into(),
            pods: LabelSelector::nothing(),
            ingress: None,
            egress: None,
        };
        let mut policies = Policies::default();
        policies.set_policy(name("known"), Some(last.clone()));
        policies.set_policy(name("deleted"), Some(last.clone()));
        policies.set_policies(BTreeMap::new(), |kept| *kept == name("known"));
        policies.deny_if_unknown(name("known"), "u1".into());
        policies.deny_if_unknown(name("new"), "u2".into());
        let pods = LabelSelector::everything();
        let nothing = Some(Vec::new());
        let deny = Policy { uid: "u2".into(), pods, ingress: nothing.clone(), egress: nothing };
        assert_eq!(policies.known.policies, [(name("known"), last), (name("new"), deny)].into());
    }
}
