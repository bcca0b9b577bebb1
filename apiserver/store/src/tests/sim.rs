//! Tests of one member on a simulated disk, with seeded schedules of proposals, snapshots, crashes and faults.
//!
//! The reference is the state machine itself, given the same commands in the same order. A restarted member's state
//! must equal the reference after some complete batch that is not older than the last acknowledged one.

use crate::codec::{ENTRY_VERSION, write_command};
use crate::command::{Command, Precondition, Write};
use crate::core::{Core, ExportedState};
use crate::disk::Disk;
use crate::disk::sim::{Fault, SimDisk};
use crate::encryption::cipher::Cipher;
use crate::encryption::cipher::tests::source;
use crate::error::StoreError;
use crate::files::{self, Bootstrap, Dirs, OpenConfig, Opened};
use crate::member::{MemberChange, MemberInfo};
use crate::object::{Header, Key, NewObject};
use crate::replica::{Effect, Replica, ReplicaConfig, WriteOutcome};
use crate::snapshot::{self, Snapshot};
use crate::splitmix;
use crate::state::{State, StoredOutcome};
use crate::wal::Wal;
use crate::wal::record::make_newer;
use raft::eraftpb::ConfState;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::path::{Path, PathBuf};
use std::sync::Arc;

const DIR: &str = "/store";
const SEGMENT_BYTES: u64 = 40 << 10;
const NONCE: u64 = 7;
/// The maximum number of consecutive starts that a test interrupts, plus the successful one.
const MAX_STARTS: usize = 13;

/// A member with a synchronous driver.
struct Member {
    replica: Replica<usize>,
    wal: Wal,
    disk: SimDisk,
    cipher: Arc<Cipher>,
}

type Responses = Vec<(usize, Result<WriteOutcome, StoreError>)>;

impl Member {
    fn open(disk: &SimDisk) -> Result<Self, StoreError> {
        let config = OpenConfig {
            dir: Path::new(DIR),
            bootstrap: Bootstrap::NewCluster,
            nonce: NONCE,
            segment_bytes: SEGMENT_BYTES,
            remember: 1 << 40,
            key: source(7),
        };
        let Opened { wal, core, cipher, .. } = files::open(Arc::new(disk.clone()), config)?;
        let config = ReplicaConfig {
            identity: core.identity,
            nonce: NONCE,
            info: MemberInfo::default(),
            entry_bytes: SEGMENT_BYTES as usize / 2,
            snapshot_bytes_per_tick: usize::MAX,
            space: wal.free_space(),
        };
        let replica = Replica::new(Core::new(core)?, config);
        let mut member = Self { replica, wal, disk: disk.clone(), cipher };
        member.settle()?;
        member.replica.core_mut().campaign()?;
        member.settle()?;
        assert!(member.replica.core().is_established_leader());
        Ok(member)
    }

    /// Executes all of the member's effects and returns the responses to its callers.
    fn settle(&mut self) -> Result<Responses, StoreError> {
        let mut responses = Vec::new();
        while let Some(effect) = self.replica.step()? {
            match effect {
                Effect::Write(write) => {
                    self.wal.append(&write)?;
                    self.replica.persisted(write.number, self.wal.free_space());
                }
                Effect::Prepare => match self.wal.prepare() {
                    Err(error) if !error.is_disk_full() => return Err(error),
                    prepared => self.replica.prepared(prepared.map(|()| self.wal.free_space())),
                },
                Effect::Written(caller, result) => responses.push((caller, result)),
                Effect::Publish { .. } | Effect::Members => {}
                _ => panic!("unexpected effect: there are no peers and no reads"),
            }
        }
        Ok(responses)
    }

    /// Proposes a batch; false if it was rejected because the disk is full.
    fn propose(&mut self, commands: &[Command]) -> Result<bool, StoreError> {
        let before = self.replica.core().last_index();
        for (caller, command) in commands.iter().enumerate() {
            let mut item = Vec::new();
            write_command(&mut item, command);
            self.replica.propose(item, caller);
        }
        let responses = self.settle()?;
        let callers: Vec<_> = responses.iter().map(|(caller, _)| *caller).collect();
        assert_eq!(callers, in_order(commands), "all callers get a response, in order");
        let full = |result: &Result<WriteOutcome, StoreError>| match result {
            Ok(WriteOutcome::Command(_)) => false,
            Err(StoreError::DiskFull { .. }) => true,
            other => panic!("{other:?}"),
        };
        let rejected = responses.iter().filter(|(_, result)| full(result)).count();
        assert!(rejected == 0 || rejected == commands.len(), "{rejected} of one entry");
        let entries = self.replica.core().last_index() - before;
        assert_eq!(entries, u64::from(rejected == 0), "a batch is one entry");
        assert_eq!(self.replica.backlog(), 0, "nothing is left");
        Ok(rejected == 0)
    }

    fn snapshot(&mut self) -> Result<(), StoreError> {
        let dir = Dirs::of(Path::new(DIR)).snap;
        let ExportedState { state, conf_state } = self.replica.core().export();
        let snapshot = Snapshot { state, conf_state, identity: self.replica.identity() };
        let index = snapshot.state.applied_index;
        snapshot::save(&self.disk, &dir, &self.cipher, &snapshot)?;
        snapshot::remove_older(&self.disk, &dir, index)?;
        self.wal.compact(index)
    }
}

/// The states that recovery may find.
struct Reference {
    state: State,
    /// The state after the last acknowledged batch and after each batch proposed since.
    batches: Vec<State>,
}

impl Reference {
    /// The state of a new cluster's first member after it has published its info, which it does first.
    fn new() -> Self {
        let state = publish_info(State::default());
        Self { batches: vec![state.clone()], state }
    }

    fn propose(&mut self, commands: &[Command]) {
        for command in commands {
            // No request id expires here, so the value of `since` does not matter.
            self.state.apply(command.clone(), 0);
        }
        self.batches.push(self.state.clone());
    }

    fn acknowledge(&mut self) {
        self.batches = vec![self.state.clone()];
    }

    fn reject(&mut self) {
        self.batches.pop();
        self.state = self.batches[self.batches.len() - 1].clone();
    }

    /// Finds the recovered state among those allowed, and continues from there.
    fn recover(&mut self, found: &State, what: &str) {
        let same = |state: &State| {
            (state.hash, state.root.revision) == (found.hash, found.root.revision)
                && objects(state) == objects(found)
                // Commands that change nothing are remembered too.
                && outcomes(state) == outcomes(found)
        };
        // A member that campaigns before it knows that its log is committed publishes its info again, and so may each
        // start that a crash interrupted.
        let republished = |state: &State| {
            std::iter::successors(Some(state.clone()), |last| Some(publish_info(last.clone())))
                .take(MAX_STARTS)
        };
        let Some(state) = self.batches.iter().flat_map(republished).find(same) else {
            let allowed: Vec<_> = self.batches.iter().map(|s| s.root.revision).collect();
            panic!("{what}: found revision {}, allowed {allowed:?}", found.root.revision);
        };
        self.state = state;
        self.acknowledge();
    }
}

/// Applies the entry in which the first member publishes its info.
fn publish_info(mut state: State) -> State {
    let id = splitmix::derive_id(NONCE, 2);
    let change = MemberChange::Update {
        id,
        info: MemberInfo { level: ENTRY_VERSION, ..MemberInfo::default() },
    };
    state.change_members(&change, &ConfState::from((vec![id], vec![]))).unwrap();
    state
}

fn outcomes(state: &State) -> Vec<(u128, StoredOutcome)> {
    state.remembered.iter(0).map(|(_, id, outcome)| (id, outcome)).collect()
}

fn objects(state: &State) -> Vec<(Key, u64, u64, bytes::Bytes, Header)> {
    let object = |o: Arc<crate::object::Object>| {
        (o.key.clone(), o.revision, o.created_revision, o.json(), o.header.clone())
    };
    state.root.iter().map(object).collect()
}

/// The callers in response order: a request that is in the batch twice gets both responses at its first position.
fn in_order(commands: &[Command]) -> Vec<usize> {
    let first = |caller: usize| {
        let id = commands[caller].request_id;
        commands.iter().position(|command| command.request_id == id)
    };
    let mut callers: Vec<_> = (0..commands.len()).collect();
    callers.sort_by_key(|caller| first(*caller));
    callers
}

fn random_command(random: &mut StdRng) -> Command {
    let key = Key::new(
        "pods",
        ["a", "b"][random.random_range(0..2)],
        ["x", "y", "z"][random.random_range(0..3)],
    );
    let filler = random.random_range(0..3000);
    let json = format!(r#"{{"metadata":{{"n":{filler}}},"f":"{}"}}"#, "f".repeat(filler));
    let index = [format!("t={}", random.random_range(0..3)).into()].into();
    let new = NewObject {
        json: json.into(),
        splice_at: 13,
        header: Header { index, ..Header::default() },
    };
    let write = match random.random_range(0..4) {
        0 => Write::Delete(key.clone()),
        _ => Write::Put(key.clone(), new),
    };
    let preconditions = match random.random_range(0..4) {
        0 => vec![Precondition::Absent(key)],
        1 => vec![Precondition::Live(key)],
        _ => Vec::new(),
    };
    // Few ids, so that some requests are repeated. The store never assigns the id 0.
    let request_id = random.random_range(1..400);
    Command { request_id, term: None, preconditions, writes: vec![write], stamp: None }
}

fn random_batch(random: &mut StdRng) -> Vec<Command> {
    (0..random.random_range(1..5)).map(|_| random_command(random)).collect()
}

/// Runs this many batches, or until an error.
fn work(
    member: &mut Member,
    reference: &mut Reference,
    random: &mut StdRng,
    batches: usize,
) -> Result<(), StoreError> {
    for _ in 0..batches {
        let commands = random_batch(random);
        reference.propose(&commands);
        if member.propose(&commands)? {
            reference.acknowledge();
        } else {
            reference.reject();
        }
        assert_eq!(member.replica.state().hash, reference.state.hash);
        if random.random_range(0..12) == 0 {
            member.snapshot()?;
        }
    }
    Ok(())
}

/// Opens, uses and closes the store a few times. An injected fault may interrupt it at any point.
fn run_lifecycles(disk: &SimDisk, reference: &mut Reference, seed: u64) -> Result<(), StoreError> {
    let mut random = StdRng::seed_from_u64(seed);
    for life in 0..3 {
        let mut member = Member::open(disk)?;
        reference.recover(member.replica.state(), &format!("life {life}"));
        work(&mut member, reference, &mut random, 14)?;
        if life == 1 {
            member.wal.close()?;
        }
    }
    Ok(())
}

#[test]
fn acknowledged_writes_survive_a_crash_at_any_point() {
    let mut images = 0;
    for seed in 0..2 {
        let disk = SimDisk::default();
        run_lifecycles(&disk, &mut Reference::new(), seed).unwrap();
        for operation in 1..=disk.operations() {
            for loss in [None, Some(1), Some(2), Some(3)] {
                let disk = SimDisk::default();
                let mut reference = Reference::new();
                disk.fail_at(operation, Fault::Crash);
                run_lifecycles(&disk, &mut reference, seed).unwrap_err();
                match loss {
                    None => disk.restart(),
                    Some(loss) => disk.power_loss(seed * 1000 + operation * 10 + loss),
                }
                let what = format!("seed {seed}, operation {operation}, loss {loss:?}");
                let mut member = Member::open(&disk).unwrap_or_else(|e| panic!("{what}: {e}"));
                reference.recover(member.replica.state(), &what);
                let mut random = StdRng::seed_from_u64(seed);
                work(&mut member, &mut reference, &mut random, 2).unwrap();
                images += 1;
            }
        }
    }
    assert!(images > 800, "{images} images");
}

#[test]
fn io_error_stops_the_member_without_data_loss() {
    let disk = SimDisk::default();
    run_lifecycles(&disk, &mut Reference::new(), 9).unwrap();
    for operation in 1..=disk.operations() {
        let disk = SimDisk::default();
        let mut reference = Reference::new();
        disk.fail_at(operation, Fault::Io);
        let error = run_lifecycles(&disk, &mut reference, 9).unwrap_err();
        assert!(matches!(error, StoreError::Io { .. }), "{error}");
        disk.power_loss(operation);
        let member = Member::open(&disk).unwrap_or_else(|e| panic!("operation {operation}: {e}"));
        reference.recover(member.replica.state(), &format!("operation {operation}"));
    }
}

#[test]
fn repeated_crashes_lose_no_acknowledged_write() {
    for seed in 0..30 {
        let mut random = StdRng::seed_from_u64(seed);
        let disk = SimDisk::default();
        let mut reference = Reference::new();
        for crash in 0..12 {
            let operation = disk.operations() + random.random_range(1..60);
            disk.fail_at(operation, Fault::Crash);
            let what = format!("seed {seed}, crash {crash}");
            // Opening may crash too, in which case the next iteration retries.
            if let Ok(mut member) = Member::open(&disk) {
                reference.recover(member.replica.state(), &what);
                let _ = work(&mut member, &mut reference, &mut random, 20);
            }
            if random.random_bool(0.5) { disk.restart() } else { disk.power_loss(random.random()) }
        }
        let member = Member::open(&disk).unwrap();
        reference.recover(member.replica.state(), &format!("seed {seed}, at the end"));
    }
}

#[test]
fn a_full_disk_rejects_writes_and_recovers() {
    let disk = SimDisk::default();
    let mut reference = Reference::new();
    let mut random = StdRng::seed_from_u64(5);
    let mut member = Member::open(&disk).unwrap();
    disk.limit(Some(disk.used() + 1000));
    let mut rejected = 0;
    for _ in 0..60 {
        let commands = random_batch(&mut random);
        reference.propose(&commands);
        if member.propose(&commands).unwrap() {
            reference.acknowledge()
        } else {
            reference.reject();
            rejected += 1;
        }
    }
    assert!(rejected > 20, "{rejected} rejected");
    assert_eq!(member.replica.state().hash, reference.state.hash);
    assert!(member.snapshot().is_err(), "there is no space for a snapshot either");
    disk.limit(None);
    work(&mut member, &mut reference, &mut random, 10).unwrap();
    drop(member);
    disk.power_loss(1);
    let member = Member::open(&disk).unwrap();
    reference.recover(member.replica.state(), "after a full disk");
}

#[test]
fn the_same_seed_gives_the_same_bytes() {
    let run = |seed| {
        let disk = SimDisk::default();
        run_lifecycles(&disk, &mut Reference::new(), seed).unwrap();
        let files = |dir: PathBuf| {
            let mut names = disk.list(&dir).unwrap();
            names.sort();
            let content = |name: String| (disk.content(&dir.join(&name)), name);
            names.into_iter().map(content).collect::<Vec<_>>()
        };
        let dirs = Dirs::of(Path::new(DIR));
        (files(dirs.wal), files(dirs.snap), disk.operations())
    };
    assert!(run(3) == run(3));
    assert!(run(3) != run(4));
}

/// A small image with several log files and a snapshot, cleanly closed, and its state.
fn image() -> (SimDisk, State) {
    let disk = SimDisk::default();
    let mut reference = Reference::new();
    let mut random = StdRng::seed_from_u64(11);
    let mut member = Member::open(&disk).unwrap();
    work(&mut member, &mut reference, &mut random, 4).unwrap();
    member.snapshot().unwrap();
    work(&mut member, &mut reference, &mut random, 8).unwrap();
    let state = member.replica.state().clone();
    member.wal.close().unwrap();
    (disk, state)
}

#[test]
fn a_flipped_bit_is_rejected_or_harmless() {
    let (disk, state) = image();
    let dirs = Dirs::of(Path::new(DIR));
    let mut rejected = 0;
    for dir in [dirs.wal, dirs.snap] {
        for name in disk.list(&dir).unwrap() {
            let path = dir.join(name);
            let used = disk.content(&path).iter().rposition(|byte| *byte != 0).unwrap_or(0);
            for byte in (0..used + 40).step_by(13).filter(|at| *at <= used) {
                let flipped = disk.copy();
                flipped.flip(&path, byte * 8 + byte % 8);
                match Member::open(&flipped) {
                    Ok(member) => assert_eq!(
                        (member.replica.state().hash, objects(member.replica.state())),
                        (state.hash, objects(&state)),
                        "{path:?} byte {byte}"
                    ),
                    Err(StoreError::Corrupt { .. } | StoreError::UnknownFormat { .. }) => {
                        rejected += 1;
                    }
                    Err(other) => panic!("{path:?} byte {byte}: {other}"),
                }
            }
        }
    }
    assert!(rejected > 100, "{rejected} rejected");
}

#[test]
fn a_missing_file_is_rejected() {
    let (disk, _) = image();
    let dirs = Dirs::of(Path::new(DIR));
    for dir in [dirs.wal, dirs.snap] {
        let files = disk.list(&dir).unwrap();
        assert!(!files.is_empty());
        for name in files {
            let without = disk.copy();
            without.remove(&dir.join(&name)).unwrap();
            let opened = Member::open(&without).err();
            assert!(matches!(opened, Some(StoreError::Corrupt { .. })), "{name}: {opened:?}");
        }
    }
}

#[test]
fn a_newer_format_is_rejected_and_left_alone() {
    let (disk, _) = image();
    let dirs = Dirs::of(Path::new(DIR));
    for dir in [dirs.wal, dirs.snap] {
        for name in disk.list(&dir).unwrap() {
            let newer = disk.copy();
            let path = dir.join(name);
            let mut bytes = disk.content(&path);
            make_newer(&mut bytes);
            newer.open(&path).unwrap().write(&bytes, 0).unwrap();
            let opened = Member::open(&newer).err();
            assert!(
                matches!(opened, Some(StoreError::UnknownFormat { .. })),
                "{path:?}: {opened:?}"
            );
            assert!(newer.content(&path) == bytes, "nothing was changed");
        }
    }
}
