//! `rollout history`: a workload's previous templates. They are kept in ReplicaSets for a Deployment, and in
//! ControllerRevisions for the other kinds.

use crate::cmd::describe::owned;
use crate::describe::deployment::revision;
use crate::describe::{Page, pod};
use rkube_api::object::{controller, list, number, text};
use rkube_cli::client::escape;
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_cli::printers::text::{or_none, selector_text};
use rkube_cli::printers::{Format, OutputFlags, tabwriter};
use rkube_cli::resource::Info;
use serde_json::Value;

/// The annotation with the user's reason for a change.
const CHANGE_CAUSE_ANNOTATION: &str = "kubernetes.io/change-cause";

/// One entry of a workload's history.
#[derive(Clone, Debug)]
pub struct Revision {
    pub number: i64,
    /// The ReplicaSet or ControllerRevision that stores the revision.
    pub source: Value,
    pub template: Value,
    /// The object to print: the ReplicaSet, or the workload at this revision.
    object: Value,
}

impl Revision {
    fn cause(&self) -> &str {
        text(&self.source["metadata"]["annotations"][CHANGE_CAUSE_ANNOTATION])
    }
}

/// The revisions of a workload, oldest first. `None` if its kind has no rollout history.
pub async fn of(ctx: &Context, info: &Info) -> Result<Option<Vec<Revision>>> {
    let mut revisions = match (info.resource.group.as_str(), info.resource.kind.as_str()) {
        ("apps", "Deployment") => {
            let sets = owned(ctx, info, "/apis/apps/v1", "replicasets").await?;
            sets.into_iter().map(of_set).collect()
        }
        ("apps", "DaemonSet" | "StatefulSet") => {
            let path = format!(
                "/apis/apps/v1/namespaces/{}/controllerrevisions?labelSelector={}",
                escape(info.namespace.as_deref().unwrap_or("")),
                escape(&selector_text(&info.object["spec"]["selector"]))
            );
            let response = ctx.http().await?.get(&path).await?;
            of_revisions(list(&response["items"]), &info.object)
        }
        _ => return Ok(None),
    };
    revisions.sort_by_key(|entry| entry.number);
    Ok(Some(revisions))
}

fn of_set(set: Value) -> Revision {
    let template = set["spec"]["template"].clone();
    Revision { number: revision(&set), template, object: set.clone(), source: set }
}

fn of_revisions(items: &[Value], workload: &Value) -> Vec<Revision> {
    let uid = &workload["metadata"]["uid"];
    let is_owned = |r: &&Value| controller(r).is_some_and(|owner| owner["uid"] == *uid);
    let entry = |source: &Value| {
        let mut template = source["data"]["spec"]["template"].clone();
        if let Some(fields) = template.as_object_mut() {
            fields.remove("$patch");
        }
        let mut object = workload.clone();
        object["spec"]["template"] = template.clone();
        Revision { number: number(&source["revision"]), source: source.clone(), template, object }
    };
    items.iter().filter(is_owned).map(entry).collect()
}

/// Prints the revision `wanted`, or the whole history if that is 0.
pub async fn view(ctx: &Context, info: &Info, wanted: i64, output: &OutputFlags) -> Result<()> {
    let revisions = of(ctx, info)
        .await?
        .ok_or_else(|| super::without_history(info, "history", "history viewer"))?;
    let format = output.format(true)?;
    let found = revisions.iter().find(|entry| entry.number == wanted);
    let missing = || Error::msg("unable to find the specified revision");
    if !matches!(format, Format::Human { .. }) {
        let shown = match wanted {
            0 => &revisions[..],
            _ => std::slice::from_ref(found.ok_or_else(missing)?),
        };
        return objects(ctx, info, shown, &format, output);
    }
    let which = if wanted > 0 { format!("with revision #{wanted}") } else { String::new() };
    let body = match (wanted, found) {
        _ if revisions.is_empty() => "No rollout history found.".into(),
        (0, _) => table(&revisions),
        (_, Some(entry)) => template(ctx, info, entry),
        (_, None) => return Err(missing()),
    };
    ctx.io.print(format!("{} {which}\n{body}\n", info.shown()));
    Ok(())
}

fn objects(
    ctx: &Context,
    info: &Info,
    entries: &[Revision],
    format: &Format,
    output: &OutputFlags,
) -> Result<()> {
    for (at, entry) in entries.iter().enumerate() {
        if at > 0 && matches!(format, Format::Yaml) {
            ctx.io.print("---\n");
        }
        let named = match info.resource.kind.as_str() {
            "Deployment" => format!("replicaset.apps/{}", text(&entry.object["metadata"]["name"])),
            _ => info.shown(),
        };
        let text = format.render(&output.shown(entry.object.clone()), &named)?;
        ctx.io.print_raw(text.unwrap_or_default());
    }
    Ok(())
}

fn table(all: &[Revision]) -> String {
    let mut table = String::from("REVISION\tCHANGE-CAUSE\n");
    for entry in all {
        table.push_str(&format!("{}\t{}\n", entry.number, or_none(entry.cause())));
    }
    tabwriter::align(&table, tabwriter::DESCRIBE)
}

fn template(ctx: &Context, info: &Info, entry: &Revision) -> String {
    let mut template = entry.template.clone();
    if info.resource.kind == "Deployment" && !entry.cause().is_empty() {
        template["metadata"]["annotations"][CHANGE_CAUSE_ANNOTATION] = entry.cause().into();
    }
    let mut page = Page::new(ctx.now());
    pod::template(&mut page, &template);
    page.finish_unaligned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn history_excludes_revisions_of_other_owners() {
        let of = |revision: i64, uid: &str| {
            json!({"revision": revision, "data": {"spec": {"template": {"$patch": "replace", "spec": {"n": revision}}}},
            "metadata": {"ownerReferences": [{"controller": true, "uid": uid}]}})
        };
        let workload = json!({"metadata": {"uid": "a"}, "spec": {"template": {}, "paused": false}});
        let found = of_revisions(&[of(1, "a"), of(2, "a"), of(3, "b")], &workload);
        assert_eq!(found.iter().map(|r| r.number).collect::<Vec<_>>(), [1, 2]);
        assert_eq!(found[0].template, json!({"spec": {"n": 1}}));
        let spec = json!({"template": {"spec": {"n": 2}}, "paused": false});
        assert_eq!(found[1].object["spec"], spec);
    }
}
