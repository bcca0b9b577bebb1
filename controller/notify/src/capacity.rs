//! Limits the open findings of a target, so that the statuses of all targets fit into a ConfigMap. Pure.
//!
//! Each kind of finding may fill a target only up to its own limit, which leaves the rest to the more important kinds. So
//! no number of warnings hides an error, and namespaces cannot hide a finding of the cluster of the same severity. The cluster's
//! warnings have a reserve that the errors of namespaces cannot take. One namespace alone cannot fill the share of all
//! namespaces; several together can.

use crate::tracker::{Changes, summary};
use rkube_why::{Finding, Severity};
use rkube_wire::notifications::Summary;
use std::collections::BTreeMap;

/// The findings of the control plane belong to this namespace.
const SYSTEM_NAMESPACE: &str = "kube-system";

/// A finding of the cluster is always sent while fewer than these of the cluster are open.
const CLUSTER_RESERVE: usize = 15;

/// A finding is sent only while fewer than these are open.
struct Limits {
    total: usize,
    in_its_namespace: usize,
}

fn limits(severity: Severity, is_of_cluster: bool) -> Limits {
    match (severity, is_of_cluster) {
        (Severity::Error, true) => Limits { total: 250, in_its_namespace: usize::MAX },
        (Severity::Error, false) => Limits { total: 210, in_its_namespace: 100 },
        (_, true) => Limits { total: 150, in_its_namespace: usize::MAX },
        (_, false) => Limits { total: 125, in_its_namespace: 50 },
    }
}

/// The namespace of an open finding; `None` for a finding of the cluster.
fn namespace(summary: &Summary) -> Option<String> {
    let (first, rest) = summary.object.split_once('/')?;
    // Without a namespace, the object is only a type and a name.
    let is_namespaced = rest.contains('/');
    (is_namespaced && first != SYSTEM_NAMESPACE).then(|| first.to_owned())
}

/// Removes the begun findings for which the target has no capacity, and returns them.
pub fn withhold<'a>(
    changes: &mut Changes<'a>,
    open: &BTreeMap<String, Summary>,
) -> Vec<&'a Finding> {
    let mut total = 0;
    let mut by_namespace = BTreeMap::<Option<String>, usize>::new();
    for (_, summary) in open.iter().filter(|(id, _)| !changes.ended.contains_key(*id)) {
        total += 1;
        *by_namespace.entry(namespace(summary)).or_default() += 1;
    }
    let mut withheld = Vec::new();
    for finding in std::mem::take(&mut changes.begun) {
        let namespace = namespace(&summary(finding));
        let is_of_cluster = namespace.is_none();
        let limits = limits(finding.severity, is_of_cluster);
        let in_namespace = by_namespace.entry(namespace).or_default();
        let is_within_limits = total < limits.total && *in_namespace < limits.in_its_namespace;
        let is_in_reserve = is_of_cluster && *in_namespace < CLUSTER_RESERVE;
        if is_within_limits || is_in_reserve {
            total += 1;
            *in_namespace += 1;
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

    #[test]
    fn errors_of_namespaces_leave_capacity_for_warnings_and_errors_of_the_cluster() {
        let mut open = BTreeMap::new();
        for namespace in ["a", "b", "c"] {
            send(&mut open, Severity::Error, namespace, 300);
        }
        assert_eq!(send(&mut open, Severity::Warning, "", 300), 15);
        assert_eq!(send(&mut open, Severity::Error, "", 300), 25);
    }
}
