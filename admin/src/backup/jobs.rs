//! Keeps a restored cluster from repeating work that its original may have completed after the backup.
//!
//! # Guarantees
//!
//! - An unfinished Job or one-time pod starts only when the user releases it. Compose services that were running are the
//!   exception, although they are Jobs unless they have a restart policy.
//! - A Compose service that had exited does not run again.
//! - A CronJob's next run is its first one after the restore, and no held run prevents it.
//!
//! # Assumptions
//!
//! - A node starts the containers of each unfinished pod that is bound to it and that its runtime lacks, whatever the pod's
//!   status says. It may do so before any controller has run.

use anyhow::Result;
use jiff::Timestamp;
use rkube_api::extensions::compose::RECORD;
use rkube_api::extensions::kept::{self, Control, Rest};
use rkube_api::object::{
    condition, controller, find_annotation, is_finished, is_terminating, list, name, namespace,
    number, text, uid,
};
use rkube_apiserver::membership::restoration::Restoration;
use rkube_wire::backups::Omission;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// The scheduling gate of a held pod.
const GATE: &str = "restored";
const MAY_HAVE_RUN: &str = "it was unfinished, and may have run since the backup";

/// Returns what waits for the user.
pub fn hold(state: &mut Restoration, now: Timestamp) -> Result<Vec<Omission>> {
    let mut held = Vec::new();
    let mut suspended_jobs = BTreeSet::new();
    for original in state.list("jobs.batch")? {
        let mut job = original.clone();
        held.extend(hold_job(&mut job));
        if job["spec"]["suspend"] == true {
            suspended_jobs.insert(uid(&job).to_owned());
        }
        if job != original {
            state.put("jobs.batch", job)?;
        }
    }
    for original in state.list("pods")? {
        if is_finished(&original) || original["spec"]["restartPolicy"] == "Always" {
            continue;
        }
        let job = controller(&original).filter(|owner| owner["kind"] == "Job");
        if job.is_some_and(|job| suspended_jobs.contains(text(&job["uid"]))) {
            state.remove("pods", (namespace(&original), name(&original)))?;
            continue;
        }
        let mut pod = original.clone();
        stop_exited_containers(&mut pod);
        if job.is_none() {
            held.extend(hold_pod(&mut pod));
        }
        if pod != original {
            state.put("pods", pod)?;
        }
    }
    for mut cron_job in state.list("cronjobs.batch")? {
        skip_missed_runs(&mut cron_job, now);
        state.put("cronjobs.batch", cron_job)?;
    }
    Ok(held)
}

/// Suspends a Job or a CronJob.
pub fn suspend(object: &mut Value, why: &str) -> Omission {
    object["spec"]["suspend"] = true.into();
    object["metadata"]["generation"] = (number(&object["metadata"]["generation"]) + 1).into();
    describe(object, why, r#"{"spec":{"suspend":false}}"#)
}

/// `release` is the patch that ends the wait.
fn describe(object: &Value, why: &str, release: &str) -> Omission {
    let kind = text(&object["kind"]);
    let namespace = namespace(object);
    let name = name(object);
    let command =
        format!("rkubectl patch {} -n {namespace} {name} -p '{release}'", kind.to_lowercase());
    Omission::new(format!("the {kind} {namespace}/{name}"), format!("{why}; `{command}` starts it"))
}

fn hold_job(job: &mut Value) -> Option<Omission> {
    let has_ended =
        ["Complete", "Failed"].iter().any(|end| condition(job, end)["status"] == "True");
    if has_ended || job["spec"]["suspend"] == true {
        return None;
    }
    let is_compose_service = find_annotation(job, RECORD).is_some();
    if is_compose_service {
        if Rest::of_workload(job).is_some() {
            for container in container_names(&job["spec"]["template"]["spec"]) {
                stop(job, &container);
            }
        }
        return None;
    }
    // As a run of its CronJob, it would block all later runs or be replaced by the next, depending on the policy.
    if let Some(owners) = job["metadata"].get_mut("ownerReferences").and_then(Value::as_array_mut) {
        owners.retain(|owner| owner["kind"] != "CronJob");
    }
    Some(suspend(job, MAY_HAVE_RUN))
}

/// A bound pod cannot wait, so it gives up its node.
fn hold_pod(pod: &mut Value) -> Option<Omission> {
    let is_gated = !list(&pod["spec"]["schedulingGates"]).is_empty();
    if is_gated || is_terminating(pod) || Rest::of_pod(pod).is_some() {
        return None;
    }
    pod["spec"].as_object_mut()?.remove("nodeName");
    pod["spec"]["schedulingGates"] = json!([{"name": GATE}]);
    let status = pod["status"].as_object_mut()?;
    status.retain(|field, _| field == "qosClass");
    status.insert("phase".into(), "Pending".into());
    Some(describe(pod, MAY_HAVE_RUN, r#"{"spec":{"schedulingGates":null}}"#))
}

fn stop_exited_containers(pod: &mut Value) {
    for container in container_names(&pod["spec"]) {
        if Rest::of_container(pod, &container).is_some() {
            stop(pod, &container);
        }
    }
}

fn container_names(pod_spec: &Value) -> Vec<String> {
    list(&pod_spec["containers"]).iter().map(|container| text(&container["name"]).into()).collect()
}

/// Has the effect of `compose stop` on a kept container of a pod or a workload.
fn stop(object: &mut Value, container: &str) {
    let control = Control { stopped: true, ..Control::of(object, container).unwrap_or_default() };
    object["metadata"]["annotations"][kept::key(container)] = control.encode().into();
}

/// The controller creates a run for the latest time after `lastScheduleTime`, and lists its active runs again.
fn skip_missed_runs(cron_job: &mut Value, now: Timestamp) {
    cron_job["status"]["lastScheduleTime"] = format!("{now:.0}").into();
    if let Some(status) = cron_job["status"].as_object_mut() {
        status.remove("active");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn job(annotations: Value, conditions: Value) -> Value {
        json!({"kind": "Job", "metadata": {"namespace": "shop", "name": "mail", "annotations": annotations},
            "spec": {"template": {"spec": {"containers": [{"name": "c"}]}}}, "status": {"conditions": conditions}})
    }

    #[test]
    fn unfinished_run_is_suspended_and_leaves_its_cron_job() {
        let mut run = job(json!({}), json!([]));
        run["metadata"]["ownerReferences"] = json!([{"kind": "CronJob", "controller": true}]);
        let held = hold_job(&mut run).unwrap();
        assert_eq!(held.what, "the Job shop/mail");
        assert_eq!(run["spec"]["suspend"], true);
        assert_eq!(controller(&run), None);
    }

    #[test]
    fn finished_job_and_running_service_are_unchanged() {
        for original in [
            job(json!({}), json!([{"type": "Complete", "status": "True"}])),
            job(json!({RECORD: "{}"}), json!([])),
        ] {
            let mut restored = original.clone();
            assert_eq!(hold_job(&mut restored), None);
            assert_eq!(restored, original);
        }
    }

    #[test]
    fn exited_service_is_stopped_in_its_job_and_its_pod() {
        let exited = |kind: &str| json!([{"type": kind, "reason": "Completed"}]);
        let mut service = job(json!({RECORD: "{}"}), exited(kept::JOB_EXITED));
        assert_eq!(hold_job(&mut service), None);
        assert!(Control::of(&service, "c").unwrap().stopped);

        let mut pod = json!({"metadata": {}, "spec": {"containers": [{"name": "c"}, {"name": "running"}]},
            "status": {"conditions": exited(&kept::key("c"))}});
        stop_exited_containers(&mut pod);
        assert!(Control::of(&pod, "c").unwrap().stopped);
        assert_eq!(Control::of(&pod, "running"), None);
    }
}
