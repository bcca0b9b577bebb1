//! Creates one object that was built from flags, or prints it in a dry run.

use rkube_api::object;
use rkube_cli::annotation::modified;
use rkube_cli::change::{ChangeFlags, DryRun, ValidateFlag};
use rkube_cli::client::query;
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_cli::resource::{self, Info};
use serde_json::Value;

/// The flags shared by commands that generate an object from flags.
#[derive(clap::Args, Clone, Debug, Default)]
pub struct CreateFlags {
    #[command(flatten)]
    pub change: ChangeFlags,
    #[command(flatten)]
    pub validate: ValidateFlag,
    /// Store the configuration in the last-applied annotation, for later use by apply
    #[arg(long)]
    pub save_config: bool,
}

/// For a dry run: removes the namespace unless the user specified it.
pub fn without_default_namespace(ctx: &Context, object: &mut Value) {
    if ctx.flags.namespace.is_none()
        && let Some(metadata) = object["metadata"].as_object_mut()
    {
        metadata.remove("namespace");
    }
}

/// Creates an object that was built from flags. `what` names it in errors.
pub async fn create_from_flags(
    ctx: &Context,
    flags: &CreateFlags,
    what: &str,
    object: Value,
) -> Result<()> {
    let change = &flags.change;
    change.output.format(true)?;
    let mut info = resource::from_object(ctx, object, change.dry_run == DryRun::Client).await?;
    let mut object = info.object.take();
    if change.dry_run == DryRun::Client {
        without_default_namespace(ctx, &mut object);
    }
    if flags.save_config {
        object = modified(&object);
    }
    let mut pairs = change.query("kubectl-create");
    pairs.push(flags.validate.pair()?);
    send(ctx, change, info, object, &pairs).await.map_err(|e| match e {
        Error::Status(s) if !what.is_empty() => {
            Error::msg(format!("failed to create {what}: {}", s.message))
        }
        other => other,
    })
}

pub async fn send(
    ctx: &Context,
    change: &ChangeFlags,
    mut info: Info,
    object: Value,
    pairs: &[(&str, String)],
) -> Result<()> {
    let mut created = object;
    if change.dry_run != DryRun::Client {
        let path = format!("{}{}", info.collection(), query(pairs));
        let response = ctx.http().await?.create(&path, created).await;
        created = response.map_err(|e| resource::no_such_type(e, &info.resource))?;
    }
    // With `generateName`, the name is known only from the response.
    info.name = object::name(&created).to_owned();
    change.report(ctx, &info, &created, "created")
}
