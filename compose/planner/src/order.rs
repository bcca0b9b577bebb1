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
    let mut pending = BTreeMap::from_iter(services.into_iter().map(|s| (s.name.as_str(), s)));
    let mut dependents = BTreeMap::<&str, Vec<&str>>::new();
    let mut unmet = BTreeMap::<&str, usize>::new();
    for (&name, service) in &pending {
        for dependency in service.depends_on.keys().filter(|d| pending.contains_key(d.as_str())) {
            dependents.entry(dependency).or_default().push(name);
            *unmet.entry(name).or_default() += 1;
        }
    }
    let mut free = BTreeSet::from_iter(pending.keys().copied().filter(|n| !unmet.contains_key(n)));
    let mut ordered = Vec::new();
    while let Some(next) = free.pop_first().or_else(|| pending.keys().next().copied()) {
        ordered.extend(pending.remove(next));
        for dependent in dependents.remove(next).unwrap_or_default() {
            let count = unmet.entry(dependent).or_default();
            *count -= 1;
            if *count == 0 {
                free.insert(dependent);
            }
        }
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
