//! `diff`: shows what apply would change, using a server-side dry run and `diff -u -N`.

use futures::StreamExt;
use rkube_api::object;
use rkube_cli::annotation::{CONFLICT_RETRIES, patch_for, unannotated};
use rkube_cli::apply::prune::candidates;
use rkube_cli::change::ValidateFlag;
use rkube_cli::client::{PatchType, query};
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result, found};
use rkube_cli::error_positions::with_positions;
use rkube_cli::manifest::FileFlags;
use rkube_cli::platform::create_private_dir;
use rkube_cli::prerequisites;
use rkube_cli::printers::yaml;
use rkube_cli::resource::{self, Info};
use rkube_cli::simulation::Simulation;
use serde_json::Value;
use std::path::Path;
use std::process::Command;

/// Diff the live version against a would-be applied version.
#[derive(clap::Args, Debug)]
pub struct DiffArgs {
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
    /// Name of the field manager that owns the changed fields
    #[arg(long)]
    field_manager: Option<String>,
    /// Include managedFields in the diff
    #[arg(long)]
    show_managed_fields: bool,
    /// Label selector that filters the objects
    #[arg(long, short = 'l', value_name = "SELECTOR")]
    selector: Option<String>,
    /// Also show what apply --prune would delete
    #[arg(long)]
    prune: bool,
    /// With --prune: kinds to prune, as group/version/Kind (core for the core group)
    #[arg(long, value_delimiter = ',')]
    prune_allowlist: Vec<String>,
    /// Number of objects to process concurrently
    #[arg(long, default_value_t = 1, value_name = "N")]
    concurrency: usize,
}

/// Exits like `diff`: 1 means that something differs, and a higher code means an error.
pub async fn run(ctx: &Context, args: &DiffArgs) -> Result<()> {
    exit_like_diff(ctx, differences(ctx, args).await)
}

/// Converts an exit code or an error to the result of a command. An error is printed, and has a code above 1.
pub fn exit_like_diff(ctx: &Context, result: Result<u8>) -> Result<()> {
    match result {
        Ok(0) => Ok(()),
        Ok(code) | Err(Error::Exit(code)) => Err(Error::Exit(code)),
        Err(e) => {
            ctx.io.note(e.to_string());
            Err(Error::Exit(2))
        }
    }
}

async fn differences(ctx: &Context, args: &DiffArgs) -> Result<u8> {
    if args.files.is_empty() {
        return Err(Error::msg("must specify one of -f and -k"));
    }
    let root = std::env::temp_dir().join(format!("rkubectl-diff-{}", std::process::id()));
    let live = root.join("LIVE");
    let merged = root.join("MERGED");
    let result = async {
        create_private_dir(&root)?;
        create_private_dir(&live)?;
        create_private_dir(&merged)?;
        let (infos, errors) = resource::to_apply(ctx, &args.files).await?;
        Error::collect(errors)?;
        let mut infos = resource::only_selected(infos, args.selector.as_deref())?;
        prerequisites::move_ahead(ctx, &mut infos).await?;
        let versions = all_versions(ctx, args, &infos).await?;
        let mut applied = Vec::new();
        for (info, versions) in infos.into_iter().zip(versions) {
            let (now, then) = displayed(args, &info, versions);
            if let Some(now) = &now {
                write(&live, &info, now)?;
            }
            write(&merged, &info, &then)?;
            let uid = object::uid(&then).to_owned();
            applied.push((info, uid));
        }
        if args.prune {
            let selector = args.selector.as_deref();
            for gone in candidates(ctx, &args.prune_allowlist, &applied, selector).await? {
                write(&live, &gone, &shown(&gone))?;
            }
        }
        compare(ctx, &root)
    };
    let result = result.await;
    // The files may contain secrets. If the removal fails, only this user can read them.
    let _ = std::fs::remove_dir_all(&root);
    result
}

/// The live object, if it exists, and the result of applying the manifest.
type Versions = (Option<Value>, Value);

/// A dry run creates nothing, so it fails for an object that needs a new namespace, definition, role or service account
/// of the same input. Such objects are tried again on a copy of the cluster.
async fn all_versions(ctx: &Context, args: &DiffArgs, infos: &[Info]) -> Result<Vec<Versions>> {
    let dry_runs = futures::stream::iter(infos).map(|info| versions(ctx, args, info, Mode::DryRun));
    let mut dry_runs = dry_runs.buffered(args.concurrency.max(1));
    let mut results = Vec::new();
    let mut has_new_object = false;
    while let Some(result) = dry_runs.next().await {
        match result {
            Err(e) if !has_new_object || !(e.is_not_found() || e.is_forbidden()) => return Err(e),
            Ok((None, _)) => has_new_object = true,
            _ => {}
        }
        results.push(result);
    }
    if results.iter().all(Result::is_ok) {
        return results.into_iter().collect();
    }
    let on_copy = Simulation::run(ctx, async |simulation| {
        Ok(retry_on_copy(&simulation.copy, args, infos, &mut results).await)
    });
    match on_copy.await {
        Ok(result) => result?,
        Err(error @ Error::Exit(_)) => return Err(error),
        Err(error) => use_manifests(ctx, infos, &mut results, &error),
    }
    results.into_iter().collect()
}

/// Writes the new objects and those that failed to a copy of the cluster, and replaces the errors by the results.
async fn retry_on_copy(
    copy: &Context,
    args: &DiffArgs,
    infos: &[Info],
    results: &mut [Result<Versions>],
) -> Result<()> {
    let needed =
        infos.iter().zip(results).filter(|(_, result)| !matches!(result, Ok((Some(_), _))));
    for (info, result) in needed {
        let (live, mut then) = versions(copy, args, info, Mode::Write).await?;
        prerequisites::await_served(copy, info, &then, infos).await?;
        if result.is_err() {
            // As in a dry run, the object keeps its version, or has none.
            match (&live, then["metadata"].as_object_mut()) {
                (Some(live), _) => {
                    then["metadata"]["resourceVersion"] =
                        live["metadata"]["resourceVersion"].clone();
                }
                (None, metadata) => _ = metadata.and_then(|m| m.remove("resourceVersion")),
            }
            *result = Ok((live, then));
        }
    }
    Ok(())
}

/// Without a copy, the objects in a new namespace or of a new kind are shown as they are written.
fn use_manifests(ctx: &Context, infos: &[Info], results: &mut [Result<Versions>], cause: &Error) {
    let new = infos.iter().zip(&*results).filter(|(_, result)| matches!(result, Ok((None, _))));
    let new = Vec::from_iter(new.map(|(info, _)| info));
    for (info, result) in infos.iter().zip(results) {
        if result.is_err() && new.iter().any(|other| prerequisites::needs(info, other)) {
            ctx.io.warn(&format!(
                "objects in a new namespace or of a new kind are shown without defaults and are not validated: {}",
                cause.unprefixed()
            ));
            *result = Ok((None, unannotated(&info.object)));
        }
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Mode {
    DryRun,
    /// Only for a copy of the cluster.
    Write,
}

async fn versions(ctx: &Context, args: &DiffArgs, info: &Info, mode: Mode) -> Result<Versions> {
    let http = ctx.http().await?;
    let mut left = CONFLICT_RETRIES;
    loop {
        let live = found(http.get(&info.path()).await)?;
        match merged(ctx, args, info, live.as_ref(), mode).await {
            Ok(then) => return Ok((live, then)),
            // The object changed after it was read. Retry, or the diff would include that change.
            Err(e) if e.is_conflict() && !args.server_side && left > 0 => left -= 1,
            Err(e) => return Err(with_positions(e, info)),
        }
    }
}

fn displayed(args: &DiffArgs, info: &Info, (live, then): Versions) -> Versions {
    let clean = |o: Value| if args.show_managed_fields { o } else { without_managed_fields(o) };
    let mut live = live.map(clean);
    let mut then = clean(then);
    if info.resource.kind == "Secret" {
        mask(live.as_mut(), &mut then);
    }
    (live, then)
}

async fn merged(
    ctx: &Context,
    args: &DiffArgs,
    info: &Info,
    live: Option<&Value>,
    mode: Mode,
) -> Result<Value> {
    let http = ctx.http().await?;
    let manager = args.field_manager.as_deref().unwrap_or(if args.server_side {
        "kubectl"
    } else {
        "kubectl-client-side-apply"
    });
    let mut pairs = vec![("fieldManager", manager.to_owned()), args.validate.pair()?];
    pairs.extend((mode == Mode::DryRun).then(|| ("dryRun", "All".into())));
    if args.server_side {
        pairs.push(("force", args.force_conflicts.to_string()));
        let path = format!("{}{}", info.path(), query(&pairs));
        return http.patch(&path, PatchType::Apply, &info.object).await;
    }
    let modified = unannotated(&info.object);
    let Some(now) = live else {
        return http.create(&format!("{}{}", info.collection(), query(&pairs)), modified).await;
    };
    let (kind, mut patch) = patch_for(info, &modified, now);
    patch["metadata"]["resourceVersion"] = now["metadata"]["resourceVersion"].clone();
    http.patch(&format!("{}{}", info.path(), query(&pairs)), kind, &patch).await
}

/// An object that would be pruned. As in kubectl, it keeps its managed fields.
fn shown(info: &Info) -> Value {
    let mut object = info.object.clone();
    if info.resource.kind == "Secret" {
        mask(None, &mut object);
    }
    object
}

fn without_managed_fields(mut object: Value) -> Value {
    if let Some(metadata) = object["metadata"].as_object_mut() {
        metadata.remove("managedFields");
    }
    object
}

/// Hides a Secret's values, and shows only whether they differ.
fn mask(live: Option<&mut Value>, then: &mut Value) {
    // Only a manifest has `stringData`.
    for value in then.get_mut("stringData").and_then(Value::as_object_mut).into_iter().flatten() {
        *value.1 = "***".into();
    }
    let before = live.as_ref().map(|l| l["data"].clone()).unwrap_or(Value::Null);
    let after = then["data"].clone();
    let hide = |object: &mut Value, other: &Value, word: &str| {
        for (key, value) in object["data"].as_object_mut().into_iter().flatten() {
            let changed = other.get(key).is_some_and(|o| o != value);
            *value = if changed { format!("*** ({word})") } else { "***".to_owned() }.into();
        }
    };
    if let Some(live) = live {
        hide(live, &after, "before");
    }
    hide(then, &before, "after");
}

fn write(dir: &Path, info: &Info, object: &Value) -> Result<()> {
    let r = &info.resource;
    let parts = [
        r.group.as_str(),
        &r.version,
        &r.kind,
        info.namespace.as_deref().unwrap_or(""),
        &info.name,
    ];
    let mut name: String = if r.group.is_empty() { parts[1..].join(".") } else { parts.join(".") };
    name = name.replace('/', "_");
    Ok(std::fs::write(dir.join(name), yaml::to_string(object))?)
}

/// Runs `KUBECTL_EXTERNAL_DIFF`, or else `diff -u -N`, and returns its exit code.
fn compare(ctx: &Context, root: &Path) -> Result<u8> {
    let custom = std::env::var("KUBECTL_EXTERNAL_DIFF").unwrap_or_default();
    let mut words: Vec<&str> = custom.split_whitespace().collect();
    if words.is_empty() {
        words = vec!["diff", "-u", "-N"];
    }
    let output = Command::new(words[0])
        .args(&words[1..])
        .args(["LIVE", "MERGED"])
        .current_dir(root)
        .output()
        .map_err(|e| Error::msg(format!("failed to run {:?}: {e}", words[0])))?;
    ctx.io.print_raw(&output.stdout);
    ctx.io.print_err_raw(&output.stderr);
    Ok(output.status.code().and_then(|c| u8::try_from(c).ok()).unwrap_or(1))
}
