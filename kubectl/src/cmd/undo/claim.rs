//! Saves the data of a claim that was deleted by mistake.

use super::restore::Restored;
use crate::cmd::volume::call::perform;
use crate::cmd::volume::deleted;
use rkube_api::claims::{LOCAL_PROVISIONER, PROVISIONER, SELECTED_NODE};
use rkube_api::extensions::deletion::DeletedClaim;
use rkube_api::meta::str_at;
use rkube_api::{object, terminal};
use rkube_cli::client::{PatchType, escape};
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_why::rescue;
use rkube_wire::volumes::deleted::Deleted;
use serde_json::Value;

fn path(volume: &str) -> String {
    format!("/api/v1/persistentvolumes/{}", escape(volume))
}

/// The volume of an object that is a bound claim.
fn volume_of(object: &Value) -> Option<&str> {
    let is_claim = object["apiVersion"] == "v1" && object["kind"] == "PersistentVolumeClaim";
    Some(str_at(object, &["spec", "volumeName"])).filter(|name| is_claim && !name.is_empty())
}

/// Replaces the error for a terminating object if it is a claim, whose data the end of the deletion would delete.
pub fn with_rescue(error: Error, terminating: &Value) -> Error {
    let Some(volume) = volume_of(terminating) else { return error };
    let name = str_at(terminating, &["metadata", "name"]);
    Error::msg(format!(
        "cannot undo persistentvolumeclaim/{name} yet: it is being deleted, and its data may be deleted as soon as no \
         pod uses it. To keep the data, first run:\n  {}\nThen `rkubectl why persistentvolumeclaim/{name}` shows the \
         remaining steps",
        rescue::retain(volume)
    ))
}

/// How a claim that is created again gets its data.
pub enum Reunion {
    /// The retained volume with this name is bound to it again.
    Rebind(String),
    /// It gets the data that its node has kept.
    Restore(Box<Deleted>),
}

/// Lets a deleted claim get its data back if that still exists, and notes the outcome. Returns what remains to be done after
/// the claim's creation.
pub async fn find_data(
    ctx: &Context,
    deleted: &Value,
    restored: &mut Restored,
) -> Result<Option<Reunion>> {
    let Some(name) = volume_of(deleted) else { return Ok(None) };
    let volume = match ctx.http().await?.get(&path(name)).await {
        Err(error) if error.is_not_found() => Some(Value::Null),
        Err(error) if error.is_forbidden() => None,
        volume => Some(volume?),
    };
    if let Some(volume) = volume.as_ref().filter(|volume| is_retained_for(volume, deleted)) {
        restored.object["spec"]["volumeName"] = name.into();
        restored
            .notes
            .push(format!("The claim is bound to persistentvolume/{name} again, with its data."));
        let is_released = volume["spec"]["claimRef"]["uid"].is_string();
        return Ok(is_released.then(|| Reunion::Rebind(name.into())));
    }
    if let Some(node) = node_of_built_in(deleted) {
        // The console runs the whole command in a plan first, which has no nodes.
        if ctx.http().await?.has_path_prefix() {
            restored
                .notes
                .push(format!("The claim gets its data back if node {node} has kept that."));
            return Ok(None);
        }
        if let Some(kept) = find_kept(ctx, deleted, node).await? {
            restored.object["spec"]["volumeName"] = kept.data.volume.as_str().into();
            restored
                .notes
                .push(format!("The claim gets its data back: {}.", deleted::describe(&kept)));
            return Ok(Some(Reunion::Restore(kept.into())));
        }
    }
    restored.notes.push(match volume {
        Some(_) => "The volume's data is not restored.".into(),
        None => format!(
            "You may not read persistentvolume/{name}. If it was retained, an administrator's undo of the claim restores its data; this one does not."
        ),
    });
    if let Some(time) = rkube_wire::volumes::Status::of(deleted).last_time() {
        let command = format!("rkubectl volume backups {}", object::name(deleted));
        restored.notes.push(format!(
            "Its last backup is from {time:.0}. An administrator can restore it: see `{command}`."
        ));
    }
    Ok(None)
}

/// `None` if the claim's volume was not a built-in one. A claim that was restored has a node and no provisioner.
fn node_of_built_in(claim: &Value) -> Option<&str> {
    let annotations = &claim["metadata"]["annotations"];
    let is_built_in =
        annotations[PROVISIONER].as_str().is_none_or(|name| name == LOCAL_PROVISIONER);
    if is_built_in { annotations[SELECTED_NODE].as_str() } else { None }
}

fn is_retained_for(volume: &Value, deleted: &Value) -> bool {
    let holder = &volume["spec"]["claimRef"];
    let is_released = holder["uid"].is_string();
    let is_ours = rescue::is_reserved_for(volume, &deleted.into());
    let is_kept = volume["metadata"]["deletionTimestamp"].is_null()
        && !(is_released && volume["spec"]["persistentVolumeReclaimPolicy"] == "Delete");
    volume.is_object() && is_kept && (is_ours || holder.is_null())
}

/// The data of a deleted claim whose volume was on `node`. Fails if that is unknown, because the claim would start empty.
async fn find_kept(ctx: &Context, claim: &Value, node: &str) -> Result<Option<Deleted>> {
    let mut listing = deleted::list(ctx, object::namespace(claim)).await?;
    listing.volumes.retain(|kept| kept.data.claim.owner.claim_uid == object::uid(claim));
    match (listing.volumes.pop(), listing.unknown.get(node)) {
        (None, Some(cause)) => Err(Error::msg(terminal::escape(&format!(
            "nothing was changed: node {node} may have the data of persistentvolumeclaim/{}, but {cause}. Try again \
             later, or delete the node if it is permanently lost",
            object::name(claim)
        )))),
        (kept, _) => Ok(kept),
    }
}

/// Gives a claim that has just been created its data.
pub async fn reunite(ctx: &Context, reunion: Option<&Reunion>) -> Result<()> {
    let http = ctx.http().await?;
    match reunion {
        None => Ok(()),
        Some(Reunion::Rebind(volume)) => {
            http.patch(&path(volume), PatchType::Merge, &rescue::rebind_patch()).await.map(drop)
        }
        // A plan has no nodes.
        Some(Reunion::Restore(_)) if http.has_path_prefix() => Ok(()),
        Some(Reunion::Restore(kept)) => {
            let DeletedClaim { namespace, name, .. } = &kept.data.claim;
            perform(ctx, namespace, name, deleted::restore_alone(kept)).await.map_err(|error| {
                Error::msg(format!(
                    "persistentvolumeclaim/{name} was created, but restoring its data failed: {}. To try again, run \
                     `rkubectl volume restore -n {namespace} {name} --from {}`",
                    error.unprefixed(),
                    kept.id
                ))
            })
        }
    }
}
