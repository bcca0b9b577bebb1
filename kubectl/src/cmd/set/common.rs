//! Code that the `set` subcommands share.

use rkube_cli::change::{ChangeFlags, DryRun};
use rkube_cli::client::PatchType;
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_cli::manifest::FileFlags;
use rkube_cli::resource::{self, Info, ObjectQuery, SelectFlags};
use rkube_cli::threeway;
use serde_json::Value;

#[derive(clap::Args, Debug)]
pub struct Common {
    /// TYPE NAME or TYPE/NAME, then CONTAINER=IMAGE, KEY=VALUE or KEY-
    pub args: Vec<String>,
    #[command(flatten)]
    pub files: FileFlags,
    #[command(flatten)]
    pub select: SelectFlags,
    /// Select all objects of the type
    #[arg(long)]
    pub all: bool,
    /// Modify the objects in the files locally, without contacting the server
    #[arg(long)]
    pub local: bool,
    #[command(flatten)]
    pub change: ChangeFlags,
}

impl Common {
    /// The selection from these arguments and the flags.
    pub fn wanted<'a>(&'a self, resources: &'a [String]) -> ObjectQuery<'a> {
        ObjectQuery {
            args: resources,
            files: Some(&self.files),
            select: Some(&self.select),
            all: self.all,
            ..Default::default()
        }
    }
}

/// The objects from the server, or with `local` from the files.
pub async fn objects(
    ctx: &Context,
    query: &ObjectQuery<'_>,
    local: bool,
) -> Result<(Vec<Info>, Vec<Error>)> {
    if local && let Some(files) = query.files {
        if files.is_empty() {
            return Err(Error::msg(
                "one or more files must be specified as -f when --local is set",
            ));
        }
        return Ok((resource::from_files(ctx, files).await?, Vec::new()));
    }
    resource::fetch(ctx, query).await
}

/// Sends the difference between the current and the new object as a patch.
pub async fn send(
    ctx: &Context,
    common: &Common,
    info: &Info,
    new: Value,
    done: &str,
) -> Result<()> {
    let change = &common.change;
    if new == info.object && !common.local {
        // As in kubectl, nothing is printed if nothing changes.
        return Ok(());
    }
    let mut object = new;
    if change.dry_run != DryRun::Client && !common.local {
        let schema = rkube_api::schema::builtin();
        let r = &info.resource;
        let (kind, patch) = match schema.id_of_kind(&r.group, &r.version, &r.kind) {
            Some(root) => (
                PatchType::Strategic,
                threeway::strategic_two_way(schema, root, &info.object, &object),
            ),
            None => (PatchType::Merge, threeway::json_merge_two_way(&info.object, &object)),
        };
        let path = format!("{}{}", info.path(), change.query_text("kubectl-set"));
        object = ctx.http().await?.patch(&path, kind, &patch).await?;
    }
    change.report(ctx, info, &object, done)
}

/// The pod spec of a Pod, or of a workload's template.
pub fn pod_spec(object: &mut Value) -> Option<&mut Value> {
    if object["kind"] == "Pod" {
        return object.get_mut("spec");
    }
    if object["kind"] == "CronJob" {
        return object.pointer_mut("/spec/jobTemplate/spec/template/spec");
    }
    object.pointer_mut("/spec/template/spec")
}
