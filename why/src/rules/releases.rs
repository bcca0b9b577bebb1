//! The recorded releases of Compose projects: one that is unfinished, and one that is the likely cause of a fault.

use crate::cluster::{Cluster, Read};
use crate::finding::{Change, Finding};
use crate::object::ObjectRef;
use crate::remedy::{Remedy, command};
use jiff::Timestamp;
use rkube_api::extensions::compose::releases::{
    Outcome, Summary, lock_name, object_name, previous,
};
use rkube_api::extensions::compose::{NAME, PROJECT};
use rkube_api::extensions::names::label_value;
use rkube_api::kinds;
use rkube_api::object::{find_annotation, namespace};
use rkube_api::selector::LabelSelector;
use serde_json::Value;
use std::collections::BTreeSet;

const MAX_CHANGES: usize = 5;

fn project_of(object: &Value) -> Option<&str> {
    object["metadata"]["labels"][PROJECT].as_str()
}

/// The releases of one project.
struct History<'a> {
    within: &'a str,
    /// The value of the project's label.
    project: &'a str,
    /// Oldest first.
    releases: Vec<Summary>,
}

impl<'a> History<'a> {
    fn read(cluster: &Cluster<'_>, within: &'a str, project: &'a str) -> Option<Self> {
        let maps = cluster.quietly(|| cluster.metadata(kinds::CONFIG_MAP, within))?.iter();
        let own = maps.filter(|map| project_of(map) == Some(project));
        let mut releases = Vec::from_iter(own.filter_map(Summary::of).flatten());
        releases.sort_by_key(|release| release.number);
        Some(History { within, project, releases })
    }

    fn object(&self, release: &Summary) -> ObjectRef {
        ObjectRef::new(kinds::CONFIG_MAP, self.within, &object_name(self.project, release.number))
    }

    /// The command that returns to the release before the latest, if there is one.
    fn rollback(&self, cluster: &Cluster<'_>) -> Option<String> {
        let number = previous(&self.releases)?.number.to_string();
        let namespace = cluster.quietly(|| cluster.get(kinds::NAMESPACE, "", self.within)).found();
        let given = namespace.and_then(|namespace| find_annotation(namespace, NAME));
        let name = given.filter(|name| label_value(name) == self.project).unwrap_or(self.project);
        Some(command(self.within, "compose -p {} rollback {}", &[name, &number]))
    }

    fn unfinished(&self, cluster: &Cluster<'_>) -> Option<Finding> {
        let latest = self.releases.last()?;
        let outcome = match latest.outcome {
            // The history has no Leases.
            Outcome::InProgress if cluster.is_live() => {
                match cluster
                    .quietly(|| cluster.get(kinds::LEASE, self.within, &lock_name(self.project)))
                {
                    Read::Found(lease) => latest.outcome_with(Some(lease), cluster.now()),
                    Read::Absent => Outcome::Unfinished,
                    Read::Unknown => return None,
                }
            }
            outcome => outcome,
        };
        if outcome != Outcome::Unfinished || !self.has_workloads(cluster) {
            return None;
        }
        let cause = format!(
            "release {} of the Compose project {} is unfinished, so its services may have different versions",
            latest.number, self.project
        );
        let complete = Remedy::new("complete it, in the project's directory").run(
            self.within,
            "compose up --wait",
            &[],
        );
        let mut finding = Finding::warning("ReleaseUnfinished", self.object(latest), cause)
            .since(Some(latest.time))
            .remedy(complete);
        finding.evidence.push(format!("{} began it: {}", latest.user, latest.description()));
        if let Some(rollback) = self.rollback(cluster) {
            finding = finding.remedy(Remedy {
                action: "return to the release before it".into(),
                commands: vec![rollback],
            });
        }
        Some(finding)
    }

    fn has_workloads(&self, cluster: &Cluster<'_>) -> bool {
        let selector = LabelSelector::from_map([(PROJECT, self.project)]);
        [kinds::DEPLOYMENT, kinds::JOB, kinds::DAEMON_SET, kinds::CRON_JOB].into_iter().any(
            |kind| {
                cluster
                    .quietly(|| cluster.select_items(kind, self.within, &selector))
                    .is_some_and(|items| !items.is_empty())
            },
        )
    }
}

/// Reports the unfinished releases of a namespace.
pub fn of_namespace(cluster: &Cluster<'_>, namespace: &Value) -> Vec<Finding> {
    let within = rkube_api::object::name(namespace);
    let maps = cluster.quietly(|| cluster.metadata(kinds::CONFIG_MAP, cluster.widest(within)));
    let own = maps.into_iter().flatten().filter(|map| rkube_api::object::namespace(map) == within);
    let projects = BTreeSet::from_iter(own.filter_map(project_of));
    projects
        .into_iter()
        .filter_map(|project| History::read(cluster, within, project)?.unfinished(cluster))
        .collect()
}

/// Reports the unfinished release of a workload's project. A survey finds it in the namespace.
pub fn of_workload(cluster: &Cluster<'_>, workload: &Value) -> Option<Finding> {
    if cluster.is_survey() {
        return None;
    }
    let project = project_of(workload)?;
    History::read(cluster, namespace(workload), project)?.unfinished(cluster)
}

/// The latest release of an object's project, if `is_suspect` accepts its time and an earlier one could replace it.
pub fn likely_release(
    cluster: &Cluster<'_>,
    object: &Value,
    is_suspect: impl Fn(Timestamp) -> bool,
) -> Option<Change> {
    let history = History::read(cluster, namespace(object), project_of(object)?)?;
    let latest = history
        .releases
        .last()
        .filter(|latest| !latest.changes.is_empty() && is_suspect(latest.time))?;
    let mut fields = Vec::from_iter(latest.changes.iter().take(MAX_CHANGES).cloned());
    if latest.changes.len() > MAX_CHANGES {
        fields.push(format!("and {} more", latest.changes.len() - MAX_CHANGES));
    }
    Some(Change {
        object: history.object(latest),
        user: latest.user.clone(),
        time: latest.time,
        action: format!("deployed release {}, recorded in", latest.number),
        fields,
        undo: history.rollback(cluster)?,
    })
}
