//! The dependencies between pods, and the order that follows from them.

use crate::labels::ServiceRecord;
use crate::model::{Condition, Dependency};
use crate::planner::{Member, Planner};
use std::collections::{BTreeMap, BTreeSet};

/// Sorts services so that each follows its dependencies, and otherwise by name. Stop them in the reverse order.
///
/// Dependencies that are not among the services are disregarded. So is one dependency of each cycle, which only the
/// records of different versions of a project can form.
pub fn dependency_order<'a>(
    services: impl IntoIterator<Item = &'a ServiceRecord>,
) -> Vec<&'a ServiceRecord> {
    let mut pending = Vec::from_iter(services);
    pending.sort_by_key(|service| &service.name);
    let mut ordered = Vec::new();
    while !pending.is_empty() {
        let names = BTreeSet::from_iter(pending.iter().map(|service| &service.name));
        let is_free = |s: &&ServiceRecord| !s.depends_on.keys().any(|name| names.contains(name));
        ordered.push(pending.remove(pending.iter().position(is_free).unwrap_or(0)));
    }
    ordered
}

impl Planner<'_> {
    /// What must hold before a pod is created: the dependencies of all its services on other pods.
    pub fn pod_dependencies(&self, members: &[Member]) -> BTreeMap<String, Dependency> {
        let owner = members[0].name;
        let mut dependencies_by_service = BTreeMap::<String, Dependency>::new();
        for member in members {
            for (name, dependency) in &member.service.depends_on {
                let key = member.key.at("depends_on").at(name);
                if !self.model.services.contains_key(name) {
                    // The loader accepts this only for an optional dependency whose profile is not active.
                } else if self.model.pod_owner(name) == owner {
                    if dependency.condition != Condition::Started {
                        key.warn("the condition is ignored: services that share a network namespace start together");
                    }
                } else if member.name != owner
                    && self.model.select([name.as_str()], true).contains(owner)
                {
                    key.warn(format!("ignored: this service starts together with {owner:?}, on which {name:?} depends"));
                } else {
                    let merged = dependencies_by_service.entry(name.clone()).or_insert(*dependency);
                    merged.condition = merged.condition.max(dependency.condition);
                    merged.required |= dependency.required;
                    merged.restart |= dependency.restart;
                }
            }
        }
        dependencies_by_service
    }
}
