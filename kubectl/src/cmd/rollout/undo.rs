//! `rollout undo`: rolls a workload back to a previous template.

use super::{
    FIELD_MANAGER,
    history::{self, Revision},
};
use crate::describe::{Page, pod};
use rkube_api::meta::LAST_APPLIED;
use rkube_cli::change::{ChangeFlags, DryRun};
use rkube_cli::client::PatchType;
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_cli::resource::Info;
use serde_json::{Value, json};

/// Rolls back to a revision; 0 means the previous one.
pub async fn undo(ctx: &Context, info: &Info, to: i64, change: &ChangeFlags) -> Result<()> {
    let history = history::of(ctx, info)
        .await?
        .ok_or_else(|| super::without_history(info, "rollbacker", "rollbacker"))?;
    let is_deployment = info.resource.kind == "Deployment";
    let back = match to {
        0 if history.len() < 2 && is_deployment => {
            let none = format!("no rollout history found for deployment {:?}", info.name);
            return Err(Error::msg(none));
        }
        0 if history.len() < 2 => return Err(Error::msg("no last revision to roll back to")),
        0 => &history[history.len() - 2],
        n => history.iter().find(|r| r.number == n).ok_or_else(|| {
            Error::msg(format!("unable to find specified revision {n} in history"))
        })?,
    };
    let template = without_hash(&back.template);
    if change.dry_run == DryRun::Client {
        let mut page = Page::new(ctx.now());
        pod::template(&mut page, &back.template);
        let how = if is_deployment { "" } else { "will roll back to " };
        let done = format!("{how}{}", page.finish_unaligned());
        return change.report(ctx, info, &info.object, &done);
    }
    if info.object["spec"]["paused"] == true {
        return Err(Error::msg(
            "you cannot rollback a paused deployment; resume it first with 'rkubectl rollout resume' and try again",
        ));
    }
    if template == without_hash(&info.object["spec"]["template"]) {
        let done = format!("skipped rollback (current template already matches revision {to})");
        return change.report(ctx, info, &info.object, &done);
    }
    let (kind, patch) = if is_deployment {
        (PatchType::Json, deployment_patch(&info.object, back, &template))
    } else {
        (PatchType::Strategic, back.source["data"].clone())
    };
    let path = format!("{}{}", info.path(), change.query_text(FIELD_MANAGER));
    let done = ctx.http().await?.patch(&path, kind, &patch).await;
    let object = done.map_err(|e| Error::msg(format!("failed restoring revision {to}: {e}")))?;
    change.report(ctx, info, &object, "rolled back")
}

/// The patch that restores a revision's template and annotations. Annotations that describe the Deployment itself are
/// kept.
fn deployment_patch(deployment: &Value, back: &Revision, template: &Value) -> Value {
    let stays = |key: &str| {
        key.starts_with("deployment.kubernetes.io/")
            || key == LAST_APPLIED
            || key == "deprecated.deployment.rollback.to"
    };
    let annotations = |object: &Value, of_deployment: bool| {
        let annotations =
            object["metadata"]["annotations"].as_object().cloned().unwrap_or_default();
        annotations.into_iter().filter(move |(key, _)| stays(key) == of_deployment)
    };
    let annotations: serde_json::Map<_, _> =
        annotations(&back.source, false).chain(annotations(deployment, true)).collect();
    json!([
        {"op": "replace", "path": "/spec/template", "value": template},
        {"op": "replace", "path": "/metadata/annotations", "value": annotations},
    ])
}

/// A template without the `pod-template-hash` label.
fn without_hash(template: &Value) -> Value {
    let mut template = template.clone();
    if let Some(labels) = template["metadata"].get_mut("labels").and_then(Value::as_object_mut) {
        labels.remove("pod-template-hash");
    }
    template
}
