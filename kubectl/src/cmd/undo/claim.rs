//! Saves the data of a claim that was deleted by mistake.

use super::restore::Restored;
use rkube_api::meta::str_at;
use rkube_kubectl_core::client::{PatchType, escape};
use rkube_kubectl_core::context::Context;
use rkube_kubectl_core::error::{Error, Result};
use rkube_why::rescue;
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

/// Binds a deleted claim to its volume if that still exists. Returns the volume if it must be [rebound](rebind).
pub async fn use_retained_volume(
    ctx: &Context,
    deleted: &Value,
    restored: &mut Restored,
) -> Result<Option<String>> {
    let Some(name) = volume_of(deleted) else { return Ok(None) };
    let volume = match ctx.http().await?.get(&path(name)).await {
        Err(error) if error.is_not_found() => Value::Null,
        Err(error) if error.is_forbidden() => {
            restored.notes.push(format!(
                "You may not read persistentvolume/{name}. If it was retained, an administrator's undo of the claim restores its data; this one does not."
            ));
            return Ok(None);
        }
        volume => volume?,
    };
    let holder = &volume["spec"]["claimRef"];
    let is_released = holder["uid"].is_string();
    let is_ours = rescue::is_reserved_for(&volume, &deleted.into());
    let is_kept = volume["metadata"]["deletionTimestamp"].is_null()
        && !(is_released && volume["spec"]["persistentVolumeReclaimPolicy"] == "Delete");
    if !(volume.is_object() && is_kept && (is_ours || holder.is_null())) {
        restored.notes.push("The volume's data is not restored.".into());
        if let Some(time) = rkube_wire::volumes::Status::of(deleted).last_time() {
            let command = format!("rkubectl volume backups {}", rkube_api::object::name(deleted));
            restored.notes.push(format!("Its last backup is from {time:.0}. An administrator can restore it: see `{command}`."));
        }
        return Ok(None);
    }
    restored.object["spec"]["volumeName"] = name.into();
    restored
        .notes
        .push(format!("The claim is bound to persistentvolume/{name} again, with its data."));
    Ok(is_released.then(|| name.to_owned()))
}

/// Lets a released volume bind to the new claim of the same name.
pub async fn rebind(ctx: &Context, volume: Option<&str>) -> Result<()> {
    let Some(volume) = volume else { return Ok(()) };
    ctx.http()
        .await?
        .patch(&path(volume), PatchType::Merge, &rescue::rebind_patch())
        .await
        .map(drop)
}
