//! Finds the workloads that were edited behind the back of Compose, so that their hash no longer describes their pods.

use super::decide::config_hash;
use super::update::patch_between;
use crate::session::{FIELD_MANAGER, Session};
use crate::state::{OwnedWorkload, pod_of};
use futures::future::try_join_all;
use rkube_api::extensions::compose::HTTP_PROBE;
use rkube_api::object::{fields, list, number};
use rkube_cli::RESTARTED_AT;
use rkube_cli::client::PatchType;
use rkube_cli::error::{Error, Result};
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// The names of the `planned` workloads whose live ones have the same hash, and other pods or another schedule.
pub async fn find(
    session: &Session<'_>,
    live: &[OwnedWorkload],
    planned: &[OwnedWorkload],
) -> Result<BTreeSet<String>> {
    let pairs = planned.iter().filter_map(|planned| {
        Some((live.iter().find(|live| live.name() == planned.name())?, planned))
    });
    // Only the server knows the defaults, and what its webhooks add.
    let checks =
        pairs.filter(|(live, planned)| is_suspect(live, planned)).map(async |(live, planned)| {
            let path = format!(
                "{}?dryRun=All&fieldManager={FIELD_MANAGER}",
                session.path_of(live.value())?
            );
            let reverted =
                session.http.patch(&path, PatchType::Merge, &patch_between(live, planned)).await?;
            Ok::<_, Error>(
                (intent(&reverted) != intent(live.value())).then(|| live.name().to_owned()),
            )
        });
    Ok(try_join_all(checks).await?.into_iter().flatten().collect())
}

/// An edit that adds or changes a field leaves its writer's name. One that only removes a field does not.
fn is_suspect(live: &OwnedWorkload, planned: &OwnedWorkload) -> bool {
    let metadata = &live.value()["metadata"];
    let has_same_hash = config_hash(live.value()) == config_hash(planned.value());
    // The template of a Job is immutable.
    if !has_same_hash || live.is_job() {
        return false;
    }
    let has_foreign_spec = |entry: &Value| {
        entry["manager"] != FIELD_MANAGER
            && fields(&entry["fieldsV1"]["f:spec"]).any(|(field, _)| field != "f:replicas")
    };
    let was_changed = number(&metadata["generation"]) > 1;
    list(&metadata["managedFields"]).iter().any(has_foreign_spec)
        || (was_changed && !contains(&intent(live.value()), &intent(planned.value())))
}

/// What the hash of a workload stands for.
fn intent(workload: &Value) -> Value {
    let mut pod = pod_of(workload).clone();
    let unhashed = json!({"metadata": {"annotations": {RESTARTED_AT: null, HTTP_PROBE: null}}, "spec": {"imagePullSecrets": null}});
    json_patch::merge(&mut pod, &unhashed);
    let spec = &workload["spec"];
    let deadline = &spec["jobTemplate"]["spec"]["activeDeadlineSeconds"];
    json!([pod, spec["schedule"], spec["timeZone"], spec["concurrencyPolicy"], deadline])
}

/// Whether a value has all that another has, and lists of the same length.
fn contains(whole: &Value, part: &Value) -> bool {
    match part {
        Value::Null => true,
        Value::Object(entries) => entries.iter().all(|(key, value)| contains(&whole[key], value)),
        Value::Array(items) => {
            items.len() == list(whole).len()
                && list(whole).iter().zip(items).all(|(whole, part)| contains(whole, part))
        }
        _ => whole == part,
    }
}
