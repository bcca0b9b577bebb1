//! A DaemonSet's ControllerRevisions, and which template a daemon pod has.

use super::plan::{Action, Work};
use crate::{
    claim::claim,
    history::{self, Change, DAEMON_SET, History, Owner, POD_LABEL, UpdateRevision},
};
use k8s_openapi::api::apps::v1::{ControllerRevision, DaemonSet};
use rkube_api::object::typed::find_annotation;
use rkube_api::selector::LabelSelector;
use rkube_runtime::Pod;
use std::{collections::HashSet, sync::Arc};

/// The legacy template generation label; the API server keeps the value in the DaemonSet's annotations.
const GENERATION_LABEL: &str = "pod-template-generation";
const GENERATION_ANNOTATION: &str = "deprecated.daemonset.template.generation";

/// The legacy generation label for new pods.
pub(super) fn generation_label(set: &DaemonSet) -> Option<(String, String)> {
    let generation = find_annotation(&set.metadata, GENERATION_ANNOTATION)?;
    generation.parse::<i64>().ok()?;
    Some((GENERATION_LABEL.into(), generation.into()))
}

/// The hash of the pod's template.
pub(super) fn hash_of(pod: &Pod) -> Option<&str> {
    pod.metadata.labels.as_ref()?.get(POD_LABEL).map(String::as_str)
}

/// Whether the pod has the current template. The generation counts only if there is no hash: a pod may be adopted from
/// a former DaemonSet that used the same generations for other templates.
pub(super) fn is_updated(pod: &Pod, set: &DaemonSet, hash: &str) -> bool {
    let has = |(key, value): (String, String)| {
        pod.metadata.labels.as_ref().is_some_and(|labels| labels.get(&key) == Some(&value))
    };
    hash_of(pod).map_or_else(|| generation_label(set).is_some_and(has), |own| own == hash)
}

/// Returns the DaemonSet's history, the revision of its template, and the changes needed to bring them about.
pub(super) fn sync_history(
    set: &DaemonSet,
    selector: &LabelSelector,
    nearby: &[Arc<ControllerRevision>],
) -> (History, UpdateRevision, Vec<Change>) {
    let claimed = claim(&set.metadata, selector, nearby);
    let mut changes: Vec<_> = claimed.adopt.iter().cloned().map(Change::Adopt).collect();
    changes.extend(claimed.release.into_iter().map(Change::Release));
    let history = History::new(claimed.owned.into_iter().chain(claimed.adopt).collect());
    let owner = Owner {
        owner_kind: DAEMON_SET,
        meta: &set.metadata,
        template: &set.spec.template,
        collisions: set.status.as_ref().and_then(|s| s.collision_count).unwrap_or(0),
    };
    let mut present = history.present(&owner, nearby);
    changes.extend(present.change.take());
    (history, present, changes)
}

/// The hash that pods of a revision carry.
pub(super) fn hash_of_revision(revision: &ControllerRevision) -> &str {
    history::pod_label(DAEMON_SET, revision)
}

/// Plans the deletion of revisions beyond the limit that no pod uses.
pub(super) fn clean_up(work: &mut Work, history: &History) {
    let pods = work.by_node.values().flat_map(|place| &place.pods).chain(&work.strays);
    let mut live: HashSet<&str> = pods.filter_map(|pod| hash_of(pod)).collect();
    live.insert(&work.hash);
    let limit = work.view.set.spec.revision_history_limit.unwrap_or(10);
    let is_live = |revision: &ControllerRevision| live.contains(hash_of_revision(revision));
    let surplus = history.surplus(is_live, usize::try_from(limit).unwrap_or(0));
    work.plan.actions.extend(surplus.into_iter().map(Action::Revise));
}
