//! An nftables table as data, and the script that changes one table into another.
//!
//! Only the difference is written, in one transaction, so no packet sees a partial change.

use crate::family::FamilyKeywords;
use rkube_api::family::Family;
use std::collections::BTreeMap;
use std::fmt::Write as _;

/// The chains, sets and map elements of one table, without its static part.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ruleset {
    /// Sets of client addresses by name, with their IP family and their timeout in seconds.
    pub sets: BTreeMap<String, (Family, u32)>,
    /// Chains by name, with one rule per line.
    pub chains: BTreeMap<String, String>,
    /// The target chain of each verdict map element, by map and key.
    pub elements: BTreeMap<(&'static str, String), String>,
}

impl Ruleset {
    /// Adds the contents of another ruleset.
    pub(super) fn extend(&mut self, other: Ruleset) {
        self.sets.extend(other.sets);
        self.chains.extend(other.chains);
        self.elements.extend(other.elements);
    }

    /// The script that changes `old` into `self` in `table` (family and name); empty if they are equal.
    pub fn script(&self, old: &Ruleset, table: &str) -> String {
        let mut out = String::new();
        let mut line = |text: std::fmt::Arguments| {
            let _ = writeln!(out, "{text}");
        };
        // A set whose timeout has changed is recreated, and the chains that reference it are rewritten.
        let is_same_set = |name: &String| self.sets.get(name) == old.sets.get(name);
        let renewed: Vec<String> =
            old.sets.keys().filter(|name| !is_same_set(name)).map(|n| format!("@{n} ")).collect();
        let is_same_chain = |name: &String| {
            self.chains.get(name) == old.chains.get(name)
                && !renewed.iter().any(|set| self.chains[name].contains(set))
        };
        let elements = old.elements.iter().filter(|(key, to)| self.elements.get(key) != Some(to));
        for ((map, key), _) in elements {
            line(format_args!("delete element {table} {map} {{ {key} }}"));
        }
        let gone = |name: &&String| !self.chains.contains_key(*name);
        let stale = old.chains.keys().filter(|name| gone(name) || !is_same_chain(name));
        stale.for_each(|name| line(format_args!("flush chain {table} {name}")));
        for name in old.chains.keys().filter(gone) {
            line(format_args!("delete chain {table} {name}"));
        }
        for name in old.sets.keys().filter(|name| !is_same_set(name)) {
            line(format_args!("delete set {table} {name}"));
        }
        for (name, (family, seconds)) in self.sets.iter().filter(|(name, _)| !is_same_set(name)) {
            line(format_args!(
                "add set {table} {name} {{ type {}; flags dynamic,timeout; timeout {seconds}s; }}",
                family.addresses()
            ));
        }
        // Add all chains first, because rules reference other chains.
        for name in self.chains.keys().filter(|name| !old.chains.contains_key(*name)) {
            line(format_args!("add chain {table} {name}"));
        }
        for (name, rules) in self.chains.iter().filter(|(name, _)| !is_same_chain(name)) {
            for rule in rules.lines() {
                line(format_args!("add rule {table} {name} {rule}"));
            }
        }
        for ((map, key), chain) in &self.elements {
            if old.elements.get(&(*map, key.clone())) != Some(chain) {
                line(format_args!("add element {table} {map} {{ {key} : goto {chain} }}"));
            }
        }
        out
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ruleset(timeout: u32, rule: &str) -> Ruleset {
        Ruleset {
            sets: BTreeMap::from([("s".into(), (Family::V4, timeout))]),
            chains: BTreeMap::from([
                ("a".into(), "update @s { ip saddr }\naccept".into()),
                ("b".into(), rule.into()),
            ]),
            elements: BTreeMap::from([(("m", "10.43.0.7 . tcp . 80".into()), "b".into())]),
        }
    }

    #[test]
    fn script_contains_only_changes() {
        let old = ruleset(10, "goto a");
        assert_eq!(old.script(&old, "ip t"), "");
        let new = ruleset(10, "drop");
        assert_eq!(new.script(&old, "ip t"), "flush chain ip t b\nadd rule ip t b drop\n");
    }

    #[test]
    fn changed_timeout_recreates_the_set_and_its_chains() {
        let script = ruleset(20, "drop").script(&ruleset(10, "drop"), "ip t");
        assert_eq!(
            script,
            "flush chain ip t a\n\
             delete set ip t s\n\
             add set ip t s { type ipv4_addr; flags dynamic,timeout; timeout 20s; }\n\
             add rule ip t a update @s { ip saddr }\n\
             add rule ip t a accept\n"
        );
    }

    #[test]
    fn references_are_removed_before_chains_and_sets_are_deleted() {
        let script = Ruleset::default().script(&ruleset(10, "goto a"), "ip t");
        assert_eq!(
            script,
            "delete element ip t m { 10.43.0.7 . tcp . 80 }\n\
             flush chain ip t a\nflush chain ip t b\ndelete chain ip t a\ndelete chain ip t b\n\
             delete set ip t s\n"
        );
    }
}
