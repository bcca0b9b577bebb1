//! Creates and deletes daemon pods so that each node has the right number.

use super::{
    plan::{Action, NodePods, Work},
    revision,
};
use crate::{
    common::{controlled_by, fnv32, generated_name, is_ready, name, phase, suffix_of, uid},
    history::POD_LABEL,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use rkube_runtime::Pod;
use std::sync::Arc;

/// Plans one pod for every eligible node and none for the others.
pub(super) fn manage(work: &mut Work) {
    for (node, place) in work.by_node.clone() {
        if place.fit.run && place.pods.is_empty() {
            work.create.push(node);
        } else if place.fit.stay {
            keep(work, &node, &place);
        } else {
            work.withdraw.extend(place.pods.into_iter().filter(|pod| stays(pod)));
        }
    }
    // Nothing else deletes a pending pod whose node is gone; the pod GC deletes bound ones.
    let waiting = |pod: &&Arc<Pod>| pod.spec.as_ref().is_some_and(|s| s.node_name.is_none());
    let strays = work.strays.iter().filter(|pod| stays(pod)).filter(waiting);
    work.withdraw.extend(strays.cloned());
}

fn stays(pod: &Pod) -> bool {
    pod.metadata.deletion_timestamp.is_none()
}

/// Replaces terminal pods and keeps one running pod; during a surge update, one of each template.
fn keep(work: &mut Work, node: &str, place: &NodePods) {
    let mut running = Vec::new();
    let mut waits = false;
    for pod in place.pods.iter().filter(|pod| stays(pod)) {
        match (phase(pod), work.view.waits.get(node)) {
            ("Failed", Some(until)) if *until > work.now => {
                work.plan.recheck_at(*until, work.now);
                waits = true;
            }
            ("Failed" | "Succeeded", _) => {
                work.plan.push(Action::Replace { pod: pod.clone(), node: node.into() });
            }
            _ => running.push(pod.clone()),
        }
    }
    if work.bounds().max_surge == 0 {
        return work.delete.extend(running.into_iter().skip(1));
    }
    match running.len() {
        0 if place.fit.run && !waits => work.create.push(node.into()),
        0 | 1 => {}
        _ => keep_pair(work, running),
    }
}

/// Keeps the oldest pod of each template, and both only while the old one is ready and the new one is not yet
/// available.
fn keep_pair(work: &mut Work, running: Vec<Arc<Pod>>) {
    let (new, old): (Vec<_>, Vec<_>) =
        running.into_iter().partition(|pod| revision::hash_of(pod) == Some(work.hash.as_str()));
    let mut new = new.into_iter();
    let mut old = old.into_iter();
    let pair = (new.next(), old.next());
    work.delete.extend(new.chain(old));
    if let (Some(new), Some(old)) = pair
        && (!is_ready(&old) || work.is_available(&new))
    {
        work.delete.push(old);
    }
}

/// Builds a pod for `node` from the template.
pub(super) fn new_pod(work: &Work, node: &str) -> Pod {
    let set = &work.view.set.metadata;
    let of_template = work.view.set.spec.template.metadata.clone().unwrap_or_default();
    let mut labels = of_template.labels.unwrap_or_default();
    labels.extend(revision::generation_label(&work.view.set));
    labels.insert(POD_LABEL.into(), work.hash.clone());
    let metadata = ObjectMeta {
        name: new_name(work, node),
        generate_name: Some(format!("{}-", name(set))),
        namespace: set.namespace.clone(),
        labels: Some(labels),
        annotations: rkube_api::extensions::kept::inherit(of_template.annotations, set),
        finalizers: of_template.finalizers,
        owner_references: Some(vec![controlled_by(set, "apps/v1", "DaemonSet")]),
        ..ObjectMeta::default()
    };
    Pod { metadata, spec: Some(work.placement.spec_on(node).into()), status: None }
}

fn new_name(work: &Work, node: &str) -> Option<String> {
    let set = &work.view.set.metadata;
    let departed = work.view.departed.to_le_bytes();
    let seed = fnv32([uid(set).as_bytes(), node.as_bytes(), &departed, work.hash.as_bytes()]);
    // The search terminates, because there are more candidate names than pods.
    (0u32..)
        .map(|n| suffix_of(fnv32([&seed.to_le_bytes()[..], &n.to_le_bytes()[..]])))
        .map(|suffix| generated_name(name(set), &suffix))
        .find(|name| !work.view.taken.contains(name))
}
