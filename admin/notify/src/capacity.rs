//! Limits the open findings of a target, so that the statuses of all targets fit into a ConfigMap. Pure.
//!
//! Each kind of finding may fill a target only up to its own limit, which leaves the rest to the more important kinds. So
//! no number of warnings hides an error, and namespaces cannot hide a finding of the cluster of the same severity. One
//! namespace alone cannot fill the share of all namespaces; several together can.

use crate::tracker::{Changes, summary};
use rkube_report::notifications::Summary;
use rkube_why::{Finding, Severity};
use std::collections::BTreeMap;

/// The findings of the control plane belong to this namespace.
const SYSTEM_NAMESPACE: &str = "kube-system";

/// A finding is sent only while fewer than these are open.
struct Limits {
    total: usize,
    in_its_namespace: usize,
}

fn limits(finding: &Finding) -> Limits {
    let is_of_cluster = ["", SYSTEM_NAMESPACE].contains(&finding.object.namespace.as_str());
    match (finding.severity, is_of_cluster) {
        (Severity::Error, true) => Limits { total: 250, in_its_namespace: usize::MAX },
        (Severity::Error, false) => Limits { total: 210, in_its_namespace: 100 },
        (_, true) => Limits { total: 150, in_its_namespace: usize::MAX },
        (_, false) => Limits { total: 125, in_its_namespace: 50 },
    }
}

/// The namespace of an open finding; for an object without one, its kind.
fn group(summary: &Summary) -> String {
    summary.object.split('/').next().unwrap_or_default().to_owned()
}

/// Removes the begun findings for which the target has no capacity, and returns them.
pub fn withhold<'a>(
    changes: &mut Changes<'a>,
    open: &BTreeMap<String, Summary>,
) -> Vec<&'a Finding> {
    let mut total = 0;
    let mut by_group = BTreeMap::<String, usize>::new();
    for (_, summary) in open.iter().filter(|(id, _)| !changes.ended.contains_key(*id)) {
        total += 1;
        *by_group.entry(group(summary)).or_default() += 1;
    }
    let mut withheld = Vec::new();
    for finding in std::mem::take(&mut changes.begun) {
        let limits = limits(finding);
        let in_group = by_group.entry(group(&summary(finding))).or_default();
        if total < limits.total && *in_group < limits.in_its_namespace {
            total += 1;
            *in_group += 1;
            changes.begun.push(finding);
        } else {
            withheld.push(finding);
        }
    }
    withheld
}

#[cfg(test)]
mod tests {
    use super::*;
    use rkube_api::kinds;
    use rkube_why::ObjectRef;

    /// Offers findings to a target, and returns how many it gets.
    fn send(
        open: &mut BTreeMap<String, Summary>,
        severity: Severity,
        namespace: &str,
        count: usize,
    ) -> usize {
        let finding = |number: usize| {
            let object = ObjectRef::new(kinds::POD, namespace, &format!("{severity:?}-{number}"));
            Finding::new(severity, "Fault", object, "")
        };
        let findings = Vec::from_iter((0..count).map(finding));
        let mut changes = Changes { begun: findings.iter().collect(), ..Changes::default() };
        let withheld = withhold(&mut changes, open);
        assert_eq!(withheld.len() + changes.begun.len(), count);
        changes.record(open);
        changes.begun.len()
    }

    #[test]
    fn one_namespace_hides_nothing_of_another() {
        let mut open = BTreeMap::new();
        assert_eq!(send(&mut open, Severity::Warning, "previews", 300), 50);
        assert_eq!(send(&mut open, Severity::Error, "previews", 300), 50);
        assert_eq!(send(&mut open, Severity::Warning, "shop", 1), 1);
        assert_eq!(send(&mut open, Severity::Error, "shop", 1), 1);
    }

    #[test]
    fn warnings_hide_no_error_and_namespaces_hide_no_error_of_the_cluster() {
        let mut open = BTreeMap::new();
        for namespace in ["a", "b", "c", "d", "kube-system"] {
            assert_eq!(send(&mut open, Severity::Warning, namespace, 300) == 0, namespace == "d");
        }
        assert_eq!(send(&mut open, Severity::Error, "a", 300), 50);
        assert_eq!(send(&mut open, Severity::Error, "b", 300), 10);
        assert_eq!(send(&mut open, Severity::Error, "", 300), 40);
    }
}
