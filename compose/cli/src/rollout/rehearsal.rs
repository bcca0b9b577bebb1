//! Runs a rollout on the copy of a plan first, if it would remove running containers whose successors might not start.

use super::Rollout;
use super::decide::{Action, Step};
use super::update;
use crate::session::Session;
use crate::state::{Container, Snapshot, State};
use rkube_api::object::{list, name};
use rkube_api::terminal::printable;
use rkube_cli::error::{Error, Result};
use rkube_cli::io::Io;
use rkube_cli::simulation::{is_unavailable, on_copy};
use rkube_wire::plan::{Cause, Report};
use serde_json::Value;

/// The fields of a pod's spec, and of its containers, for which the scheduler or admission may refuse it.
const POD_DEMANDS: [&str; 7] = [
    "affinity",
    "hostIPC",
    "hostNetwork",
    "hostPID",
    "nodeSelector",
    "runtimeClassName",
    "securityContext",
];
const CONTAINER_DEMANDS: [&str; 3] = ["ports", "resources", "securityContext"];
const VOLUME_DEMANDS: [&str; 2] = ["hostPath", "persistentVolumeClaim"];

/// Rejects a rollout that would replace a running container with one that cannot start.
pub async fn rehearse(session: &Session<'_>, rollout: &Rollout<'_>) -> Result<()> {
    let at_risk = at_risk(rollout)?;
    if at_risk.is_empty() {
        return Ok(());
    }
    let outcome = on_copy(session.ctx, async |simulation| {
        // The real rollout repeats all warnings.
        let (silent, ..) = Io::memory("");
        let ctx = simulation.copy.for_command(Some(session.namespace.clone()), silent);
        let copy =
            Session::new(&ctx, session.flags, &session.project).await?.simulating(simulation);
        let rollout = rollout.for_session(&copy).await?;
        simulation.while_settling(rollout.execute()).await
    });
    let failure = match outcome.await {
        Ok((report, Ok(()))) => return check(session, &at_risk, &report),
        Err(error @ Error::Exit(_)) => return Err(error),
        Err(error) if is_unavailable(&error) => return Ok(()),
        Ok((_, Err(error))) | Err(error) => error.unprefixed(),
    };
    session.ctx.io.warn(&format!("cannot predict whether the new containers can start: {failure}"));
    Ok(())
}

/// Fails if the report of a plan shows that one of the workloads `at_risk` gets a pod that cannot start.
pub fn check(session: &Session<'_>, at_risk: &[String], report: &Report) -> Result<()> {
    let mut errors = Vec::new();
    for blocked in &report.blocked {
        let workload = &blocked.workload;
        let is_at_risk =
            workload.namespace == session.namespace && at_risk.contains(&workload.name);
        let cannot_start = matches!(blocked.cause, Cause::Rejected | Cause::Unschedulable);
        if is_at_risk && cannot_start {
            errors.push(Error::msg(printable(&format!(
                "nothing was changed, because the new container of {workload} could not start: {}",
                blocked.message
            ))));
        }
    }
    Error::collect(errors)
}

/// The names of the workloads that stop before their successors start, which have other demands or lose their node.
pub fn at_risk(rollout: &Rollout<'_>) -> Result<Vec<String>> {
    rollout.tracker.read(|snapshot| {
        let steps = rollout.work.steps.iter().filter(|step| is_at_risk(snapshot, step));
        steps.map(|step| step.workload.name().to_owned()).collect()
    })
}

fn is_at_risk(snapshot: &Snapshot<'_>, step: &Step) -> bool {
    let Some(live) = snapshot.workload(step.workload.name()) else { return false };
    if step.action != Action::Replace || update::is_rolling(&live.owned(), step) {
        return false;
    }
    let mut running = snapshot.containers(live);
    running.retain(|container| container.state() == State::Running);
    let is_on_closed_node = |container: &Container<'_>| {
        let mut nodes = snapshot.nodes.iter();
        let spec = nodes.find(|node| name(node) == container.node()).map(|node| &node["spec"]);
        spec.is_some_and(|spec| spec["unschedulable"] == true || !list(&spec["taints"]).is_empty())
    };
    let has_other_demands = demands(live.pod_spec()) != demands(step.workload.pod_spec());
    !running.is_empty() && (has_other_demands || running.iter().any(is_on_closed_node))
}

/// The demands of a pod's spec, without the empty objects that the API server adds.
fn demands(spec: &Value) -> Vec<(&'static str, &Value)> {
    let mut demands = Vec::from(POD_DEMANDS.map(|field| (field, &spec[field])));
    for container in list(&spec["containers"]) {
        demands.extend(CONTAINER_DEMANDS.map(|field| (field, &container[field])));
    }
    for volume in list(&spec["volumes"]) {
        demands.extend(VOLUME_DEMANDS.map(|field| (field, &volume[field])));
    }
    demands.retain(|(_, value)| {
        let is_empty_object = value.as_object().is_some_and(|fields| fields.is_empty());
        !value.is_null() && !is_empty_object
    });
    demands
}
