//! The rules of all Services in one IP family. An update compares only the Services that have changed, and the
//! frontends that those Services claim.

use super::Name;
use super::chains::{Action, Claim, Key, ServiceRules};
use super::ruleset::Ruleset;
use super::selection::EndpointAddr;
use super::slots::{self, SlotChange};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Default)]
pub(super) struct Table {
    /// The chains and sets of each Service, and the keys that it claims.
    services: BTreeMap<Name, (Ruleset, Vec<(Key, Claim)>)>,
    /// The claims for each key, of which the first applies. Services may have the same external IP.
    claims: BTreeMap<Key, BTreeMap<(Claim, Name), Action>>,
}

/// A transaction.
#[derive(Debug, Default)]
pub(super) struct Change {
    /// The changes to chains, sets and verdict maps, as a script for `nft`.
    pub script: String,
    pub slots: Vec<SlotChange>,
}

impl Table {
    /// Replaces the rules of these Services. Returns the change to the kernel's `table` (family and name).
    pub fn update(&mut self, changed: Vec<(Name, ServiceRules)>, table: &str) -> Change {
        let mut keys = BTreeSet::new();
        for (name, rules) in &changed {
            let old = self.services.get(name).into_iter().flat_map(|(_, claimed)| claimed);
            keys.extend(old.chain(rules.actions.keys()).map(|(key, _)| *key));
        }
        let before = Vec::from_iter(keys.iter().map(|key| self.action(key).cloned()));
        let mut old = Ruleset::default();
        let mut new = Ruleset::default();
        for (name, rules) in changed {
            old.extend(self.remove(&name));
            new.extend(rules.own.clone());
            self.insert(name, rules);
        }
        let mut slots = Vec::new();
        for (key, before) in keys.iter().zip(&before) {
            let before = place(key, before.as_ref(), &mut old);
            let after = place(key, self.action(key), &mut new);
            slots.extend(slots::changes(key.frontend, before, after));
        }
        Change { script: new.script(&old, table), slots }
    }

    fn action(&self, key: &Key) -> Option<&Action> {
        self.claims.get(key)?.values().next()
    }

    /// Removes a Service and returns its chains and sets.
    fn remove(&mut self, name: &Name) -> Ruleset {
        let (own, claimed) = self.services.remove(name).unwrap_or_default();
        for (key, claim) in claimed {
            let claims = self.claims.entry(key).or_default();
            claims.remove(&(claim, name.clone()));
            if claims.is_empty() {
                self.claims.remove(&key);
            }
        }
        own
    }

    fn insert(&mut self, name: Name, ServiceRules { own, actions }: ServiceRules) {
        if actions.is_empty() && own.chains.is_empty() {
            return;
        }
        self.services.insert(name.clone(), (own, actions.keys().copied().collect()));
        for ((key, claim), action) in actions {
            self.claims.entry(key).or_default().insert((claim, name.clone()), action);
        }
    }
}

/// Adds the verdict map element for an action to `rules`, or returns the endpoints for its slots.
fn place<'a>(key: &Key, action: Option<&'a Action>, rules: &mut Ruleset) -> &'a [EndpointAddr] {
    match action {
        Some(Action::Slots(endpoints)) => return endpoints,
        Some(Action::Goto(chain)) => {
            rules.elements.insert((key.map, key.frontend.to_string()), chain.clone());
        }
        None => {}
    }
    &[]
}
