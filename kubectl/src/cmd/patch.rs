//! `patch`: updates fields of objects with a strategic merge, JSON merge or JSON patch.

use crate::cmd::set::common::objects;
use rkube_cli::change::{ChangeFlags, DryRun};
use rkube_cli::client::PatchType;
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_cli::manifest::FileFlags;
use rkube_cli::resource::{Info, ObjectQuery};
use serde_json::Value;

/// Update fields of a resource.
#[derive(clap::Args, Debug)]
pub struct PatchArgs {
    /// TYPE NAME or TYPE/NAME
    resources: Vec<String>,
    #[command(flatten)]
    files: FileFlags,
    /// The patch, as JSON or YAML
    #[arg(long, short = 'p', allow_hyphen_values = true)]
    patch: Option<String>,
    /// File that contains the patch
    #[arg(long, value_name = "FILE")]
    patch_file: Option<String>,
    /// Patch type: strategic, merge or json
    #[arg(long = "type", default_value = "strategic", value_name = "TYPE")]
    kind: String,
    /// Subresource to patch
    #[arg(long, value_name = "NAME")]
    subresource: Option<String>,
    /// Modify the objects in the files locally, without contacting the server
    #[arg(long)]
    local: bool,
    #[command(flatten)]
    change: ChangeFlags,
}

pub async fn run(ctx: &Context, args: &PatchArgs) -> Result<()> {
    let text = match (&args.patch, &args.patch_file) {
        (Some(_), Some(_)) => {
            return Err(Error::msg("cannot specify --patch and --patch-file together"));
        }
        (Some(text), None) => text.clone(),
        (None, Some(file)) => rkube_cli::io::read_text(file)
            .map_err(|e| Error::msg(format!("unable to read patch file: open {file}: {e}")))?,
        (None, None) => {
            return Err(Error::msg(
                "must specify --patch or --patch-file containing the contents of the patch",
            ));
        }
    };
    let kind = match args.kind.as_str() {
        "strategic" => PatchType::Strategic,
        "merge" => PatchType::Merge,
        "json" => PatchType::Json,
        other => {
            return Err(Error::msg(format!(
                "--type must be one of [json merge strategic], not {other:?}"
            )));
        }
    };
    let patch = rkube_api::yaml::parse_value(&text)
        .map_err(|e| Error::msg(format!("unable to parse {text:?}: yaml: {e}")))?;
    let query =
        ObjectQuery { args: &args.resources, files: Some(&args.files), ..Default::default() };
    let (infos, mut errors) = objects(ctx, &query, args.local).await?;
    for info in &infos {
        if let Err(e) = patch_object(ctx, args, info, kind, &patch).await {
            errors.push(e);
        }
    }
    Error::collect(errors)
}

async fn patch_object(
    ctx: &Context,
    args: &PatchArgs,
    info: &Info,
    kind: PatchType,
    patch: &Value,
) -> Result<()> {
    let sub = args.subresource.as_ref().map(|s| format!("/{s}")).unwrap_or_default();
    let object = if args.local || args.change.dry_run == DryRun::Client {
        apply_locally(info, kind, patch)?
    } else {
        let path = format!("{}{sub}{}", info.path(), args.change.query_text("kubectl-patch"));
        ctx.http().await?.patch(&path, kind, patch).await?
    };
    let revision = |o: &Value| o["metadata"]["resourceVersion"].clone();
    let changed =
        revision(&object) != revision(&info.object) || args.change.dry_run != DryRun::None;
    args.change.report(ctx, info, &object, if changed { "patched" } else { "patched (no change)" })
}

fn apply_locally(info: &Info, kind: PatchType, patch: &Value) -> Result<Value> {
    let mut object = info.object.clone();
    let schema = rkube_api::schema::builtin();
    let resource = &info.resource;
    match (kind, schema.id_of_kind(&resource.group, &resource.version, &resource.kind)) {
        (PatchType::Strategic, Some(root)) => {
            object = rkube_api::patch::strategic::apply(schema, root, object, patch)
                .map_err(|e| Error::msg(format!("failed to apply the patch: {}", e.message)))?;
        }
        (PatchType::Json, _) => {
            let patch: json_patch::Patch = serde_json::from_value(patch.clone())
                .map_err(|e| Error::msg(format!("invalid JSON patch: {e}")))?;
            json_patch::patch(&mut object, &patch)
                .map_err(|e| Error::msg(format!("failed to apply the patch: {e}")))?;
        }
        _ => json_patch::merge(&mut object, patch),
    }
    Ok(object)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rkube_cli::discovery::ApiResource;
    use serde_json::json;

    #[test]
    fn local_strategic_patch_merges_lists_by_key() {
        let resource =
            ApiResource { version: "v1".into(), kind: "Pod".into(), ..Default::default() };
        let pod = json!({"spec": {"containers": [{"name": "a", "image": "a:1"}]}});
        let patch = json!({"spec": {"containers": [{"name": "a", "args": ["x"]}]}});
        let info = rkube_cli::resource::from_item(&resource, pod);
        let patched = apply_locally(&info, PatchType::Strategic, &patch).unwrap();
        assert_eq!(
            patched["spec"]["containers"],
            json!([{"name": "a", "image": "a:1", "args": ["x"]}])
        );
    }
}
