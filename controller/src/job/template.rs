//! Builds a Job's new pods.
//!
//! A Job, or each of its indexes, has a deterministic sequence of names, and a new pod takes the first free one. So a
//! controller with a stale cache requests the same name and is rejected, instead of creating a duplicate.

use super::{
    pods::{FAILURE_COUNT, IGNORED_FAILURE_COUNT, INDEX, TRACKING_FINALIZER, failures_before},
    progress::Progress,
};
use crate::common::{controlled_by, fnv32, generated_name, name, suffix_of, uid};
use k8s_openapi::{
    api::core::v1::{Container, EnvVar, EnvVarSource, ObjectFieldSelector, PodSpec},
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use rkube_runtime::Pod;
use std::collections::HashSet;

const INDEX_VARIABLE: &str = "JOB_COMPLETION_INDEX";

/// `count` pods for a non-indexed Job.
pub(super) fn non_indexed(
    progress: &Progress<'_>,
    taken: &HashSet<String>,
    count: usize,
) -> Vec<Pod> {
    let base = name(&progress.job.metadata);
    names(progress, base, taken).take(count).map(|name| pod(progress, name, base)).collect()
}

/// A pod for each of these indexes.
pub(super) fn indexed(
    progress: &Progress<'_>,
    taken: &HashSet<String>,
    indexes: &[u32],
) -> Vec<Pod> {
    let of = |index: &u32| {
        let base = indexed_base(name(&progress.job.metadata), *index);
        let name = names(progress, &base, taken).next()?;
        Some(with_index(progress, pod(progress, name, &base), *index))
    };
    indexes.iter().filter_map(of).collect()
}

/// The Job's name and the index, truncated to leave space for a suffix.
fn indexed_base(job: &str, index: u32) -> String {
    let index = index.to_string();
    let max_len = 63 - 6 - 1 - index.len();
    let cut = job.char_indices().map(|(i, _)| i).find(|i| *i >= max_len).unwrap_or(job.len());
    format!("{}-{index}", &job[..cut])
}

fn names<'a>(
    progress: &'a Progress<'_>,
    base: &'a str,
    taken: &'a HashSet<String>,
) -> impl Iterator<Item = String> + 'a {
    let seed = uid(&progress.job.metadata);
    (0u32..)
        .map(move |n| suffix_of(fnv32([seed.as_bytes(), base.as_bytes(), &n.to_le_bytes()])))
        .map(move |suffix| generated_name(base, &suffix))
        .filter(|name| !taken.contains(name))
}

fn pod(progress: &Progress<'_>, pod_name: String, base: &str) -> Pod {
    let job = &progress.job.metadata;
    let template = progress.spec.template.clone();
    let of_template = template.metadata.unwrap_or_default();
    let mut finalizers = of_template.finalizers.unwrap_or_default();
    if !finalizers.iter().any(|finalizer| finalizer == TRACKING_FINALIZER) {
        finalizers.push(TRACKING_FINALIZER.into());
    }
    let metadata = ObjectMeta {
        name: Some(pod_name),
        generate_name: Some(format!("{base}-")),
        namespace: job.namespace.clone(),
        labels: of_template.labels,
        annotations: rkube_api::extensions::kept::inherit(of_template.annotations, job),
        finalizers: Some(finalizers),
        owner_references: Some(vec![controlled_by(job, "batch/v1", "Job")]),
        ..Default::default()
    };
    Pod { metadata, spec: template.spec.map(Into::into), status: None }
}

/// Adds the pod's completion index and the index's failure counts.
fn with_index(progress: &Progress<'_>, mut pod: Pod, index: u32) -> Pod {
    let labels = pod.metadata.labels.get_or_insert_default();
    labels.insert(INDEX.into(), index.to_string());
    let annotations = pod.metadata.annotations.get_or_insert_default();
    annotations.insert(INDEX.into(), index.to_string());
    if progress.spec.backoff_limit_per_index.is_some() {
        let (counted, ignored) = failures(progress, index);
        annotations.insert(FAILURE_COUNT.into(), counted.to_string());
        if ignored > 0 {
            annotations.insert(IGNORED_FAILURE_COUNT.into(), ignored.to_string());
        }
    }
    if let Some(spec) = &mut pod.spec {
        spec.hostname = Some(format!("{}-{index}", name(&progress.job.metadata)));
        add_variable(spec);
    }
    pod
}

/// The counted and ignored failures of an index.
fn failures(progress: &Progress<'_>, index: u32) -> (i32, i32) {
    let Some(last) = progress.held.get(&index) else { return (0, 0) };
    let (counted, ignored) = failures_before(last);
    if progress.counts(last) {
        (counted.saturating_add(1), ignored)
    } else {
        (counted, ignored.saturating_add(1))
    }
}

fn add_variable(spec: &mut PodSpec) {
    let variable = || EnvVar {
        name: INDEX_VARIABLE.into(),
        value_from: Some(EnvVarSource {
            field_ref: Some(ObjectFieldSelector {
                field_path: format!("metadata.labels['{INDEX}']"),
                ..Default::default()
            }),
            ..Default::default()
        }),
        value: None,
    };
    let add = |container: &mut Container| {
        let variables = container.env.get_or_insert_default();
        if !variables.iter().any(|v| v.name == INDEX_VARIABLE) {
            variables.push(variable());
        }
    };
    spec.init_containers.iter_mut().flatten().chain(&mut spec.containers).for_each(add);
}
