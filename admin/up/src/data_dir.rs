//! The data directory of `rkube up`: its lock, and whether its cluster is simulated.

use crate::args::UpArgs;
use anyhow::{Context, Result, bail};
use nix::fcntl::{Flock, FlockArg};
use std::fs::File;
use std::path::Path;

/// The file that a running `rkube up` keeps open and locked.
pub const LOCK_FILE: &str = "up.lock";
/// An empty file that marks the data of a simulated cluster.
const SIMULATED: &str = "simulated";

/// Creates the directory, and ensures that only one `rkube up` uses it.
pub fn lock(dir: &Path) -> Result<Flock<File>> {
    std::fs::create_dir_all(dir).with_context(|| format!("failed to create {}", dir.display()))?;
    let path = dir.join(LOCK_FILE);
    let file =
        File::create(&path).with_context(|| format!("failed to create {}", path.display()))?;
    match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
        Ok(lock) => Ok(lock),
        Err(_) => bail!("another `rkube up` is running with the data directory {}", dir.display()),
    }
}

/// Whether the directory holds a simulated cluster.
fn is_simulated(dir: &Path) -> bool {
    dir.join(SIMULATED).exists()
}

/// Deletes the earlier cluster if `--fresh` is set, and records the kind of this one.
///
/// A cluster cannot change its kind: simulated nodes would report the pods of real nodes as running and release their
/// volumes, and real nodes would lack the volumes of simulated ones.
pub fn prepare(args: &UpArgs) -> Result<()> {
    let dir = &args.data.data_dir;
    if args.fresh {
        remove_previous_data(dir)?;
    }
    let has_cluster = dir.join("server").exists();
    if has_cluster && is_simulated(dir) != args.simulate {
        let kind = if args.simulate { "real" } else { "simulated" };
        bail!(
            "{} holds a cluster with {kind} nodes; choose another directory with --data-dir, or \
             delete that cluster with --fresh",
            dir.display()
        );
    }
    let marker = dir.join(SIMULATED);
    let recorded = if args.simulate {
        std::fs::write(&marker, "")
    } else if marker.exists() {
        std::fs::remove_file(&marker)
    } else {
        Ok(())
    };
    recorded.with_context(|| format!("failed to update {}", marker.display()))
}

/// Removes the files of an earlier run, and leaves other files in the directory.
fn remove_previous_data(dir: &Path) -> Result<()> {
    for name in ["server", "nodes", "registry", "logs", "admin.kubeconfig"] {
        let path = dir.join(name);
        let removed = match std::fs::metadata(&path) {
            Ok(meta) if meta.is_dir() => crate::rootless::remove_dir(&path),
            Ok(_) => std::fs::remove_file(&path).map_err(Into::into),
            Err(_) => Ok(()),
        };
        removed.with_context(|| format!("failed to remove {}", path.display()))?;
    }
    Ok(())
}
