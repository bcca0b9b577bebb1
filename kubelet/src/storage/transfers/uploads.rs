//! Copies the journal of [`crate::storage::file_sync`] with its volume. Without it, later uploads would conflict.

use crate::host::rooted::{Handle, if_exists};
use crate::storage::tree::{Mirror, Walker};
use anyhow::{Result, ensure};
use std::fs;
use std::path::Path;

/// Its directory in a snapshot.
pub const DIR: &str = "uploads";

/// Does nothing if there were no uploads.
pub fn copy(from: &Path, to: &Path) -> Result<()> {
    if let Some(from) = if_exists(Handle::open(from))? {
        fs::create_dir_all(to)?;
        let mut mirror = Mirror::new(Handle::open(to)?);
        Walker::default().pass(&from, &mut |change, content| mirror.apply(change, content))?;
        check(to)?;
    }
    Ok(())
}

/// The agent opens these files by their paths, so another node must not supply links.
pub fn check(dir: &Path) -> Result<()> {
    for entry in fs::read_dir(dir)? {
        ensure!(entry?.file_type()?.is_file(), "the state of uploads is invalid");
    }
    Ok(())
}
