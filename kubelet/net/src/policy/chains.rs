//! Builds the nftables chains for local pods and for the NetworkPolicies that isolate them.

use super::kernel::{Direction, map};
use super::known::{Known, Name};
use super::objects::Policy;
use super::rules;
use super::sets::{Key, Sets, name_of};
use crate::family::FamilyKeywords;
use crate::services::ruleset::Ruleset;
use rkube_api::family::Family;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::net::IpAddr;

/// The maximum length of a chain name that is derived from a policy's name. nftables allows 127 bytes.
const MAX_NAME: usize = 100;

/// The chains of policies that isolate pods of this node.
#[derive(Debug, Default)]
pub struct Chains {
    cache: BTreeMap<(Direction, Name), Chain>,
}

#[derive(Debug)]
struct Chain {
    name: String,
    rules: String,
    /// The sets that the rules reference.
    sets: Vec<u32>,
}

impl Chains {
    /// Drops the cached chains of a policy that has changed.
    pub fn forget(&mut self, policy: &Name) {
        for way in Direction::ALL {
            self.cache.remove(&(way, policy.clone()));
        }
    }

    /// All rules for this node's pods. Fills the sets that they need and drops the others.
    pub fn rules(&mut self, known: &Known, sets: &mut Sets) -> Ruleset {
        let mut all = Ruleset::default();
        let mut used = BTreeSet::new();
        // A terminated pod may still have the same IP in the API. The pod that runs here comes last and wins.
        let (old, new): (Vec<_>, Vec<_>) =
            known.pods.iter().partition(|(name, _)| !known.started.contains_key(*name));
        for (name, pod) in old.into_iter().chain(new) {
            for ip in pod.ips.iter().filter(|ip| known.place.has(**ip)) {
                for way in Direction::ALL {
                    let isolating: Vec<_> = known.isolating(name, pod, way).collect();
                    add_pod(&mut all, way, *ip, &isolating);
                    used.extend(isolating.into_iter().map(|(policy, _)| (way, policy.clone())));
                }
            }
        }
        self.cache.retain(|of, _| used.contains(of));
        for (way, name) in used {
            let Some(policy) = known.policies.get(&name) else { continue };
            let make = || Chain::of(way, &name, policy, known, sets);
            let chain = self.cache.entry((way, name.clone())).or_insert_with(make);
            all.chains.insert(chain.name.clone(), chain.rules.clone());
        }
        sets.keep(&self.cache.values().flat_map(|chain| chain.sets.iter().copied()).collect());
        all
    }
}

impl Chain {
    fn of(way: Direction, name: &Name, policy: &Policy, known: &Known, sets: &mut Sets) -> Self {
        let mut rules = String::new();
        let mut named = Vec::new();
        let mut set = |key: Key| {
            let number = sets.number(key, known);
            named.push(number);
            name_of(number)
        };
        for rule in policy.rules(way).into_iter().flatten() {
            rules::write(&mut rules, way, rule, known, &mut set);
        }
        Chain { name: chain_of(way, name, policy), rules, sets: named }
    }
}

/// The name of the chain for a policy's rules in one direction.
fn chain_of(way: Direction, (namespace, name): &Name, policy: &Policy) -> String {
    let whole = format!("{}/{namespace}/{name}", way.word());
    if whole.len() <= MAX_NAME { whole } else { format!("{}/{}", way.word(), policy.uid) }
}

/// Adds the verdict for a local pod IP in one direction: accept all, or what one of these policies allows. A pod can
/// always reach itself.
fn add_pod(rules: &mut Ruleset, way: Direction, ip: IpAddr, isolating: &[(&Name, &Policy)]) {
    let family = Family::of(ip);
    let key = (map(way, family), ip.to_string());
    // Chain names must not contain the colons of IPv6 addresses.
    let own = format!("{}/{}", way.word(), ip.to_string().replace(':', "_"));
    if isolating.is_empty() {
        rules.chains.remove(&own);
        rules.elements.insert(key, "open".into());
        return;
    }
    let mut text = format!("ct {} {} saddr {ip} accept\n", way.other(), family.word());
    for (name, policy) in isolating {
        let _ = writeln!(text, "jump {}", chain_of(way, name, policy));
    }
    text += "counter drop\n";
    rules.chains.insert(own.clone(), text);
    rules.elements.insert(key, own);
}
