//! Tells which kind of cluster has created the files in a data directory, so that a command deletes only its own.
//!
//! `rkube up` and a server have the same default directory, and a user may name a directory with other files.
//!
//! # Guarantees
//!
//! - [`Contents::own`] has no entry that rkube does not create, and none of `rkube up` unless that has used the directory.
//! - A directory that a server or an agent uses is never taken for that of `rkube up`.
//!
//! # Assumptions
//!
//! - `rkube up` creates [`UP_LOCK`] only after [`Contents::check_for_up`], and holds it while its control plane runs.
//! - A server calls [`adopt`] at its start.

use anyhow::{Context, Result, bail, ensure};
use rkube_wire::backups::{FORMER_MEMBER_PREFIX, RESTORE_RECORD};
use std::collections::BTreeSet;
use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// The file that marks a directory of `rkube up`. A running one keeps it open and locked.
pub const UP_LOCK: &str = "up.lock";
/// An empty file that marks the data of a simulated cluster.
pub const SIMULATED: &str = "simulated";
/// An empty file that marks a directory of `rkube up` whose cluster a server has continued.
const ADOPTED: &str = "adopted";
const STORE: &str = "server";
const STORE_LOCK: &str = "server/lock";
const AGENT: &str = "agent";
const KUBECONFIG: &str = "admin.kubeconfig";
/// What `rkube up` creates beside the files of its control plane.
const UP_ENTRIES: [&str; 6] = ["nodes", "registry", "logs", "resolv.conf", "up.sock", SIMULATED];
/// How long a process may keep its locks after it has disappeared from the list of processes.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The kind of cluster that uses a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Owner {
    Nobody,
    /// `rkube up`.
    Up,
    /// `rkube server` or `rkube agent`, installed or started by hand.
    Machine,
}

/// The entries of a data directory.
pub struct Contents {
    dir: PathBuf,
    pub owner: Owner,
    /// The entries that rkube has created.
    own: BTreeSet<String>,
    /// All other entries.
    pub foreign: BTreeSet<String>,
}

impl Contents {
    /// A missing directory is empty.
    pub fn of(dir: &Path) -> Result<Self> {
        Self::read(dir).with_context(|| format!("failed to examine {}", dir.display()))
    }

    fn read(dir: &Path) -> io::Result<Self> {
        let entries = names(dir)?;
        let has_store = has_any(&dir.join(STORE), &["wal", "pki", "member.json"])?;
        let has_agent = has_any(&dir.join(AGENT), &["pki", "containerd"])?;
        let was_used_by_up = entries.contains(UP_LOCK);
        let owner = if has_agent || is_served_without_up(dir)? {
            Owner::Machine
        } else if was_used_by_up && !entries.contains(ADOPTED) {
            Owner::Up
        } else if was_used_by_up || has_store {
            Owner::Machine
        } else {
            Owner::Nobody
        };
        let is_own = |name: &String| match name.as_str() {
            STORE => has_store || was_used_by_up,
            AGENT => has_agent,
            KUBECONFIG | RESTORE_RECORD | "server.restoring" => owner != Owner::Nobody,
            name if name.starts_with(FORMER_MEMBER_PREFIX) => owner != Owner::Nobody,
            UP_LOCK | ADOPTED => was_used_by_up,
            name => was_used_by_up && UP_ENTRIES.contains(&name),
        };
        let (own, foreign) = entries.into_iter().partition(is_own);
        Ok(Contents { dir: dir.to_owned(), owner, own, foreign })
    }

    /// The paths that rkube has created, in an order in which an interrupted deletion can be repeated: the entries by
    /// which the directory is recognized come last.
    pub fn own(&self) -> Vec<PathBuf> {
        let markers = [STORE, AGENT, ADOPTED, UP_LOCK];
        let mut own = Vec::from_iter(&self.own);
        own.sort_by_key(|name| markers.iter().position(|marker| marker == name));
        own.into_iter().map(|name| self.dir.join(name)).collect()
    }

    /// Fails unless `rkube up` may take the directory, and later delete its entries there. With `accepts_restored`, that
    /// includes a store that was restored and has never been served.
    pub fn check_for_up(&self, accepts_restored: bool) -> Result<()> {
        let dir = self.dir.display();
        let is_restored = self.own.iter().eq([STORE]);
        match self.owner {
            Owner::Up => return Ok(()),
            Owner::Nobody => {}
            Owner::Machine if is_restored && accepts_restored => {}
            Owner::Machine => bail!(
                "{dir} holds the data of `rkube server` or `rkube agent`, which `rkube up` neither uses nor deletes; \
                 choose another directory with --data-dir"
            ),
        }
        for name in UP_ENTRIES.into_iter().chain([STORE, KUBECONFIG]) {
            if self.foreign.contains(name) && !self.is_prepared_for_up(name)? {
                bail!(
                    "{dir} already has `{name}`, which `rkube up` would take for its own; choose another directory \
                     with --data-dir"
                );
            }
        }
        Ok(())
    }

    /// Whether an entry is an empty directory, such as a mount point, or has only directories of nodes.
    fn is_prepared_for_up(&self, name: &str) -> Result<bool> {
        let path = self.dir.join(name);
        if !path.is_dir() {
            return Ok(false);
        }
        let children =
            names(&path).with_context(|| format!("failed to read {}", path.display()))?;
        Ok(children.iter().all(|child| name == "nodes" && child.starts_with("node-")))
    }
}

/// Records that a server continues the cluster in a directory of `rkube up`, unless that has started the server.
pub fn adopt(dir: &Path) -> Result<()> {
    let record = || -> io::Result<()> {
        let marker = dir.join(UP_LOCK);
        if marker.try_exists()? && !is_locked(&marker)? {
            rkube_process::file::update(&dir.join(ADOPTED), b"", rkube_process::file::PUBLIC)?;
        }
        Ok(())
    };
    record().with_context(|| format!("failed to mark {} as a server's", dir.display()))
}

/// Keeps servers out of the directory's store until the result is dropped. Fails if a server uses it.
pub fn lock_store(dir: &Path) -> Result<Option<File>> {
    lock_if_present(dir, STORE_LOCK, "a server")
}

/// Keeps `rkube up` out of the directory until the result is dropped. Fails if one is running.
pub fn lock_out_up(dir: &Path) -> Result<Option<File>> {
    lock_if_present(dir, UP_LOCK, "`rkube up`")
}

fn lock_if_present(dir: &Path, name: &str, holder: &str) -> Result<Option<File>> {
    let path = dir.join(name);
    let context = || format!("failed to lock {}", path.display());
    let Some(file) = open_if_present(&path).with_context(context)? else { return Ok(None) };
    let began = Instant::now();
    while !try_lock(&file).with_context(context)? {
        let may_be_exiting = began.elapsed() < EXIT_TIMEOUT;
        ensure!(may_be_exiting, "{} is in use by {holder}; nothing was deleted", dir.display());
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(Some(file))
}

fn is_served_without_up(dir: &Path) -> io::Result<bool> {
    Ok(!is_locked(&dir.join(UP_LOCK))? && is_locked(&dir.join(STORE_LOCK))?)
}

fn is_locked(path: &Path) -> io::Result<bool> {
    let Some(file) = open_if_present(path)? else { return Ok(false) };
    Ok(!try_lock(&file)?)
}

fn try_lock(file: &File) -> io::Result<bool> {
    match file.try_lock() {
        Ok(()) => Ok(true),
        Err(TryLockError::WouldBlock) => Ok(false),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

fn open_if_present(path: &Path) -> io::Result<Option<File>> {
    match File::open(path) {
        Err(error) if is_absent(&error) => Ok(None),
        opened => opened.map(Some),
    }
}

fn has_any(dir: &Path, wanted: &[&str]) -> io::Result<bool> {
    Ok(names(dir)?.iter().any(|name| wanted.contains(&name.as_str())))
}

fn names(dir: &Path) -> io::Result<BTreeSet<String>> {
    let entries = match fs::read_dir(dir) {
        Err(error) if is_absent(&error) => return Ok(BTreeSet::new()),
        entries => entries?,
    };
    entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
}

fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_files(files: &str) -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        for file in files.split_whitespace().map(|file| dir.path().join(file)) {
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, "").unwrap();
        }
        dir
    }

    fn own_names(contents: &Contents) -> String {
        let name = |path: &PathBuf| path.file_name().unwrap().to_string_lossy().into_owned();
        Vec::from_iter(contents.own().iter().map(name)).join(" ")
    }

    #[test]
    fn only_entries_of_the_directorys_owner_are_its_own() {
        for (files, owner, own) in [
            ("server/main.go agent/main.go logs/a admin.kubeconfig", Owner::Nobody, ""),
            ("up.lock server/wal/1 logs/a photos/a agent/a", Owner::Up, "logs server up.lock"),
            ("server/wal/1 admin.kubeconfig logs/a", Owner::Machine, "admin.kubeconfig server"),
            ("agent/pki/a server/main.go nodes/a", Owner::Machine, "agent"),
            ("up.lock agent/pki/a nodes/a", Owner::Machine, "nodes agent up.lock"),
            ("up.lock adopted server/wal/1", Owner::Machine, "server adopted up.lock"),
        ] {
            let dir = with_files(files);
            let contents = Contents::of(dir.path()).unwrap();
            assert_eq!((contents.owner, own_names(&contents).as_str()), (owner, own), "{files}");
        }
    }

    #[test]
    fn up_takes_no_directory_with_files_that_it_would_later_delete() {
        for (files, accepts_restored, is_accepted) in [
            ("photos/a nodes/node-1/agent/a", false, true),
            ("server/main.go", true, false),
            ("logs/a", true, false),
            ("nodes/a", true, false),
            ("resolv.conf", true, false),
            ("server/wal/1", true, true),
            ("server/wal/1", false, false),
            ("server/wal/1 admin.kubeconfig", true, false),
            ("server/wal/1 agent/pki/a", true, false),
        ] {
            let dir = with_files(files);
            let checked = Contents::of(dir.path()).unwrap().check_for_up(accepts_restored);
            assert_eq!(checked.is_ok(), is_accepted, "{files}: {checked:?}");
        }
    }

    #[test]
    fn server_adopts_a_directory_unless_up_has_started_it() {
        let dir = with_files("up.lock server/lock server/wal/1");
        let owner = || Contents::of(dir.path()).unwrap().owner;
        let up = lock_out_up(dir.path()).unwrap();
        let store = lock_store(dir.path()).unwrap();
        adopt(dir.path()).unwrap();
        assert_eq!(owner(), Owner::Up);
        assert!(lock_store(dir.path()).unwrap_err().to_string().contains("in use by a server"));

        drop(up);
        assert_eq!(owner(), Owner::Machine);
        adopt(dir.path()).unwrap();
        drop(store);
        assert_eq!(owner(), Owner::Machine);
    }
}
