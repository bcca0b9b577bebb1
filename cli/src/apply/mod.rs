//! Applies manifests with a client-side three-way merge, or with server-side apply.

mod migrate;
pub mod prune;

use crate::annotation::{CONFLICT_RETRIES, modified, patch_for};
use crate::change::{ChangeFlags, DryRun, ValidateFlag};
use crate::client::{PatchType, query};
use crate::context::Context;
use crate::error::{Error, Result};
use crate::error_positions::with_positions;
use crate::manifest::FileFlags;
use crate::printers::Format;
use crate::resource::{self, Info};
use crate::{deletion, prerequisites};
use prune::{PruneFlags, prune};
use rkube_api::meta::LAST_APPLIED;
use rkube_api::object::text;
use serde_json::{Value, json};

// What to apply, and how.
#[derive(clap::Args, Debug)]
pub struct ApplyOptions {
    #[command(flatten)]
    pub flags: ApplyFlags,
    #[command(flatten)]
    pub change: ChangeFlags,
}

// The flags that `apply` and `plan` share.
#[derive(clap::Args, Clone, Debug)]
pub struct ApplyFlags {
    #[command(flatten)]
    files: FileFlags,
    #[command(flatten)]
    validate: ValidateFlag,
    /// Use server-side apply
    #[arg(long)]
    server_side: bool,
    /// Take ownership of fields that other field managers own
    #[arg(long)]
    force_conflicts: bool,
    /// Label selector that filters the objects
    #[arg(long, short = 'l', value_name = "SELECTOR")]
    selector: Option<String>,
    /// Delete and recreate objects that cannot be patched
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    prune: PruneFlags,
    /// Subresource to apply to; requires --server-side
    #[arg(long, value_name = "NAME")]
    subresource: Option<String>,
}

impl ApplyFlags {
    /// Whether the command may wait for a deletion.
    pub fn waits(&self) -> bool {
        self.force || self.prune.wait
    }

    /// Whether a flag selects objects or changes how they are written.
    pub fn is_set(&self) -> bool {
        let switches =
            [self.server_side, self.force_conflicts, self.force, self.prune.prune, self.prune.all];
        switches.contains(&true) || !self.files.is_empty() || self.selector.is_some()
    }
}

/// The objects to apply, in order, and the errors of invalid manifests.
pub struct Input {
    pub infos: Vec<Info>,
    pub errors: Vec<Error>,
}

/// Checks the flags and reads the manifests.
pub async fn read(ctx: &Context, args: &ApplyOptions) -> Result<Input> {
    if args.flags.files.is_empty() {
        return Err(Error::msg("must specify one of -f and -k"));
    }
    if args.flags.force_conflicts && !args.flags.server_side {
        return Err(Error::msg("--force-conflicts only works with --server-side"));
    }
    if args.flags.force && args.flags.server_side {
        return Err(Error::msg("--force cannot be used with --server-side"));
    }
    if args.flags.server_side && args.change.dry_run == DryRun::Client {
        return Err(Error::msg(
            "--dry-run=client doesn't work with --server-side (did you mean --dry-run=server instead?)",
        ));
    }
    args.change.output.format(true)?;
    args.flags.prune.check(args.flags.selector.as_deref())?;
    let (infos, errors) = resource::to_apply(ctx, &args.flags.files).await?;
    let mut infos = resource::only_selected(infos, args.flags.selector.as_deref())?;
    if infos.is_empty() && errors.is_empty() {
        return Err(Error::msg("no objects passed to apply"));
    }
    prerequisites::move_ahead(ctx, &mut infos).await?;
    Ok(Input { infos, errors })
}

pub async fn apply_all(ctx: &Context, args: &ApplyOptions, input: Input) -> Result<()> {
    let Input { infos, mut errors } = input;
    let format = args.change.output.format(true)?;
    // As in kubectl, formats that print whole objects print multiple objects as one List.
    let as_list = infos.len() > 1 && !matches!(format, Format::Human { .. } | Format::Name);
    let mut applied = Vec::new();
    let mut items = Vec::new();
    for info in &infos {
        match apply_object(ctx, args, info).await {
            Ok((object, outcome)) => {
                let uid = text(&object["metadata"]["uid"]);
                applied.push((info.clone(), uid.to_owned()));
                if args.change.dry_run == DryRun::None {
                    errors.extend(
                        prerequisites::await_served(ctx, info, &object, &infos).await.err(),
                    );
                }
                if as_list {
                    items.push(object)
                } else {
                    errors.extend(args.change.report(ctx, info, &object, outcome).err())
                }
            }
            Err(e @ Error::Unreachable(_)) => return Err(e),
            Err(e) => errors.push(with_positions(e, info)),
        }
    }
    if !items.is_empty() {
        let list = json!({"apiVersion": "v1", "kind": "List", "metadata": {}, "items": items});
        errors.extend(args.change.report(ctx, &infos[0], &list, "").err());
    }
    // Do not prune after an error: objects of the manifests could be mistaken for removed ones.
    if args.flags.prune.prune && errors.is_empty() {
        let dry_run = args.change.dry_run;
        prune(ctx, &args.flags.prune, &applied, args.flags.selector.as_deref(), dry_run).await?;
    }
    Error::collect(errors)
}

/// The applied object, and the outcome to print for it.
pub type Applied = (Value, &'static str);

/// Creates or updates one object.
pub async fn apply_object(ctx: &Context, args: &ApplyOptions, info: &Info) -> Result<Applied> {
    if args.flags.server_side {
        return server_side(ctx, args, info).await;
    }
    let http = ctx.http().await?;
    let modified = modified(&info.object);
    let mut left = CONFLICT_RETRIES;
    loop {
        let current = match http.get(&info.path()).await {
            Ok(current) => current,
            Err(e) if e.is_not_found() => return create(ctx, args, info, &modified).await,
            Err(e) => {
                return Err(e.in_source(
                    &format!(
                        "retrieving current configuration of {} from server for",
                        info.shown()
                    ),
                    info.source(),
                ));
            }
        };
        warn(ctx, info, &current);
        match update(ctx, args, info, &modified, &current).await {
            Err(e) if e.is_conflict() && left > 0 => left -= 1,
            Err(e) if args.flags.force && needs_recreation(&e) => {
                return recreate(ctx, args, info, &modified).await;
            }
            other => return other,
        }
    }
}

fn needs_recreation(e: &Error) -> bool {
    e.is_conflict() || e.status().is_some_and(|s| s.reason == "Invalid")
}

fn warn(ctx: &Context, info: &Info, current: &Value) {
    let metadata = &current["metadata"];
    if !metadata["deletionTimestamp"].is_null() {
        ctx.io.note(format!(
            "Warning: Detected changes to resource {} which is currently being deleted.",
            info.name
        ));
    }
    if metadata["annotations"][LAST_APPLIED].is_null() {
        ctx.io.note(format!(
            "Warning: resource {}/{} is missing the {LAST_APPLIED} annotation which is required by rkubectl apply. rkubectl apply should only be used on resources created declaratively by either rkubectl create --save-config or rkubectl apply. The missing annotation will be patched automatically.",
            info.resource.plural, info.name
        ));
    }
}

async fn create(
    ctx: &Context,
    args: &ApplyOptions,
    info: &Info,
    modified: &Value,
) -> Result<Applied> {
    let mut object = modified.clone();
    if args.change.dry_run != DryRun::Client {
        let mut pairs = args.change.query("kubectl-client-side-apply");
        pairs.push(args.flags.validate.pair()?);
        let path = format!("{}{}", info.collection(), query(&pairs));
        let response = ctx.http().await?.create(&path, object).await;
        object = response
            .map_err(|e| resource::no_such_type(e, &info.resource))
            .map_err(|e| e.in_source("creating", info.source()))?;
    }
    Ok((object, "created"))
}

async fn update(
    ctx: &Context,
    args: &ApplyOptions,
    info: &Info,
    modified: &Value,
    current: &Value,
) -> Result<Applied> {
    let (kind, patch) = patch_for(info, modified, current);
    let same = patch.as_object().is_some_and(serde_json::Map::is_empty);
    if same && args.change.dry_run != DryRun::Client {
        return Ok((current.clone(), "unchanged"));
    }
    let mut object = current.clone();
    if args.change.dry_run == DryRun::Client {
        json_patch::merge(&mut object, modified);
    } else {
        let mut pairs = args.change.query("kubectl-client-side-apply");
        pairs.push(args.flags.validate.pair()?);
        let path = format!("{}{}", info.path(), query(&pairs));
        let patched = ctx.http().await?.patch(&path, kind, &patch).await;
        object = patched.map_err(|e| {
            let doing = format!("applying patch:\n{patch}\nto:\n{}\nfor:", describe(info));
            e.in_source(&doing, info.source())
        })?;
    }
    Ok((object, "configured"))
}

fn describe(info: &Info) -> String {
    let r = &info.resource;
    format!(
        "Resource: \"{}/{}, Resource={}\", GroupVersionKind: \"{}/{}, Kind={}\"\nName: {:?}, Namespace: {:?}",
        r.group,
        r.version,
        r.plural,
        r.group,
        r.version,
        r.kind,
        info.name,
        info.namespace.as_deref().unwrap_or("")
    )
}

async fn recreate(
    ctx: &Context,
    args: &ApplyOptions,
    info: &Info,
    modified: &Value,
) -> Result<Applied> {
    let http = ctx.http().await?;
    http.delete(&info.path(), &deletion::options(None, "Background", false)).await?;
    deletion::wait_gone(ctx, info, "", std::time::Duration::from_secs(300)).await?;
    create(ctx, args, info, modified).await
}

async fn server_side(ctx: &Context, args: &ApplyOptions, info: &Info) -> Result<Applied> {
    let mut object = info.object.clone();
    if let Some(annotations) =
        object["metadata"].get_mut("annotations").and_then(Value::as_object_mut)
    {
        annotations.remove(LAST_APPLIED);
    }
    let mut pairs = args.change.query(migrate::MANAGER);
    pairs.push(("force", args.flags.force_conflicts.to_string()));
    pairs.push(args.flags.validate.pair()?);
    let sub = args.flags.subresource.as_ref().map(|s| format!("/{s}")).unwrap_or_default();
    let path = format!("{}{sub}{}", info.path(), query(&pairs));
    let http = ctx.http().await?;
    let applied = http.patch(&path, PatchType::Apply, &object).await;
    let mut applied = applied.map_err(|e| explain_conflict(e, info))?;
    if args.flags.subresource.is_none() {
        let transferred = migrate::take_over(ctx, info, &args.change, &applied).await;
        let again = match transferred {
            Ok(true) => http.patch(&path, PatchType::Apply, &object).await,
            other => other.map(|_| applied.clone()),
        };
        match again {
            Ok(object) => applied = object,
            // Not fatal: the manifest is applied, and the next apply retries the migration.
            Err(e) => ctx.io.note(format!(
                "Warning: server rejected managed fields migration to Server-Side Apply. This is non-fatal and will be retried next time you apply. Error: {}",
                e.unprefixed()
            )),
        }
    }
    Ok((applied, "serverside-applied"))
}

fn explain_conflict(e: Error, info: &Info) -> Error {
    if !e.is_conflict() {
        return resource::no_such_type(e, &info.resource);
    }
    Error::msg(format!(
        "{}\nThese fields have other managers. Take ownership with --force-conflicts, remove them from the \
         manifest, or set them to their current values to share ownership.",
        e.unprefixed()
    ))
}
