//! Offline operations on a member's directory: restore from a snapshot file, and recovery of a cluster from a single
//! surviving member.
//!
//! Both create a new cluster. It has a new id, so members of the old one are rejected, and its revisions continue far
//! above the old ones, so that none is used twice and every watch has to start over.

use crate::codec::{ENTRY_VERSION, Interner, Item, Reader, read_entry};
use crate::core::CoreConfig;
use crate::disk::{Disk, RealDisk, sync_dir};
use crate::encryption::cipher::{KeySource, random_bytes};
use crate::error::StoreError;
use crate::files::{self, Bootstrap, Dirs, OpenConfig, Opened};
use crate::lock::DirLock;
use crate::member::{Identity, Member, MemberChange, MemberInfo};
use crate::memory::view::View;
use crate::object::{Key, NewObject, Object, Scope};
use crate::snapshot::{self, Snapshot, stream};
use crate::splitmix;
use crate::state::{Remembered, State};
use raft::eraftpb::{ConfState, Entry, EntryType};
pub use rkube_api::generation::REVISIONS_SKIPPED;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const SEGMENT_BYTES: u64 = 16 << 20;

/// A summary of a snapshot's contents.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotInfo {
    /// The cluster that the snapshot was taken from.
    pub cluster_id: u64,
    /// The index of the last log entry in the snapshot.
    pub index: u64,
    /// The last revision in the snapshot.
    pub revision: u64,
    /// The number of objects.
    pub objects: u64,
    /// The state's running hash.
    pub state_hash: u64,
}

impl SnapshotInfo {
    pub(crate) fn of(snapshot: &Snapshot) -> Self {
        let state = &snapshot.state;
        Self {
            cluster_id: snapshot.identity.cluster_id,
            index: state.applied_index,
            revision: state.root.revision,
            objects: state.root.resources.values().map(|r| r.len() as u64).sum(),
            state_hash: state.hash,
        }
    }
}

/// A snapshot of the whole state, encoded on demand in chunks.
pub struct SnapshotStream {
    pub info: SnapshotInfo,
    pub(crate) chunks: stream::Chunks,
}

impl Iterator for SnapshotStream {
    type Item = bytes::Bytes;

    fn next(&mut self) -> Option<bytes::Bytes> {
        self.chunks.next()
    }
}

/// Reads and verifies a whole file of [`SnapshotStream`] chunks, and returns its summary.
///
/// # Errors
/// [`StoreError::Corrupt`] if anything in it is damaged or missing.
pub fn inspect_snapshot(file: &Path) -> Result<SnapshotInfo, StoreError> {
    Ok(SnapshotInfo::of(&read_snapshot(file)?))
}

fn read_snapshot(file: &Path) -> Result<Snapshot, StoreError> {
    let bytes = std::fs::read(file).map_err(|source| StoreError::io("read", file, source))?;
    stream::decode(&bytes, file)
}

/// Returns the identity of the member that owns a directory, if any, without modifying the directory.
///
/// # Errors
/// If its files cannot be read.
pub fn existing(dir: &Path) -> Result<Option<Identity>, StoreError> {
    files::existing(&RealDisk, dir)
}

/// Checks that a file contains a valid encryption key for the log and snapshots.
///
/// # Errors
/// If the file is missing, unreadable or malformed.
pub fn check_key(file: &Path) -> Result<(), StoreError> {
    let source = KeySource { file: Some(file.to_owned()), random: random_bytes() };
    source.find(&RealDisk, Path::new("")).map(drop)
}

/// Adds a new key, with which the next open re-encrypts the log and snapshots. The member may be running.
///
/// # Errors
/// If the directory has no key file, or can't be written.
pub fn add_key(dir: &Path) -> Result<(), StoreError> {
    KeySource { file: None, random: random_bytes() }.add(&RealDisk, dir)
}

/// The state in a snapshot file, which can be changed before it becomes a new cluster.
pub struct Restoration(State);

impl Restoration {
    /// # Errors
    /// If the file is damaged.
    pub fn read(file: &Path) -> Result<Self, StoreError> {
        Ok(Restoration(read_snapshot(file)?.state))
    }

    pub fn view(&self) -> View {
        View(Arc::new(self.0.root.clone()))
    }

    pub fn remove(&mut self, scope: &Scope) {
        for object in self.view().range(scope, None) {
            self.0.root.remove(&object.key);
        }
    }

    /// Adds or replaces an object, at the snapshot's revision.
    pub fn put(&mut self, key: Key, new: &NewObject) {
        let revision = self.0.root.revision;
        self.0.root.put(Arc::new(Object::place(key, new, revision, revision)));
    }

    /// Creates a single-member cluster in a directory that has no member. A crash may leave the directory incomplete, so
    /// the caller should use a temporary directory and rename it.
    ///
    /// # Errors
    /// If the directory holds a member; nothing is changed then.
    pub fn create(
        self,
        dir: &Path,
        info: &MemberInfo,
        key: Option<PathBuf>,
    ) -> Result<Identity, StoreError> {
        if let Some(member) = existing(dir)? {
            let dir = dir.display();
            return Err(StoreError::Members(format!("{dir} already contains {member}")));
        }
        let identity = new_identity();
        let mut state = self.0;
        state.roster = state.roster.single_member(0, identity.member_id, Some(info.clone()));
        create_member(state, identity, dir, key)?;
        Ok(identity)
    }
}

/// Where a member's log ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogEnd {
    /// The member that the log belongs to.
    pub identity: Identity,
    /// Index of the last entry.
    pub last_index: u64,
    /// Term of the last entry.
    pub last_term: u64,
    /// Index of the last entry known to be committed.
    pub commit: u64,
    /// The members as of the last entry.
    pub members: Vec<Member>,
}

/// Reads the end of a stopped member's log.
///
/// # Errors
/// If the member is running, or its files are damaged.
pub fn log_end(dir: &Path, key: Option<PathBuf>) -> Result<LogEnd, StoreError> {
    let _lock = DirLock::take(dir)?;
    finish_recovery(dir)?;
    let opened = open(dir, Bootstrap::Existing, key)?;
    let (state, conf_state) = state_at_end(&opened.core)?;
    opened.wal.close()?;
    Ok(LogEnd {
        identity: opened.core.identity,
        last_index: state.applied_index,
        last_term: state.applied_term,
        commit: opened.core.hard_state.commit,
        members: state.roster.members(&conf_state),
    })
}

/// Applies a change to the lists of voters and learners as Raft does.
fn apply_conf_change(conf_state: &mut ConfState, change: &MemberChange) {
    let mut without = |id: u64| {
        conf_state.voters.retain(|voter| *voter != id);
        conf_state.learners.retain(|learner| *learner != id);
    };
    match change {
        MemberChange::Add { id, .. } => conf_state.learners.push(*id),
        MemberChange::Update { .. } => {}
        MemberChange::Promote(id) => {
            without(*id);
            conf_state.voters.push(*id);
        }
        MemberChange::Remove(id) => without(*id),
    }
}

/// Decodes the requests in a normal entry or a conf change entry.
fn items_of(entry: &Entry, names: &mut Interner) -> Result<Vec<Item>, StoreError> {
    let items = match entry.get_entry_type() {
        EntryType::EntryNormal => read_entry(&entry.data, names, ENTRY_VERSION),
        _ if entry.context.is_empty() => Ok(Vec::new()),
        _ => Reader::new(&entry.context).item(names).map(|item| vec![item]),
    };
    items.map_err(|e| StoreError::Entry { index: entry.index, reason: e.to_string() })
}

/// Creates a new single-member cluster from the whole log of an old one, including uncommitted entries. The old files
/// are kept in the subdirectory `before-<cluster id>`.
///
/// # Errors
/// If the member is running or its files are corrupt. Nothing is changed in that case.
pub fn recover(dir: &Path, key: Option<PathBuf>) -> Result<Identity, StoreError> {
    let _lock = DirLock::take(dir)?;
    finish_recovery(dir)?;
    let opened = open(dir, Bootstrap::Existing, key.clone())?;
    let old = opened.core.identity;
    let identity = new_identity();
    let (mut state, _) = state_at_end(&opened.core)?;
    opened.wal.close()?;
    state.roster = state.roster.single_member(old.member_id, identity.member_id, None);
    let temporary = dir.join(RECOVERING_DIR);
    if temporary.exists() {
        std::fs::remove_dir_all(&temporary).map_err(|e| StoreError::io("remove", &temporary, e))?;
    }
    if key.is_none() {
        // The journal stays in place, so the recovered member keeps the key.
        RealDisk.create_dir(&temporary).map_err(|e| StoreError::io("create", &temporary, e))?;
        let source = KeySource { file: None, random: random_bytes() };
        source.keep_only(&RealDisk, &temporary, &opened.cipher)?;
    }
    create_member(state, identity, &temporary, key)?;
    // The commit point: if the process stops after this rename, the next open finishes the recovery.
    rename(&temporary, &dir.join(format!("{RECOVERED_DIR_PREFIX}{:x}", old.cluster_id)))?;
    finish_recovery(dir)?;
    Ok(identity)
}

const RECOVERING_DIR: &str = "recovering";
const RECOVERED_DIR_PREFIX: &str = "recovered-from-";

/// Replaces the old files with those of the recovered member, if a recovery has passed its commit point.
pub(crate) fn finish_recovery(dir: &Path) -> Result<(), StoreError> {
    let names = RealDisk.list(dir).map_err(|source| StoreError::io("list", dir, source))?;
    let Some(name) = names.iter().find(|name| name.starts_with(RECOVERED_DIR_PREFIX)) else {
        return Ok(());
    };
    let from = dir.join(name);
    let old = name.replacen(RECOVERED_DIR_PREFIX, "before-", 1);
    let aside = dir.join(old);
    RealDisk
        .create_dir(&aside)
        .map_err(|source| StoreError::io("create directory", &aside, source))?;
    for part in ["key", "snap", "wal"] {
        // Parts that were moved before an interruption no longer exist here.
        if from.join(part).exists() {
            if dir.join(part).exists() {
                rename(&dir.join(part), &aside.join(part))?;
            }
            rename(&from.join(part), &dir.join(part))?;
        }
    }
    std::fs::remove_dir_all(&from).map_err(|source| StoreError::io("remove", &from, source))
}

/// Returns the state and conf state after the last log entry, even if that entry is not committed.
fn state_at_end(core: &CoreConfig) -> Result<(State, ConfState), StoreError> {
    let mut state = core.state.clone();
    let mut conf_state = core.conf_state.clone();
    let mut names = Interner::default();
    for entry in &core.entries {
        state.begin_entry(entry.index, entry.term, core.remember);
        for item in items_of(entry, &mut names)? {
            match item {
                Item::Command { since, command } => drop(state.apply(command, since)),
                Item::Change { change, .. } => {
                    // An invalid change is skipped, as when the entry was applied.
                    if state.change_members(&change, &conf_state).is_ok() {
                        apply_conf_change(&mut conf_state, &change);
                    }
                }
            }
        }
    }
    Ok((state, conf_state))
}

fn new_identity() -> Identity {
    let nonce = rand::random();
    Identity { cluster_id: splitmix::derive_id(nonce, 1), member_id: splitmix::derive_id(nonce, 2) }
}

/// Writes the files of a new member that has this state.
fn create_member(
    mut state: State,
    identity: Identity,
    dir: &Path,
    key: Option<PathBuf>,
) -> Result<(), StoreError> {
    state.applied_index = 1;
    state.applied_term = 1;
    state.root.revision += REVISIONS_SKIPPED;
    state.remembered = Remembered::default();
    let disk = RealDisk;
    disk.create_dir(dir).map_err(|e| StoreError::io("create directory", dir, e))?;
    // The log comes first, since a snapshot without one is rejected. The next open finds the snapshot ahead of the log
    // and continues after it.
    let opened = open(dir, Bootstrap::Join(identity), key.clone())?;
    let conf_state = ConfState::from((vec![identity.member_id], vec![]));
    let snapshot = Snapshot { state, conf_state, identity };
    snapshot::save(&disk, &Dirs::of(dir).snap, &opened.cipher, &snapshot)?;
    opened.wal.close()?;
    open(dir, Bootstrap::Existing, key)?.wal.close()
}

fn open(dir: &Path, bootstrap: Bootstrap, key: Option<PathBuf>) -> Result<Opened, StoreError> {
    let config = OpenConfig {
        dir,
        bootstrap,
        nonce: rand::random(),
        segment_bytes: SEGMENT_BYTES,
        remember: u64::MAX,
        key: KeySource { file: key, random: random_bytes() },
    };
    files::open(Arc::new(RealDisk), config)
}

fn rename(from: &Path, to: &Path) -> Result<(), StoreError> {
    std::fs::rename(from, to).map_err(|source| StoreError::io("rename", from, source))?;
    let parent = to.parent().filter(|parent| !parent.as_os_str().is_empty());
    let parent = parent.unwrap_or(Path::new("."));
    sync_dir(&RealDisk, parent)
}
