//! Compares the class and the size that a volume's `x-rkube` requests with its existing claim. `up` replaces only a
//! claim that has never had a volume.
//!
//! # Guarantees
//!
//! [`check`] selects a claim for deletion only if it has no `spec.volumeName`. [`delete_unbound`] makes the
//! `resourceVersion` of that read a precondition, so it fails for a claim that has changed since.
//!
//! # Assumptions
//!
//! No pod can write to a claim's volume before `spec.volumeName` is set, and that field is never cleared.

use super::decide::counterpart;
use crate::objects::await_removal;
use crate::session::{Session, typed};
use rkube_api::extensions::docker::DIRECTORY_CLASS;
use rkube_api::kinds;
use rkube_api::object::{find_annotation, name, text};
use rkube_api::quantity::Quantity;
use rkube_cli::error::{Error, Result};
use rkube_compose_planner::{Model, labels};
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::Duration;

const DELETE_TIMEOUT: Duration = Duration::from_secs(30);

/// The fields of a claim that decide whether it is replaced. A claim without a spec is an error, because the mere
/// metadata of a bound claim would otherwise look unbound.
#[derive(Deserialize)]
struct Claim {
    spec: ClaimSpec,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ClaimSpec {
    storage_class_name: Option<String>,
    volume_name: Option<String>,
}

/// The classes that volumes may name: those that exist or that `up` creates, and those that the cluster's volumes have.
/// `None` if no volume names a class, or if the user may not list them.
pub async fn known(session: &Session<'_>, model: &Model) -> Result<Option<BTreeSet<String>>> {
    if model.volumes.values().all(|volume| volume.extension.class.is_none()) {
        return Ok(None);
    }
    let mut known = BTreeSet::from([DIRECTORY_CLASS.to_owned()]);
    for kind in [kinds::STORAGE_CLASS, kinds::VOLUME] {
        let objects = match session.http.get(&kind.collection("")).await {
            Ok(objects) => kind.items(objects),
            Err(error) if error.is_forbidden() => return Ok(None),
            Err(error) => return Err(error),
        };
        let class = |object: &Value| {
            object["spec"]["storageClassName"].as_str().unwrap_or(name(object)).to_owned()
        };
        known.extend(objects.iter().map(class));
    }
    Ok(Some(known))
}

/// Rejects another class, because the user would rely on protection that does not exist. Returns the claims that are
/// replaced instead.
pub async fn check(
    session: &Session<'_>,
    planned: &[Value],
    existing: &[Value],
) -> Result<Vec<Value>> {
    let mut unbound = Vec::new();
    for new in planned {
        if counterpart(existing, new).is_none() {
            continue;
        }
        let Some(requested) = find_annotation(new, labels::REQUESTED) else { continue };
        // `existing` has only metadata.
        let Some(old) = session.get(kinds::CLAIM, name(new)).await? else { continue };
        let name = name(new);
        let namespace = &session.namespace;
        let old_spec = typed::<Claim>(old.clone())?.spec;
        let new_spec = typed::<Claim>(new.clone())?.spec;
        let old_class = old_spec.storage_class_name.unwrap_or_default();
        let new_class = new_spec.storage_class_name.unwrap_or_default();
        let new_size = requested_size(new);
        if old_class != new_class {
            let may_have_data = old_spec.volume_name.is_some();
            if may_have_data {
                return Err(Error::msg(format!(
                    "volume {name} has the class {old_class} instead of {new_class}. To convert it with its data, run \
                     `rkubectl volume set-class -n {namespace} {name} {new_class} --size {new_size}`, and then `up` again"
                )));
            }
            unbound.push(old);
            continue;
        }
        let old_size = requested_size(&old);
        let is_resized = Quantity::parse(old_size).ok() != Quantity::parse(new_size).ok();
        if requested.contains("size") && is_resized {
            session.ctx.io.warn(&format!(
                "volume {name} keeps its size of {old_size}; to expand it, edit the request of pvc/{name} in the namespace {namespace}"
            ));
        }
    }
    Ok(unbound)
}

fn requested_size(claim: &Value) -> &str {
    text(&claim["spec"]["resources"]["requests"]["storage"])
}

/// Deletes claims that have no data. It fails for one that has been bound since it was read.
pub async fn delete_unbound(session: &Session<'_>, claims: &[Value]) -> Result<()> {
    for claim in claims {
        let path = session.path(kinds::CLAIM, name(claim));
        let unchanged =
            json!({"preconditions": {"resourceVersion": claim["metadata"]["resourceVersion"]}});
        session.writer().delete(&path, &unchanged).await?;
        let timed_out =
            |name: &str| format!("pvc/{name} is being deleted; try again when it is gone");
        await_removal(session, &[claim], DELETE_TIMEOUT, timed_out).await?;
    }
    Ok(())
}
