//! Creates a Deployment's ReplicaSets, numbers their revisions and prunes old ones.

use super::plan::{Action, Work, size_of};
use crate::common::{
    controlled_by, fnv32, generated_name, letters_of, merge_diff, name, namespace,
};
use k8s_openapi::{
    api::{
        apps::v1::{ReplicaSet, ReplicaSetSpec},
        core::v1::PodTemplateSpec,
    },
    apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta},
};
use rkube_api::meta::LAST_APPLIED;
use rkube_api::object::typed::find_annotation;
use rkube_api::quantity::Quantity;
use serde_json::{Value, json};
use std::{collections::BTreeMap, sync::Arc};

pub(super) const HASH_LABEL: &str = "pod-template-hash";
const REVISION_ANNOTATION: &str = "deployment.kubernetes.io/revision";
const HISTORY_ANNOTATION: &str = "deployment.kubernetes.io/revision-history";
pub(super) const DESIRED_REPLICAS_ANNOTATION: &str = "deployment.kubernetes.io/desired-replicas";
pub(super) const MAX_REPLICAS_ANNOTATION: &str = "deployment.kubernetes.io/max-replicas";
/// The maximum length of the revision history annotation.
const MAX_HISTORY_BYTES: usize = 2000;

/// Whether the ReplicaSet was created from this template.
pub(super) fn is_of_template(set: &ReplicaSet, template: &PodTemplateSpec) -> bool {
    let own = set.spec.template.as_ref();
    own.is_some_and(|own| comparable(own) == comparable(template))
}

/// Normalizes a template for comparison: removes the hash label and puts resources in the form that the API server
/// stores.
fn comparable(template: &PodTemplateSpec) -> PodTemplateSpec {
    let mut template = template.clone();
    let metadata = template.metadata.get_or_insert_default();
    let mut labels = metadata.labels.take().unwrap_or_default();
    labels.remove(HASH_LABEL);
    metadata.labels = (!labels.is_empty()).then_some(labels);
    let spec = template.spec.iter_mut();
    let containers =
        spec.flat_map(|s| s.containers.iter_mut().chain(s.init_containers.iter_mut().flatten()));
    for resources in containers.filter_map(|c| c.resources.as_mut()) {
        let lists = [&mut resources.requests, &mut resources.limits];
        for amount in lists.into_iter().flatten().flat_map(|list| list.values_mut()) {
            if let Ok(exact) = Quantity::parse(&amount.0) {
                amount.0 = exact.rounded_to_milli().to_string();
            }
        }
    }
    template
}

/// The template hash in a ReplicaSet's name, salted with the collision count.
fn hash_of(template: &PodTemplateSpec, collisions: i32) -> String {
    // A template has string keys and finite numbers, so it always serializes.
    let bytes = serde_json::to_vec(template).unwrap_or_default();
    let collided = collisions.to_le_bytes();
    let salt: &[u8] = if collisions > 0 { &collided } else { &[] };
    letters_of(fnv32([bytes.as_slice(), salt]))
}

fn revision_of(meta: &ObjectMeta) -> i64 {
    find_annotation(meta, REVISION_ANNOTATION).and_then(|r| r.parse().ok()).unwrap_or(0)
}

/// Updates the annotations of the current template's ReplicaSet, and the Deployment's revision. A ReplicaSet that is
/// rolled back to gets a new revision and records its old one.
pub(super) fn sync(work: &mut Work) {
    let Some(set) = work.new.clone() else { return };
    let newest = work.old.iter().map(|s| revision_of(&s.metadata)).max().unwrap_or(0) + 1;
    let old = set.metadata.annotations.clone().unwrap_or_default();
    let annotations = annotations_of(work, &old, newest);
    let min_ready = work.spec.min_ready_seconds.unwrap_or(0);
    let changed_min_ready = set.spec.min_ready_seconds.unwrap_or(0) != min_ready;
    if annotations != old || changed_min_ready {
        let mut patch = json!({ "metadata": { "annotations": diff(&old, &annotations) } });
        if changed_min_ready {
            patch["spec"] = json!({ "minReadySeconds": min_ready });
        }
        let mut after = set.as_ref().clone();
        after.metadata.annotations = Some(annotations);
        work.plan.push(Action::PatchSet { set, patch });
        work.new = Some(Arc::new(after));
    }
    let revision = work.new.as_ref().map_or(0, |s| revision_of(&s.metadata));
    annotate(work, revision);
}

fn annotate(work: &mut Work, revision: i64) {
    let revision = revision.to_string();
    if find_annotation(&work.deployment.metadata, REVISION_ANNOTATION) != Some(revision.as_str()) {
        work.plan.push(Action::Annotate(json!({ REVISION_ANNOTATION: revision })));
    }
}

/// A ReplicaSet's annotations: those copied from the Deployment, and the revision.
fn annotations_of(
    work: &Work,
    old: &BTreeMap<String, String>,
    newest: i64,
) -> BTreeMap<String, String> {
    let mut annotations = old.clone();
    let inherited = work.deployment.metadata.annotations.iter().flatten();
    let inherited = inherited.filter(|(k, _)| is_inherited(k));
    annotations.extend(inherited.map(|(k, v)| (k.clone(), v.clone())));
    let had = old.get(REVISION_ANNOTATION).and_then(|r| r.parse::<i64>().ok());
    if had.unwrap_or(0) < newest {
        annotations.insert(REVISION_ANNOTATION.into(), newest.to_string());
        if let Some(had) = had {
            let history = old.get(HISTORY_ANNOTATION).map_or("", String::as_str);
            annotations.insert(HISTORY_ANNOTATION.into(), remember(history, had));
        }
    }
    annotations
}

fn is_inherited(key: &str) -> bool {
    key != LAST_APPLIED && !key.starts_with("deployment.kubernetes.io/")
}

/// Appends a revision to the history, dropping the oldest if it gets too long.
fn remember(history: &str, revision: i64) -> String {
    let mut revisions: Vec<&str> = history.split(',').filter(|r| !r.is_empty()).collect();
    let newest = revision.to_string();
    revisions.push(&newest);
    while revisions.len() > 1 && revisions.join(",").len() > MAX_HISTORY_BYTES {
        revisions.remove(0);
    }
    revisions.join(",")
}

/// The patch for the `desired-replicas` and `max-replicas` annotations; `None` if they are current.
pub(super) fn size_annotations(work: &Work, set: &ReplicaSet) -> Option<Value> {
    let old = set.metadata.annotations.clone().unwrap_or_default();
    let mut new = old.clone();
    new.extend(sizes(work));
    (new != old).then(|| diff(&old, &new))
}

fn sizes(work: &Work) -> [(String, String); 2] {
    let desired = work.replicas();
    let max = desired.saturating_add(work.bounds().max_surge);
    [
        (DESIRED_REPLICAS_ANNOTATION.into(), desired.to_string()),
        (MAX_REPLICAS_ANNOTATION.into(), max.to_string()),
    ]
}

fn diff(old: &BTreeMap<String, String>, new: &BTreeMap<String, String>) -> Value {
    merge_diff(&json!(old), &json!(new))
}

/// Creates the ReplicaSet for the current template. If its name is taken, even by an owned ReplicaSet that has been
/// edited, the collision count is incremented and the next attempt uses another name.
pub(super) fn create(work: &mut Work, replicas: i32) {
    let collisions = work.status.collision_count.unwrap_or(0);
    let hash = hash_of(&work.spec.template, collisions);
    let set_name = generated_name(name(&work.deployment.metadata), &hash);
    // A ReplicaSet that differs at generation 1 was mutated by admission, as every further one would be.
    let is_edited = |set: &Arc<ReplicaSet>| {
        name(&set.metadata) == set_name && set.metadata.generation > Some(1)
    };
    if work.view.taken.contains(&set_name) || work.old.iter().any(is_edited) {
        work.status.collision_count = Some(collisions + 1);
        return;
    }
    let revision = work.old.iter().map(|s| revision_of(&s.metadata)).max().unwrap_or(0) + 1;
    let mut annotations = annotations_of(work, &BTreeMap::new(), revision);
    annotations.extend(sizes(work));
    let set = new_set(work, set_name, &hash, annotations, replicas);
    work.plan.push(Action::CreateSet(Box::new(set.clone())));
    annotate(work, revision);
    work.new = Some(Arc::new(set));
}

fn new_set(
    work: &Work,
    set_name: String,
    hash: &str,
    annotations: BTreeMap<String, String>,
    replicas: i32,
) -> ReplicaSet {
    let label = || (HASH_LABEL.to_owned(), hash.to_owned());
    let mut template = work.spec.template.clone();
    let labels = template.metadata.get_or_insert_default().labels.get_or_insert_default();
    labels.extend([label()]);
    let labels = labels.clone();
    let mut selector: LabelSelector = work.spec.selector.clone();
    selector.match_labels.get_or_insert_default().extend([label()]);
    let owner = &work.deployment.metadata;
    ReplicaSet {
        metadata: ObjectMeta {
            name: Some(set_name),
            namespace: Some(namespace(owner).into()),
            labels: Some(labels),
            annotations: Some(annotations),
            owner_references: Some(vec![controlled_by(owner, "apps/v1", "Deployment")]),
            ..Default::default()
        },
        spec: ReplicaSetSpec {
            replicas: Some(replicas),
            min_ready_seconds: work.spec.min_ready_seconds.filter(|s| *s != 0),
            selector,
            template: Some(template),
        },
        status: None,
    }
}

/// Deletes the oldest ReplicaSets beyond the history limit, if their observed status shows that they are empty.
pub(super) fn clean_up(work: &mut Work) {
    let Some(limit) = work.spec.revision_history_limit else { return };
    let gone: Vec<_> =
        work.old.iter().filter(|s| s.metadata.deletion_timestamp.is_none()).cloned().collect();
    let surplus = gone.len().saturating_sub(usize::try_from(limit).unwrap_or(0));
    let mut oldest = gone;
    oldest.sort_by_key(|set| revision_of(&set.metadata));
    for set in oldest.into_iter().take(surplus).filter(|set| is_settled_empty(set)) {
        work.plan.push(Action::DeleteSet(set));
    }
}

fn is_settled_empty(set: &ReplicaSet) -> bool {
    let status = set.status.clone().unwrap_or_default();
    let observed = status.observed_generation.unwrap_or(0);
    size_of(set) == 0 && status.replicas == 0 && observed >= set.metadata.generation.unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::set;

    #[test]
    fn equivalent_quantities_compare_as_same_template() {
        let with = |cpu: &str| {
            let mut set = set("web-1", 1);
            let spec = set.spec.template.as_mut().unwrap().spec.as_mut().unwrap();
            let resources = json!({"limits": {"cpu": cpu}});
            spec.containers[0].resources = serde_json::from_value(resources).unwrap();
            set
        };
        let template = |set: ReplicaSet| set.spec.template.unwrap();
        assert!(is_of_template(&with("500m"), &template(with("0.5"))));
        assert!(!is_of_template(&with("500m"), &template(with("0.6"))));
    }
}
