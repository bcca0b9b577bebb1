//! The data directory of `rkube up`: its lock, and whether its cluster is simulated.

use crate::args::UpArgs;
use anyhow::{Context, Result, bail, ensure};
use nix::fcntl::{Flock, FlockArg};
use rkube_admin::data_dir::{Contents, Owner, SIMULATED, UP_LOCK, lock_store};
use std::fs::File;
use std::path::Path;

/// Creates the directory, marks it as that of `rkube up`, and ensures that only one `rkube up` uses it.
pub fn lock(args: &UpArgs) -> Result<Flock<File>> {
    let dir = &args.data.data_dir;
    let accepts_restored = !args.fresh && !args.simulate;
    Contents::of(dir)?.check_for_up(accepts_restored)?;
    std::fs::create_dir_all(dir).with_context(|| format!("failed to create {}", dir.display()))?;
    let path = dir.join(UP_LOCK);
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
    let contents = Contents::of(dir)?;
    ensure!(contents.owner == Owner::Up, "{} is in use by a server or an agent", dir.display());
    let _store = lock_store(dir)?;
    contents.own().iter().filter(|path| !path.ends_with(UP_LOCK)).try_for_each(|path| remove(path))
}

/// Removes an entry of a data directory. The target of a symbolic link stays.
pub fn remove(path: &Path) -> Result<()> {
    let attempt = || {
        if path.symlink_metadata()?.is_dir() {
            crate::rootless::remove_dir(path)
        } else {
            Ok(std::fs::remove_file(path)?)
        }
    };
    attempt().with_context(|| format!("failed to remove {}", path.display()))
}
