//! Migration from client-side to server-side apply. The fields of an object that was applied
//! client-side belong to that manager; until they are transferred, a field removed from the
//! manifest stays in the object.

use crate::annotation::CONFLICT_RETRIES;
use crate::change::ChangeFlags;
use crate::client::PatchType;
use crate::context::Context;
use crate::error::{Error, Result};
use crate::resource::Info;
use rkube_api::meta::LAST_APPLIED;
use rkube_api::object::list;
use rkube_api::patch::fieldset::FieldSet;
use serde::Deserialize;
use serde_json::{Value, json};

/// The default field manager of server-side apply.
pub const MANAGER: &str = "kubectl";
/// The manager that owns the annotation while all other fields are transferred to `MANAGER`.
const ANNOTATION_MANAGER: &str = "kubectl-last-applied";

/// Transfers the fields of an object that was just applied to the manager of server-side apply.
/// Returns true if there were any: then the manifest must be applied again, to remove fields that
/// it lacks.
pub async fn take_over(
    ctx: &Context,
    info: &Info,
    change: &ChangeFlags,
    applied: &Value,
) -> Result<bool> {
    let http = ctx.http().await?;
    let manager = change.field_manager.as_deref().unwrap_or(MANAGER);
    let mut object = applied.clone();
    // The server updates the annotation only for this manager.
    if manager == MANAGER && needs_annotation_owner(&object) {
        object = apply_annotation(ctx, info, change, &object).await?;
    }
    let path = format!("{}{}", info.path(), change.query_text(MANAGER));
    let mut left = CONFLICT_RETRIES;
    while let Some(entries) = transferred(list(&object["metadata"]["managedFields"]), manager)? {
        // With "replace", a stale resource version causes a conflict, which is retried; with "test" it would cause a
        // bad request.
        let patch = json!([
            {"op": "replace", "path": "/metadata/managedFields", "value": entries},
            {"op": "replace", "path": "/metadata/resourceVersion",
                "value": object["metadata"]["resourceVersion"]},
        ]);
        match http.patch(&path, PatchType::Json, &patch).await {
            Err(e) if e.is_conflict() && left > 0 => left -= 1,
            other => return other.map(|_| true),
        }
        object = http.get(&info.path()).await?;
    }
    Ok(false)
}

/// Whether the object has the annotation, and no server-side apply owns it yet.
fn needs_annotation_owner(object: &Value) -> bool {
    let metadata = &object["metadata"];
    let mut entries = list(&metadata["managedFields"]).iter();
    metadata["annotations"][LAST_APPLIED].is_string()
        && !entries.any(|e| e["operation"] == "Apply" && owns_annotation(e))
}

/// Applies the annotation alone, with a manager that keeps it when the other fields are
/// transferred.
async fn apply_annotation(
    ctx: &Context,
    info: &Info,
    change: &ChangeFlags,
    object: &Value,
) -> Result<Value> {
    let mut metadata = json!({"name": info.name,
        "annotations": {LAST_APPLIED: object["metadata"]["annotations"][LAST_APPLIED]}});
    if let Some(namespace) = &info.namespace {
        metadata["namespace"] = namespace.clone().into();
    }
    let alone = json!({"apiVersion": info.resource.api_version(), "kind": info.resource.kind,
        "metadata": metadata});
    let change = ChangeFlags { field_manager: None, ..change.clone() };
    let path = format!("{}{}", info.path(), change.query_text(ANNOTATION_MANAGER));
    ctx.http().await?.patch(&path, PatchType::Apply, &alone).await
}

fn owns_annotation(entry: &Value) -> bool {
    let annotations = &entry["fieldsV1"]["f:metadata"]["f:annotations"];
    !annotations[format!("f:{LAST_APPLIED}")].is_null()
}

/// Returns `managedFields` with the client-side apply entries merged into the entry of `manager`, or `None` if there
/// are no such entries.
fn transferred(entries: &[Value], manager: &str) -> Result<Option<Vec<Value>>> {
    let updates = |e: &Value| e["operation"] == "Update" && e["subresource"].is_null();
    let old: Vec<&Value> = entries
        .iter()
        .filter(|e| e["operation"] == "Update" && owns_annotation(e))
        .map(|e| &e["manager"])
        .collect();
    let (client_side, mut kept): (Vec<Value>, Vec<Value>) =
        entries.iter().cloned().partition(|e| updates(e) && old.contains(&&e["manager"]));
    let Some(first) = client_side.first() else { return Ok(None) };
    let applies = |e: &Value| {
        e["manager"] == manager && e["operation"] == "Apply" && e["subresource"].is_null()
    };
    // Applying a manifest without fields creates no entry.
    if !kept.iter().any(applies) {
        let mut entry = first.clone();
        entry["manager"] = manager.into();
        entry["operation"] = "Apply".into();
        kept.push(entry);
    }
    for target in kept.iter_mut().filter(|e| applies(e)) {
        let mut fields = fields_of(target)?;
        // Field paths of another API version may refer to different fields.
        for source in client_side.iter().filter(|e| e["apiVersion"] == target["apiVersion"]) {
            fields.union(fields_of(source)?);
        }
        target["fieldsV1"] = json!(fields);
    }
    Ok(Some(kept))
}

fn fields_of(entry: &Value) -> Result<FieldSet> {
    FieldSet::deserialize(&entry["fieldsV1"]).map_err(|e| {
        Error::msg(format!(
            "failed to parse the managed fields of manager {}: {e}",
            entry["manager"]
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(manager: &str, operation: &str, fields: Value) -> Value {
        json!({"manager": manager, "operation": operation, "apiVersion": "v1",
            "fieldsType": "FieldsV1", "fieldsV1": fields})
    }

    #[test]
    fn client_side_apply_fields_are_transferred() {
        let annotation = json!({"f:annotations": {format!("f:{LAST_APPLIED}"): {}}});
        let old = entry(
            "kubectl-client-side-apply",
            "Update",
            json!({"f:data": {"f:a": {}, "f:b": {}}, "f:metadata": annotation}),
        );
        let new = entry("kubectl", "Apply", json!({"f:data": {"f:a": {}}}));
        let other = entry("kubectl-edit", "Update", json!({"f:data": {"f:c": {}}}));
        let all = [new.clone(), old.clone(), other.clone()];
        let taken = entry("kubectl", "Apply", old["fieldsV1"].clone());
        let expected = Some(vec![taken.clone(), other.clone()]);
        assert_eq!(transferred(&all, "kubectl").unwrap(), expected);
        assert_eq!(transferred(&[old], "kubectl").unwrap(), Some(vec![taken]));
        assert_eq!(transferred(&[new, other], "kubectl").unwrap(), None);
    }
}
