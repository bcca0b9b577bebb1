//! Updates in place: the workload of a service that always restarts changes with one patch, and its controller replaces the
//! pods, whatever becomes of the client.

use super::decide::{Action, Step, config_hash};
use crate::conditions::Goal;
use crate::session::Session;
use crate::state::{Container, OwnedWorkload, Snapshot, pod_of};
use crate::tracker::Tracker;
use crate::wait::wait;
use futures::future::try_join_all;
use jiff::Timestamp;
use rkube_api::extensions::annotations::is_status;
use rkube_api::object::is_terminating;
use rkube_cli::RESTARTED_AT;
use rkube_cli::error::{Error, Result};
use rkube_cli::threeway::json_merge_two_way;
use serde_json::{Value, json};

/// The version that a step replaces, if it runs and `up` must wait for the outcome.
pub fn previous(snapshot: &Snapshot<'_>, step: &Step) -> Option<OwnedWorkload> {
    let live = snapshot.workload(step.workload.name())?;
    let is_watched = step.action == Action::Replace
        && step.workload.record.on_failure.is_some()
        && runs(&step.workload)
        && !is_terminating(live.value())
        && !snapshot.containers(live).iter().all(Container::is_idle);
    is_watched.then(|| live.owned())
}

/// Whether none of a workload's services is stopped.
fn runs(workload: &OwnedWorkload) -> bool {
    let mut controls =
        workload.record.services.iter().filter_map(|service| workload.control(service));
    !workload.is_suspended() && controls.all(|control| !control.stopped)
}

/// Whether a step starts new pods before it stops those of `live`.
pub fn is_rolling(live: &OwnedWorkload, step: &Step) -> bool {
    step.workload.is_rolling() && is_in_place(live, step)
}

/// Whether a step replaces the pods of `live` with a patch.
pub fn is_in_place(live: &OwnedWorkload, step: &Step) -> bool {
    let old = live.value();
    let new = step.workload.value();
    // A patch can change neither the kind nor the selector.
    let can_be_patched =
        old["kind"] == new["kind"] && old["spec"]["selector"] == new["spec"]["selector"];
    step.action == Action::Replace
        && step.workload.has_controller_for_updates()
        && can_be_patched
        && !is_terminating(old)
        && runs(live)
        && runs(&step.workload)
}

/// The planned workload, with a pod template that differs from that of `live`.
pub fn next(live: &OwnedWorkload, planned: &OwnedWorkload, now: Timestamp) -> OwnedWorkload {
    let mut next = planned.clone();
    if config_hash(pod_of(live.value())) == config_hash(planned.value()) {
        let template = &mut next.object["spec"]["template"];
        template["metadata"]["annotations"][RESTARTED_AT] = now.to_string().into();
    }
    next
}

/// The patch that gives a workload the spec, labels and annotations of another.
pub fn patch_between(live: &OwnedWorkload, planned: &OwnedWorkload) -> Value {
    let fields = |workload: &OwnedWorkload| {
        let metadata = &workload.value()["metadata"];
        let spec = &workload.value()["spec"];
        let mut annotations = metadata["annotations"].as_object().cloned().unwrap_or_default();
        annotations.retain(|key, _| !is_status(key));
        json!({"metadata": {"labels": metadata["labels"], "annotations": annotations}, "spec": spec})
    };
    json_merge_two_way(&fields(live), &fields(planned))
}

/// Applies [`patch_between`] to a workload other than a Job.
pub async fn overwrite(
    session: &Session<'_>,
    live: &OwnedWorkload,
    planned: &OwnedWorkload,
) -> Result<Value> {
    let patched = session.patch(live.value(), patch_between(live, planned)).await?;
    patched.ok_or_else(|| Error::msg(format!("the workload {} was removed meanwhile", live.name())))
}

/// Waits until the current version of a workload's services is ready.
pub async fn settle(session: &Session<'_>, tracker: &Tracker, live: &OwnedWorkload) -> Result<()> {
    let is_deployment = live.value()["kind"] == "Deployment";
    let goal = if is_deployment && runs(live) { Goal::Updated } else { Goal::SETTLED };
    let services = live.record.services.iter();
    try_join_all(services.map(|service| wait(session, tracker, live, &service.name, goal)))
        .await
        .map(drop)
}
