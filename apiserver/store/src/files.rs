//! Opening a member's files: the log and the snapshot together give the state to resume from.
//!
//! First everything is read and checked, so that an error changes nothing. Then what is missing is created: the key, a
//! new log, a log file of the current version, or one that continues after a snapshot that had just been received when
//! the last process died.

use crate::codec::Interner;
use crate::core::CoreConfig;
use crate::disk::{Disk, sync_dir};
use crate::encryption::cipher::{Cipher, KeySource};
use crate::encryption::rekey;
use crate::error::StoreError;
use crate::member::Identity;
use crate::snapshot::{self, Snapshot};
use crate::splitmix;
use crate::state::State;
use crate::wal::{self, LogConfig, LogWrite, Position, Recovered, Reset, Wal};
use raft::eraftpb::{ConfState, HardState};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Where the log of a new cluster starts. The first member is in no entry, so joining members must get a snapshot; if
/// the log started at 0, they would be sent entries instead.
const FIRST_POSITION: Position = Position { index: 1, term: 1 };

/// The directories of a member's files.
#[derive(Clone)]
pub(crate) struct Dirs {
    pub(crate) wal: PathBuf,
    pub(crate) snap: PathBuf,
    pub(crate) history: PathBuf,
}

impl Dirs {
    pub(crate) fn of(dir: &Path) -> Self {
        Self { wal: dir.join("wal"), snap: dir.join("snap"), history: dir.join("history") }
    }
}

/// A member as recovered from its files.
pub(crate) struct Opened {
    pub(crate) wal: Wal,
    pub(crate) core: CoreConfig,
    /// The index of the last entry in the newest snapshot, 0 without one.
    pub(crate) snapshot_index: u64,
    /// The cipher for snapshots and the journal.
    pub(crate) cipher: Arc<Cipher>,
    /// The cipher that the files had before this open, if it has re-encrypted them.
    pub(crate) former_cipher: Option<Arc<Cipher>>,
}

/// What to do if the directory has no member yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bootstrap {
    /// Create a new cluster and its first member, with random ids.
    NewCluster,
    /// Join an existing cluster with this identity. The member knows no other members until it receives a snapshot.
    Join(Identity),
    /// Fail: only an existing member is opened.
    Existing,
}

/// The settings for [`open`].
pub(crate) struct OpenConfig<'a> {
    pub(crate) dir: &'a Path,
    pub(crate) bootstrap: Bootstrap,
    /// Random at each open; new ids are derived from it.
    pub(crate) nonce: u64,
    pub(crate) segment_bytes: u64,
    pub(crate) remember: u64,
    pub(crate) key: KeySource,
}

/// Returns the identity of the member that owns the directory, if any, without modifying the directory.
pub(crate) fn existing(disk: &dyn Disk, dir: &Path) -> Result<Option<Identity>, StoreError> {
    let dirs = Dirs::of(dir);
    let log = none_if_missing(wal::identity(disk, &dirs.wal))?;
    match log {
        Some(identity) => Ok(Some(identity)),
        None => none_if_missing(snapshot::identity(disk, &dirs.snap)),
    }
}

fn none_if_missing<T>(found: Result<Option<T>, StoreError>) -> Result<Option<T>, StoreError> {
    match found {
        Err(StoreError::Io { source, .. }) if source.kind() == ErrorKind::NotFound => Ok(None),
        found => found,
    }
}

/// Reads snapshot and log, checks that they match, and creates what is missing.
pub(crate) fn open(disk: Arc<dyn Disk>, config: OpenConfig<'_>) -> Result<Opened, StoreError> {
    let dirs = Dirs::of(config.dir);
    make_dirs(&*disk, config.dir, &dirs)?;
    let key = config.key.find(&*disk, config.dir)?;
    rekey::run(&*disk, [&dirs.wal, &dirs.snap], &key)?;
    let (log, snapshot) = std::thread::scope(|scope| {
        let scanning = scope.spawn(|| wal::scan(&*disk, &dirs.wal, &key));
        let snapshot = snapshot::load(&*disk, &dirs.snap, &key, &mut Interner::default());
        (scanning.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)), snapshot)
    });
    let mut log = log?;
    let snapshot = snapshot?;
    let (start, identity) = check(&config, &log.recovered, snapshot.as_ref())?;
    let cipher = match key.cipher {
        Some(cipher) => cipher,
        None => config.key.create(&*disk, config.dir)?,
    };

    let snapshot_index = snapshot.as_ref().map_or(0, |snapshot| snapshot.state.applied_index);
    start.prepare(&mut log.recovered, identity, config.bootstrap);
    let recovered = log.recovered.clone();
    let segment_bytes = config.segment_bytes;
    let log_config = LogConfig { dir: &dirs.wal, identity, cipher: cipher.clone(), segment_bytes };
    let mut wal = log.open(disk.clone(), log_config)?;
    if let LogStart::Reset(reset) = start {
        let hard_state = Some(recovered.hard_state.clone());
        let reset = Some(Box::new(reset));
        wal.append(&LogWrite { reset, hard_state, ..LogWrite::default() })?;
    }
    snapshot::remove_unfinished(&*disk, &dirs.snap)?;
    snapshot::remove_older(&*disk, &dirs.snap, snapshot_index)?;
    if key.former.is_some() {
        config.key.keep_only(&*disk, config.dir, &cipher)?;
    }
    let core = core_config(&config, identity, recovered, snapshot);
    Ok(Opened { wal, core, snapshot_index, cipher, former_cipher: key.former })
}

fn make_dirs(disk: &dyn Disk, dir: &Path, dirs: &Dirs) -> Result<(), StoreError> {
    for made in [&dirs.wal, &dirs.snap] {
        disk.create_dir(made).map_err(|e| StoreError::io("create directory", made, e))?;
    }
    sync_dir(disk, dir)
}

/// How the log continues.
enum LogStart {
    /// There is no log yet.
    New,
    /// Continue after the log's last entry. Entries up to this position are in the snapshot.
    Keep(Position),
    /// Restart after the snapshot: the log ends before it, or has a different entry at its index.
    Reset(Reset),
}

/// Checks that log and snapshot belong to the same member and match.
fn check(
    config: &OpenConfig<'_>,
    log: &Recovered,
    snapshot: Option<&Snapshot>,
) -> Result<(LogStart, Identity), StoreError> {
    let wal = Dirs::of(config.dir).wal;
    let start = log_start(log, snapshot).map_err(|reason| StoreError::Corrupt {
        file: wal,
        offset: 0,
        reason,
    })?;
    let Some(found) = log.identity else { return Ok((start, first_identity(config)?)) };
    let other =
        |found, expected| StoreError::OtherMember { dir: config.dir.to_owned(), found, expected };
    if let Some(snapshot) = snapshot.filter(|snapshot| snapshot.identity != found) {
        return Err(other(snapshot.identity, found));
    }
    match config.bootstrap {
        Bootstrap::Join(expected) if expected != found => Err(other(found, expected)),
        _ => Ok((start, found)),
    }
}

fn first_identity(config: &OpenConfig<'_>) -> Result<Identity, StoreError> {
    match config.bootstrap {
        Bootstrap::NewCluster => {
            let cluster_id = splitmix::derive_id(config.nonce, 1);
            let member_id = splitmix::derive_id(config.nonce, 2);
            Ok(Identity { cluster_id, member_id })
        }
        Bootstrap::Join(identity) => Ok(identity),
        Bootstrap::Existing => {
            Err(StoreError::io("open store", config.dir, ErrorKind::NotFound.into()))
        }
    }
}

/// Decides how the log continues. There must be no gap between snapshot and log, and every entry known to be committed
/// must be present. Using a snapshot is always safe, even if Raft was never notified of it: it contains only committed
/// entries, so a log that differs at its index has no committed entries after it.
fn log_start(log: &Recovered, snapshot: Option<&Snapshot>) -> Result<LogStart, String> {
    let at = snapshot.map(|snapshot| Position {
        index: snapshot.state.applied_index,
        term: snapshot.state.applied_term,
    });
    if log.identity.is_none() {
        return match at {
            None => Ok(LogStart::New),
            Some(at) => {
                Err(format!("the log is missing, but there is a snapshot at entry {}", at.index))
            }
        };
    }
    // Without a snapshot the state is the initial one.
    let initial = log.base.filter(|base| *base == FIRST_POSITION).unwrap_or_default();
    let begins = log.base.unwrap_or(at.unwrap_or_default()).index;
    let at_index = at.unwrap_or(initial).index;
    if begins > at_index {
        return Err(format!(
            "the log begins after entry {begins} and the snapshot ends at {at_index}"
        ));
    }
    let kept = match at {
        Some(at) => log.term_at(at.index).is_some_and(|term| term == at.term || term == 0),
        None => true,
    };
    let last = if kept { log.last().index.max(at_index) } else { at_index };
    if log.hard_state.commit > last {
        let commit = log.hard_state.commit;
        return Err(format!("entry {commit} was committed, but the log ends at {last}"));
    }
    Ok(match (snapshot, at) {
        (Some(snapshot), Some(Position { index, term })) if !kept => {
            LogStart::Reset(Reset { index, term, conf_state: snapshot.conf_state.clone() })
        }
        _ => LogStart::Keep(at.unwrap_or(initial)),
    })
}

impl LogStart {
    /// Adjusts the recovered log to continue from this start.
    fn prepare(&self, log: &mut Recovered, identity: Identity, bootstrap: Bootstrap) {
        let at = match self {
            Self::New if bootstrap == Bootstrap::NewCluster => {
                log.conf_state = ConfState::from((vec![identity.member_id], vec![]));
                FIRST_POSITION
            }
            Self::New => Position::default(),
            Self::Keep(at) => {
                while log.entries.pop_front_if(|entry| entry.index <= at.index).is_some() {}
                *at
            }
            Self::Reset(reset) => {
                log.entries.clear();
                Position { index: reset.index, term: reset.term }
            }
        };
        log.base = Some(at);
        raise_hard_state(&mut log.hard_state, at);
    }
}

/// Raises the hard state to a state's position: everything up to it was committed, in its term at the latest.
fn raise_hard_state(hard_state: &mut HardState, at: Position) {
    if hard_state.term < at.term {
        hard_state.term = at.term;
        hard_state.vote = 0;
    }
    hard_state.commit = hard_state.commit.max(at.index);
}

fn core_config(
    config: &OpenConfig<'_>,
    identity: Identity,
    log: Recovered,
    snapshot: Option<Snapshot>,
) -> CoreConfig {
    let Position { index, term } = log.base.unwrap_or_default();
    let (state, conf_state) = match snapshot {
        Some(Snapshot { state, conf_state, .. }) => (state, conf_state),
        None => {
            let state = State { applied_index: index, applied_term: term, ..State::default() };
            (state, log.conf_state)
        }
    };
    CoreConfig {
        identity,
        nonce: config.nonce,
        remember: config.remember,
        state,
        conf_state,
        hard_state: log.hard_state,
        entries: log.entries,
    }
}
