//! `diff`: shows what apply would change, using a server-side dry run and `diff -u -N`.

use super::prune::candidates;
use crate::client::{PatchType, query};
use crate::cmd::annotation::{CONFLICT_RETRIES, patch_for, unannotated};
use crate::cmd::change::ValidateFlag;
use crate::cmd::error_places::with_places;
use crate::context::Context;
use crate::error::{Error, Result};
use crate::manifest::FileFlags;
use crate::platform::create_private_dir;
use crate::printers::yaml;
use crate::resource::{self, Info};
use futures::StreamExt;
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
    match differences(ctx, args).await {
        Ok(0) => Ok(()),
        Ok(code) => Err(Error::Exit(code)),
        Err(e) => {
            ctx.io.note(e.to_string());
            Err(Error::Exit(e.exit_code().max(2)))
        }
    }
}

async fn differences(ctx: &Context, args: &DiffArgs) -> Result<u8> {
    if args.files.is_empty() {
        return Err(Error::msg("must specify one of -f and -k"));
    }
    let root = std::env::temp_dir().join(format!("rkubectl-diff-{}", std::process::id()));
    let (live, merged) = (root.join("LIVE"), root.join("MERGED"));
    let result = async {
        create_private_dir(&root)?;
        create_private_dir(&live)?;
        create_private_dir(&merged)?;
        let infos = resource::from_files(ctx, &args.files).await?;
        let infos = resource::only_selected(infos, args.selector.as_deref())?;
        let looks = infos.into_iter().map(|info| async {
            let (now, then) = live_and_merged(ctx, args, &info).await?;
            Ok::<_, Error>((info, now, then))
        });
        let mut looks = futures::stream::iter(looks).buffered(args.concurrency.max(1));
        let mut applied = Vec::new();
        while let Some(look) = looks.next().await {
            let (info, now, then) = look?;
            if let Some(now) = &now {
                write(&live, &info, now)?;
            }
            write(&merged, &info, &then)?;
            let uid = rkube_api::meta::metadata_str(&then, "uid").to_owned();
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

/// Returns the live object, if it exists, and the result of applying the manifest.
async fn live_and_merged(
    ctx: &Context,
    args: &DiffArgs,
    info: &Info,
) -> Result<(Option<Value>, Value)> {
    let http = ctx.http().await?;
    let mut left = CONFLICT_RETRIES;
    let (live, then) = loop {
        let live = match http.get(&info.path()).await {
            Ok(live) => Some(live),
            Err(e) if e.is_not_found() => None,
            Err(e) => return Err(e),
        };
        match merged(ctx, args, info, live.as_ref()).await {
            Ok(then) => break (live, then),
            // The object changed after it was read. Retry, or the diff would include that change.
            Err(e) if e.is_conflict() && !args.server_side && left > 0 => left -= 1,
            Err(e) => return Err(with_places(e, info)),
        }
    };
    let clean = |o: Value| if args.show_managed_fields { o } else { without_managed_fields(o) };
    let (mut live, mut then) = (live.map(clean), clean(then));
    if info.resource.kind == "Secret" {
        mask(live.as_mut(), &mut then);
    }
    Ok((live, then))
}

async fn merged(
    ctx: &Context,
    args: &DiffArgs,
    info: &Info,
    live: Option<&Value>,
) -> Result<Value> {
    let http = ctx.http().await?;
    let manager = args.field_manager.as_deref().unwrap_or(if args.server_side {
        "kubectl"
    } else {
        "kubectl-client-side-apply"
    });
    let mut pairs =
        vec![("fieldManager", manager.to_owned()), ("dryRun", "All".into()), args.validate.pair()?];
    if args.server_side {
        pairs.push(("force", args.force_conflicts.to_string()));
        let path = format!("{}{}", info.path(), query(&pairs));
        return http.patch(&path, PatchType::Apply, &info.object).await;
    }
    let modified = unannotated(&info.object);
    let Some(now) = live else {
        return http.post(&format!("{}{}", info.collection(), query(&pairs)), &modified).await;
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
    ctx.io.print(&output.stdout);
    ctx.io.print_err(&output.stderr);
    Ok(output.status.code().and_then(|c| u8::try_from(c).ok()).unwrap_or(1))
}
