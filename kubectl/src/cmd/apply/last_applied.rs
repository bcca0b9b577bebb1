//! The commands `apply set-last-applied`, `view-last-applied` and `edit-last-applied`.

use rkube_api::meta::LAST_APPLIED;
use rkube_cli::annotation::{last_applied, unannotated};
use rkube_cli::change::{ChangeFlags, DryRun};
use rkube_cli::client::PatchType;
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_cli::manifest::FileFlags;
use rkube_cli::printers::{json, yaml};
use rkube_cli::resource::{self, Info, ObjectQuery, TargetFlags};
use serde_json::{Value, json};

#[derive(clap::Args, Debug)]
pub struct ViewArgs {
    #[command(flatten)]
    target: TargetFlags,
    /// Output format: yaml or json
    #[arg(long, short = 'o', default_value = "yaml")]
    output: String,
}

#[derive(clap::Args, Debug)]
pub struct SetArgs {
    #[command(flatten)]
    files: FileFlags,
    /// Create the annotation on objects that lack it
    #[arg(long)]
    create_annotation: bool,
    #[command(flatten)]
    change: ChangeFlags,
}

#[derive(clap::Args, Debug)]
pub struct EditArgs {
    /// TYPE NAME or TYPE/NAME
    resources: Vec<String>,
    #[command(flatten)]
    files: FileFlags,
    #[command(flatten)]
    change: ChangeFlags,
    /// Ignored; accepted for compatibility with kubectl: the annotation is not validated
    #[arg(long, hide = true, num_args = 0..=1, require_equals = true, default_missing_value = "strict")]
    validate: Option<String>,
    /// Ignored; accepted for compatibility with kubectl: the platform's line endings are used
    #[arg(long, hide = true)]
    windows_line_endings: bool,
}

pub async fn view(ctx: &Context, args: &ViewArgs) -> Result<()> {
    let query = args.target.wanted();
    let (infos, errors) = resource::fetch(ctx, &query).await?;
    for info in &infos {
        let last = known(info)?;
        match args.output.as_str() {
            "yaml" => ctx.io.print_raw(yaml::to_string(&last)),
            "json" => ctx.io.print(json::pretty(&last).replace("    ", "  ")),
            other => {
                return Err(Error::msg(format!(
                    "Unexpected -o output mode: {other}, the flag 'output' must be one of yaml|json"
                )));
            }
        }
    }
    Error::collect(errors)
}

fn known(info: &Info) -> Result<Value> {
    match last_applied(&info.object) {
        Value::Null => Err(Error::msg(format!(
            "no last-applied-configuration annotation found on resource: {}",
            info.name
        ))),
        last => Ok(last),
    }
}

pub async fn set(ctx: &Context, args: &SetArgs) -> Result<()> {
    if args.files.is_empty() {
        return Err(Error::msg("one or more files must be specified as -f"));
    }
    for info in resource::from_files(ctx, &args.files).await? {
        let live = ctx.http().await?.get(&info.path()).await?;
        if live["metadata"]["annotations"][LAST_APPLIED].is_null() && !args.create_annotation {
            return Err(Error::msg(format!(
                "no last-applied-configuration annotation found on resource: {}, to create the annotation, run the command with --create-annotation",
                info.name
            )));
        }
        let text = format!("{}\n", json::compact(&unannotated(&info.object)));
        write(ctx, &args.change, &Info { object: live, ..info }, &text).await?;
    }
    Ok(())
}

async fn write(ctx: &Context, change: &ChangeFlags, info: &Info, text: &str) -> Result<()> {
    let mut object = info.object.clone();
    object["metadata"]["annotations"][LAST_APPLIED] = text.into();
    if change.dry_run != DryRun::Client {
        let patch = json!({"metadata": {"annotations": {LAST_APPLIED: text}}});
        let path = format!("{}{}", info.path(), change.query_text("kubectl-last-applied"));
        object = ctx.http().await?.patch(&path, PatchType::Merge, &patch).await?;
    }
    change.report(ctx, info, &object, "configured")
}

pub async fn edit(ctx: &Context, args: &EditArgs) -> Result<()> {
    let query =
        ObjectQuery { args: &args.resources, files: Some(&args.files), ..Default::default() };
    let (infos, errors) = resource::fetch(ctx, &query).await?;
    for info in &infos {
        let last = known(info)?;
        let as_json = args.change.output.output == "json";
        let text = if as_json { json::pretty(&last) } else { yaml::to_string(&last) };
        let edited = crate::cmd::edit::in_editor(info, &text, "", as_json)?;
        if edited.trim().is_empty() || edited == text {
            ctx.io.line("Edit cancelled, no changes made.");
            continue;
        }
        let new = rkube_api::yaml::parse_value(&edited)
            .map_err(|e| Error::msg(format!("the edited file had a syntax error: yaml: {e}")))?;
        let text = format!("{}\n", json::compact(&unannotated(&new)));
        write(ctx, &ChangeFlags { output: Default::default(), ..args.change.clone() }, info, &text)
            .await?;
    }
    Error::collect(errors)
}
