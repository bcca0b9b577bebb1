//! `edit`: opens the live object in the user's editor, and sends the changes as a patch.

use rkube_cli::annotation::modified;
use rkube_cli::change::{ChangeFlags, ValidateFlag};
use rkube_cli::client::query;
use rkube_cli::context::Context;
use rkube_cli::edit::{FIELD_MANAGER, patch_between};
use rkube_cli::error::{Error, Result};
use rkube_cli::manifest::FileFlags;
use rkube_cli::platform;
use rkube_cli::printers::{json, yaml};
use rkube_cli::resource::{self, Info, ObjectQuery, SelectFlags};
use rkube_process::file::{PRIVATE, create_new};
use serde_json::Value;
use std::fs::File;
use std::io::Write;
use std::path::PathBuf;

/// Edit a resource on the server.
#[derive(clap::Args, Debug)]
pub struct EditArgs {
    /// TYPE NAME or TYPE/NAME
    resources: Vec<String>,
    #[command(flatten)]
    files: FileFlags,
    #[command(flatten)]
    select: SelectFlags,
    /// Subresource to edit
    #[arg(long, value_name = "NAME")]
    subresource: Option<String>,
    /// Also print the patch
    #[arg(long)]
    output_patch: bool,
    /// Store the configuration in the last-applied annotation, for later use by apply
    #[arg(long)]
    save_config: bool,
    /// Use Windows line endings in the editor
    #[arg(long)]
    windows_line_endings: bool,
    #[command(flatten)]
    change: ChangeFlags,
    #[command(flatten)]
    validate: ValidateFlag,
}

pub async fn run(ctx: &Context, args: &EditArgs) -> Result<()> {
    let query = ObjectQuery {
        args: &args.resources,
        files: Some(&args.files),
        select: Some(&args.select),
        ..Default::default()
    };
    let (mut infos, mut errors) = resource::fetch(ctx, &query).await?;
    if let Some(sub) = &args.subresource {
        for info in &mut infos {
            info.object = ctx.http().await?.get(&format!("{}/{sub}", info.path())).await?;
        }
    }
    for info in &infos {
        errors.extend(edit_object(ctx, args, info).await.err());
    }
    Error::collect(errors)
}

/// Edits one object. After a failure the user's text is saved to a file.
async fn edit_object(ctx: &Context, args: &EditArgs, info: &Info) -> Result<()> {
    let mut written = String::new();
    let result = edit_until_accepted(ctx, args, info, &mut written).await;
    if result.is_err() && !written.is_empty() {
        let as_json = args.change.output.output == "json";
        ctx.io.note(match stored(info, &written, as_json) {
            Ok(path) => format!("A copy of your changes has been stored to {path:?}"),
            Err(e) => format!("Your changes could not be stored: {}", e.unprefixed()),
        });
    }
    result
}

/// Reopens the editor until the server accepts the result or the user cancels. `written` receives the user's last text.
async fn edit_until_accepted(
    ctx: &Context,
    args: &EditArgs,
    info: &Info,
    written: &mut String,
) -> Result<()> {
    let as_json = args.change.output.output == "json";
    let shown = args.change.output.shown(info.object.clone());
    let original = if as_json { json::pretty(&shown) } else { yaml::to_string(&shown) };
    let mut text =
        if args.windows_line_endings { original.replace('\n', "\r\n") } else { original };
    let mut why = String::new();
    loop {
        let edited = in_editor(info, &text, &why, as_json)?;
        if edited.trim().is_empty() || edited == text {
            if why.is_empty() {
                ctx.io.line("Edit cancelled, no changes made.");
                return Ok(());
            }
            return Err(Error::msg(format!("Edit cancelled, no valid changes were saved. {why}")));
        }
        text = edited;
        written.clone_from(&text);
        let new = match rkube_api::yaml::parse_value(&text) {
            Ok(new) if new.is_object() => new,
            Ok(_) => {
                why = "an object is expected".into();
                continue;
            }
            Err(e) => {
                why = e.to_string();
                continue;
            }
        };
        if new == shown {
            ctx.io.line("Edit cancelled, no changes made.");
            return Ok(());
        }
        let new = if args.save_config { modified(&new) } else { new };
        match send(ctx, args, info, &shown, &new).await {
            Err(e @ Error::Status(_)) => why = e.to_string(),
            other => return other,
        }
    }
}

async fn send(ctx: &Context, args: &EditArgs, info: &Info, old: &Value, new: &Value) -> Result<()> {
    for field in ["apiVersion", "kind"] {
        if old[field] != new[field] {
            return Err(Error::msg(format!("{field} may not be changed")));
        }
    }
    let (kind, patch) = patch_between(&info.resource, old, new);
    let mut pairs = args.change.query(FIELD_MANAGER);
    pairs.push(args.validate.pair()?);
    let sub = args.subresource.as_ref().map(|s| format!("/{s}")).unwrap_or_default();
    let path = format!("{}{sub}{}", info.path(), query(&pairs));
    ctx.http().await?.patch(&path, kind, &patch).await?;
    if args.output_patch {
        ctx.io.line(format!("Patch: {}", json::compact(&patch)));
    }
    ctx.io.line(format!("{} edited", info.shown()));
    Ok(())
}

/// Runs the editor on a file that only this user can read, and returns its new content.
pub fn in_editor(info: &Info, text: &str, why: &str, as_json: bool) -> Result<String> {
    let (path, mut file) = new_file(info, as_json)?;
    if !as_json {
        file.write_all(heading(why).as_bytes())?;
    }
    file.write_all(text.as_bytes())?;
    drop(file);
    let ended = run_editor(&path);
    let edited = rkube_cli::io::read_text(&path);
    std::fs::remove_file(&path)?;
    ended?;
    let edited = edited?;
    let lines = edited.split_inclusive('\n').skip_while(|l| !as_json && l.starts_with('#'));
    Ok(lines.collect())
}

/// Saves the user's text to a file, and returns its path.
fn stored(info: &Info, text: &str, as_json: bool) -> Result<PathBuf> {
    let (path, mut file) = new_file(info, as_json)?;
    file.write_all(text.as_bytes())?;
    Ok(path)
}

/// Creates a file that only this user can read, since the object may be a Secret.
fn new_file(info: &Info, as_json: bool) -> Result<(PathBuf, File)> {
    let suffix = if as_json { "json" } else { "yaml" };
    let stem = format!(
        "rkubectl-edit-{}-{}",
        std::process::id(),
        info.name.replace(['/', '\\', ':'], "_")
    );
    // Do not overwrite files saved by earlier edits.
    let mut number = 1;
    loop {
        let path = std::env::temp_dir().join(format!("{stem}-{number}.{suffix}"));
        match create_new(&path, PRIVATE) {
            Err(e) if e.kind() == std::io::ErrorKind::AlreadyExists => number += 1,
            opened => return Ok((path, opened?)),
        }
    }
}

fn heading(why: &str) -> String {
    let mut text = String::from(
        "# Please edit the object below. Lines beginning with a '#' will be ignored,\n# and an empty file will abort the edit.\n#\n",
    );
    for line in why.lines() {
        text.push_str(&format!("# {line}\n"));
    }
    text
}

fn run_editor(path: &std::path::Path) -> Result<()> {
    let editor = ["KUBE_EDITOR", "EDITOR", "VISUAL"]
        .iter()
        .find_map(|name| std::env::var(name).ok().filter(|e| !e.is_empty()))
        .unwrap_or_else(|| platform::DEFAULT_EDITOR.into());
    let status = platform::shell_command(&editor, path)
        .status()
        .map_err(|e| Error::msg(format!("there was a problem with the editor {editor:?}: {e}")))?;
    if status.success() {
        Ok(())
    } else {
        Err(Error::msg(format!("there was a problem with the editor {editor:?}: {status}")))
    }
}
