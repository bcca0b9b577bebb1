//! Finds the objects that a deleted namespace had.

use super::{Step, Undo, claim, restore};
use jiff::{SignedDuration, Timestamp};
use rkube_api::object;
use rkube_api::object::{condition, controller, is_finished, is_terminating, list};
use rkube_api::terminal::escape;
use rkube_cli::error::Result;
use rkube_cli::resource::Info;
use rkube_wire::history::{Operation, at_prefix};
use serde_json::Value;

/// The resources that have no history, or that only describe other objects.
const SKIPPED: [&str; 3] = ["events", "events.events.k8s.io", "leases.coordination.k8s.io"];

/// Prints the objects that the namespace had when it was last deleted, and returns their writes.
pub async fn show_contents(undo: &Undo<'_>) -> Result<Vec<Step>> {
    let Undo { ctx, info: Info { name: namespace, .. }, live } = undo;
    let time = deletion_time(undo).await?;
    let http = ctx.http().await?;
    let prefix = at_prefix(time);
    let mut steps = Vec::new();
    let mut notes = Vec::new();
    let mut seen = Vec::new();
    for resource in ctx.resources().await? {
        let has_verbs =
            ["create", "list"].iter().all(|verb| resource.verbs.iter().any(|v| v == verb));
        let name = resource.qualified();
        if !resource.namespaced || !has_verbs || SKIPPED.contains(&&*name) || seen.contains(&name) {
            continue;
        }
        let found = http.get(&format!("{prefix}{}", resource.collection(Some(namespace)))).await;
        let found = found.unwrap_or_else(|error| {
            notes.push(format!("No {name} are restored: {}", error.unprefixed()));
            Value::Null
        });
        seen.push(name);
        for mut object in list(&found["items"]).iter().cloned() {
            object["apiVersion"] = resource.api_version().into();
            object["kind"] = resource.kind.as_str().into();
            if is_derived(&object) {
                continue;
            }
            let name = object::name(&object).to_owned();
            let info = Info {
                resource: resource.clone(),
                name,
                namespace: Some(namespace.clone()),
                object: Value::Null,
                manifest: None,
            };
            let exists = live.is_some() && http.get(&info.path()).await.is_ok();
            match restore::recreate(&object) {
                _ if exists && object["kind"] == "PersistentVolumeClaim" => notes.push(format!(
                    "{} exists and stays as it is. For a day, `rkubectl volume restore` can bring back its earlier data.",
                    info.shown()
                )),
                _ if exists => notes.push(format!("{} exists and stays as it is.", info.shown())),
                _ if has_finished(&object) => {
                    notes.push(format!("{} had finished and does not run again.", info.shown()))
                }
                Err(why) => notes.push(format!("{} is not restored: {why}", info.shown())),
                Ok(mut restored) => {
                    restored.notes.clear();
                    let reunion = claim::find_data(ctx, &object, &mut restored).await?;
                    notes.extend(
                        restored.notes.iter().map(|note| format!("{}: {note}", info.shown())),
                    );
                    steps.push(Step {
                        info,
                        live: None,
                        restored,
                        earlier: Some(object),
                        reunion,
                        is_content: true,
                    });
                }
            }
        }
    }
    // Pods are checked against quotas and service accounts, and a StatefulSet would create empty claims.
    steps.sort_by_key(|step| {
        let spec = &step.restored.object["spec"];
        ["containers", "template", "jobTemplate"].iter().any(|field| spec.get(field).is_some())
    });
    if live.is_some() {
        notes.push("The users of the present namespace will see these objects.".into());
    }
    ctx.io.line(format!("Creating the objects that namespace/{namespace} had at {time:.0}:"));
    steps.iter().for_each(|step| ctx.io.line(format!("    {}", escape(&step.info.shown()))));
    notes.iter().for_each(|note| ctx.io.line(format!("Note: {}", escape(note))));
    Ok(steps)
}

/// The moment before the last request to delete the namespace.
async fn deletion_time(undo: &Undo<'_>) -> Result<Timestamp> {
    match undo.find_change(true, |change| change.operation == Operation::Terminate).await? {
        Some((change, _)) => Ok(change.time - SignedDuration::from_micros(1)),
        None => Err(undo.error("the history that you may read has no deletion of it")),
    }
}

/// Whether a controller creates the object again, or it was already being deleted.
fn is_derived(object: &Value) -> bool {
    if is_terminating(object) {
        return true;
    }
    if object["apiVersion"] != "v1" {
        return controller(object).is_some();
    }
    let name = object::name(object);
    match object["kind"].as_str() {
        // A StatefulSet may own its claims, but would create empty ones.
        Some("PersistentVolumeClaim") => {
            controller(object).is_some_and(|owner| owner["kind"] != "StatefulSet")
        }
        Some("ConfigMap") if name == "kube-root-ca.crt" => true,
        Some("ServiceAccount") if name == "default" => true,
        Some("Endpoints") => {
            object["metadata"]["labels"].get("endpoints.kubernetes.io/managed-by").is_some()
        }
        _ => controller(object).is_some(),
    }
}

fn has_finished(object: &Value) -> bool {
    let has_ended =
        ["Complete", "Failed"].iter().any(|kind| condition(object, kind)["status"] == "True");
    object["kind"] == "Job" && has_ended || object["kind"] == "Pod" && is_finished(object)
}
