//! Installs rkube's executables at a stable path.

use anyhow::{Context, Result};
use rkube_process::file::Replacement;
use std::path::{Path, PathBuf};

/// The installation directory, unless rkube was installed from a package.
const INSTALL_DIR: &str = "/usr/local/bin";
const PACKAGE_PATH: &str = "/usr/bin/rkube";
/// The default `PATH` of a systemd service.
pub const SERVICE_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// The files that [`install`] creates.
pub fn copies() -> [PathBuf; 2] {
    ["rkube", "rkubectl"].map(|name| Path::new(INSTALL_DIR).join(name))
}

/// Installs this executable, and rkubectl if it is in the same directory. Returns the path for the unit.
pub fn install() -> Result<PathBuf> {
    let own = std::env::current_exe()?;
    let [rkube, rkubectl] = copies();
    if own == Path::new(PACKAGE_PATH) || own == rkube {
        return Ok(own);
    }
    for (from, to) in [(own.with_file_name("rkubectl"), &rkubectl), (own, &rkube)] {
        if from.exists() {
            replace(&from, to).with_context(|| format!("failed to write {}", to.display()))?;
        }
    }
    Ok(rkube)
}

/// Replaces a file by renaming, because a running executable cannot be overwritten.
fn replace(from: &Path, to: &Path) -> Result<()> {
    std::fs::create_dir_all(INSTALL_DIR)?;
    let replacement = Replacement::new(to, 0o755)?;
    std::fs::copy(from, replacement.path())?;
    Ok(replacement.commit()?)
}
