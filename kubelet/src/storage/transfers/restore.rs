//! Restores a restic snapshot into a replacement.

use super::program::Program;
use super::restic::{Restic, RestoreError, Statistics};
use super::session::Session;
use super::staging::DATA;
use super::uploads;
use crate::host::files::{remove_dir_if_exists, try_names};
use crate::host::rooted::Handle;
use crate::storage::local::Replacement;
use anyhow::{Context as _, Result, bail, ensure};
use rkube_wire::volumes::size_text;
use rkube_wire::volumes::tasks::Repository;
use std::fs;
use std::path::Path;

pub fn restore(
    session: &Session,
    replacement: &Replacement,
    repository: &Repository,
    id: &str,
) -> Result<()> {
    let data = replacement.open()?;
    let target = data.parent().context("the volume has no directory")?;
    let restic = Restic::new(session, repository)?;
    let result = restic.restore(id, target);
    // Even a failed restore may have created links, and the next steps follow paths in the target.
    check_layout(target, id)?;
    match result {
        Ok(()) => {}
        Err(RestoreError::Full) => restore_with_holes(session, &restic, id, target)?,
        Err(RestoreError::Failed(error)) => return Err(error),
    }
    let restored_uploads = target.join(uploads::DIR);
    uploads::copy(&restored_uploads, &session.context.volumes.uploads_dir(&replacement.name)?)?;
    remove_dir_if_exists(&restored_uploads)?;
    Ok(Handle::open(&data)?.sync_file_system()?)
}

/// Another node may have written the snapshot, and pods would mount the target of a link.
fn check_layout(dir: &Path, id: &str) -> Result<()> {
    for name in try_names(dir)? {
        let is_known = [DATA, uploads::DIR, "lost+found"].contains(&&*name);
        ensure!(
            is_known && !dir.join(name).is_symlink(),
            "snapshot {id} is not the backup of a volume"
        );
    }
    Ok(())
}

/// For a backup that did not fit, which may be because restic has filled the holes of sparse files. Restores it on the
/// node's disk, and copies it without the zeros.
fn restore_with_holes(session: &Session, restic: &Restic, id: &str, target: &Path) -> Result<()> {
    let volumes = &session.context.volumes;
    let Statistics { total_size, total_file_count } =
        restic.statistics(id).context("the backup does not fit, and measuring it failed")?;
    let does_not_fit = format!(
        "backup {id} does not fit: it has {} in {total_file_count} files and directories; raise the claim's request, or \
         free space on the node, and try again",
        size_text(total_size),
    );
    ensure!(!restic.restores_holes()?, does_not_fit);
    clear(&target.join(DATA))?;
    remove_dir_if_exists(&target.join(uploads::DIR))?;
    volumes.free_space_for(total_size)?;
    ensure!(
        total_size <= volumes.spare_bytes(),
        "{does_not_fit}. If it has sparse files, restic 0.15 or later needs no space for their holes"
    );
    let scratch = volumes.scratch()?;
    restic.restore(id, &scratch.path)?;
    check_layout(&scratch.path, id)?;
    session.progress("restoring the holes of sparse files")?;
    let mut cp = Program::new("cp", &[])?;
    cp.command
        .args(["--archive", "--preserve=xattr", "--sparse=always", "--target-directory"])
        .arg(target);
    cp.command.args(try_names(&scratch.path)?.iter().map(|name| scratch.path.join(name)));
    let mut is_full = false;
    let mut observe = |line: &str| is_full |= line.contains("No space left on device");
    let exit = cp.run_observed(&session.to.closed, |_, _| Ok(()), &mut observe)?;
    if is_full {
        bail!(does_not_fit);
    }
    exit.check()
}

/// The directory itself stays, because it may be a subvolume or have a quota.
fn clear(dir: &Path) -> Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            fs::remove_dir_all(entry.path())?
        } else {
            fs::remove_file(entry.path())?
        }
    }
    Ok(())
}
