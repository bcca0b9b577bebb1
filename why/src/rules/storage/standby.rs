//! Whether a claim's standby copy protects it, and what failovers have left behind.

use crate::cluster::Cluster;
use crate::object::duration_text;
use crate::{Diagnosis, Finding, Remedy};
use jiff::SignedDuration;
use rkube_api::kinds;
use rkube_api::object::{claims_of, name, namespace};
use rkube_wire::volumes::standby::{Failover, State, Status};
use serde_json::Value;

/// How long a new claim may be without its first copy.
const FIRST_COPY_TIMEOUT: SignedDuration = SignedDuration::from_mins(2);

pub fn examine(cluster: &Cluster<'_>, claim: &Value, diagnosis: &mut Diagnosis) {
    let Some(status) = Status::of(claim) else { return };
    let copy = copy_text(cluster, &status);
    let is_new = cluster.age(&claim["metadata"]["creationTimestamp"]) < FIRST_COPY_TIMEOUT;
    let lacks_copy = status.copied_at.is_none() && !is_new;
    match status.state {
        State::Starting if lacks_copy => diagnosis.findings.push(without_copy(claim, &status)),
        State::Protected if status.message.is_empty() => diagnosis.details.push(copy),
        State::Protected | State::Starting => {
            diagnosis.details.push(format!("{copy}: {}", status.message))
        }
        State::Stranded => diagnosis.findings.extend(stranded(cluster, claim)),
        State::Unprotected => diagnosis.findings.push(
            Finding::warning(
                "VolumeUnprotected",
                claim,
                format!("it is unprotected: {}", status.message),
            )
            .quoting_causes_in(&status.message)
            .evidence(copy)
            .remedy(Remedy::new(
                "correct what the message names; protection then returns without a command",
            )),
        ),
    }
    if let Some(failover) = &status.failover {
        if failover.is_unsettled {
            diagnosis.findings.push(failed_over(claim, failover));
        } else {
            diagnosis.details.push(failover_text(failover));
        }
    }
    if let Some(newest) = status.diverged.last() {
        let within = namespace(claim);
        let claim_name = name(claim);
        let export = Remedy::new("write that data to a tar file, to recover the writes by hand")
            .run(
                within,
                "volume export {} --diverged={}",
                &[claim_name, &format!("{:.0}", newest.time)],
            );
        let discard = Remedy::new("delete it, which frees its space for the standby copy").run(
            within,
            "volume discard-diverged {}",
            &[claim_name],
        );
        let cause = "a former primary keeps writes that the current data lacks";
        let all = status
            .diverged
            .iter()
            .map(|one| format!("on node {}, since {:.0}", one.node, one.time));
        let finding = Finding::warning("VolumeDiverged", claim, cause).all_evidence(all);
        diagnosis.findings.push(finding.since(Some(newest.time)).remedy(export).remedy(discard));
    }
}

/// It has the code of any other lack of protection, so that a standby which has returned resolves nothing without a copy.
fn without_copy(claim: &Value, status: &Status) -> Finding {
    let cause = "it is unprotected: the first copy is not complete";
    let wait = Remedy::new(format!(
        "wait for the transfer; if that takes too long for the size, read the log of rkube on node {}",
        status.primary
    ));
    let wait = wait.run(namespace(claim), "volume list", &[]);
    Finding::warning("VolumeUnprotected", claim, cause).remedy(wait)
}

fn failover_text(Failover { time, from, copied_at, .. }: &Failover) -> String {
    format!("it left the failed node {from} at {time:.0}, without the writes after {copied_at:.0}")
}

/// Reports a failover whose former primary has not shown yet whether writes were lost.
fn failed_over(claim: &Value, failover: &Failover) -> Finding {
    let recover = Remedy::new(format!(
        "start node {} with its disk; it then keeps any such writes for an export",
        failover.from
    ));
    let accept = Remedy::new("if the machine is permanently gone, accept the loss").run(
        namespace(claim),
        "volume discard-diverged {}",
        &[name(claim)],
    );
    let finding = Finding::warning("VolumeFailedOver", claim, failover_text(failover));
    // Each failover gets a notification of its own.
    let finding = finding.part(format!("{:.0}", failover.time));
    finding.since(Some(failover.time)).remedy(recover).remedy(accept)
}

fn copy_text(cluster: &Cluster<'_>, status: &Status) -> String {
    match status.node.as_ref().zip(status.copied_at) {
        Some((node, time)) => {
            format!(
                "its standby copy on node {node} is {} old",
                duration_text(cluster.now().duration_since(time))
            )
        }
        None => "it has no standby copy".into(),
    }
}

/// Reports a claim whose primary has failed, and whose copy only the user can promote.
pub fn stranded(cluster: &Cluster<'_>, claim: &Value) -> Option<Finding> {
    let status = Status::of(claim).filter(|status| status.state == State::Stranded)?;
    let lost = status.copied_at.map_or("the last copy".into(), |time| format!("{time:.0}"));
    let primary = &status.primary;
    let promote = format!(
        "continue with the copy, once no container runs on node {primary}; writes after {lost} are lost"
    );
    let promote = Remedy::new(promote).run(namespace(claim), "volume promote {}", &[name(claim)]);
    Some(
        Finding::error(
            "VolumeNeedsPromotion",
            claim,
            format!("it is unavailable: {}", status.message),
        )
        .quoting_causes_in(&status.message)
        .evidence(copy_text(cluster, &status))
        .remedy(Remedy::new(format!(
            "start rkube on node {primary} with its data, which loses nothing"
        )))
        .remedy(promote),
    )
}

/// The same for the claims of a pod.
pub fn of_claims(cluster: &Cluster<'_>, pod: &Value) -> Vec<Finding> {
    let claim =
        |name: String| cluster.quietly(|| cluster.get(kinds::CLAIM, namespace(pod), &name)).found();
    claims_of(pod).into_iter().filter_map(|name| stranded(cluster, claim(name)?)).collect()
}
