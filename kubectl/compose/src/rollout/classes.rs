//! Compares the class and the size that a volume's `x-rkube` requests with its existing claim. `up` replaces only a
//! claim that has never had a volume.

use super::decide::reference;
use crate::objects::await_removal;
use crate::session::{Session, annotation};
use rkube_api::extensions::docker::DIRECTORY_CLASS;
use rkube_api::kinds;
use rkube_api::object::{name, text};
use rkube_api::quantity::Quantity;
use rkube_compose_planner::{Model, labels};
use rkube_kubectl_core::error::{Error, Result};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::Duration;

const DELETE_TIMEOUT: Duration = Duration::from_secs(30);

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
    for new in
        planned.iter().filter(|new| existing.iter().any(|old| reference(old) == reference(new)))
    {
        let Some(requested) = annotation(new, labels::REQUESTED) else { continue };
        let Some(old) = session.get(kinds::CLAIM, name(new)).await? else { continue };
        let name = name(new);
        let namespace = &session.namespace;
        let [has, wants] = [&old, new].map(|claim| text(&claim["spec"]["storageClassName"]));
        let was_never_bound = old["spec"]["volumeName"].is_null();
        if has != wants && was_never_bound {
            unbound.push(old.clone());
            continue;
        }
        if has != wants {
            let size = text(&new["spec"]["resources"]["requests"]["storage"]);
            return Err(Error::msg(format!(
                "volume {name} has the class {has} instead of {wants}. To convert it with its data, run `rkubectl volume \
                 set-class -n {namespace} {name} {wants} --size {size}`, and then `up` again"
            )));
        }
        let [has, wants] =
            [&old, new].map(|claim| text(&claim["spec"]["resources"]["requests"]["storage"]));
        if requested.contains("size") && Quantity::parse(has).ok() != Quantity::parse(wants).ok() {
            session.ctx.io.warn(&format!(
                "volume {name} keeps its size of {has}; to expand it, edit the request of pvc/{name} in the namespace {namespace}"
            ));
        }
    }
    Ok(unbound)
}

/// Deletes claims that have no data. It fails for one that has been bound since it was read.
pub async fn delete_unbound(session: &Session<'_>, claims: &[Value]) -> Result<()> {
    for claim in claims {
        let path = session.path(kinds::CLAIM, name(claim));
        let unchanged =
            json!({"preconditions": {"resourceVersion": claim["metadata"]["resourceVersion"]}});
        session.http.delete(&path, &unchanged).await?;
        let timed_out =
            |name: &str| format!("pvc/{name} is being deleted; try again when it is gone");
        await_removal(session, &[claim], DELETE_TIMEOUT, timed_out).await?;
    }
    Ok(())
}
