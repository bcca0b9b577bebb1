//! Full disks, corrupted and misdirected writes, read errors, and long-term disk usage.

use crate::codec::tests::entry_data;
use crate::command::{Command, Write};
use crate::disk::Disk;
use crate::disk::sim::SimDisk;
use crate::encryption::cipher::tests::source;
use crate::error::StoreError;
use crate::files::{self, Bootstrap, Dirs, OpenConfig, Opened};
use crate::object::{Header, Key, NewObject};
use crate::snapshot::{self, Snapshot};
use crate::state::State;
use crate::wal::LogWrite;
use raft::eraftpb::{ConfState, Entry, HardState};
use std::assert_matches;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

const DIR: &str = "/store";

fn open(disk: &SimDisk, segment_bytes: u64) -> Result<Opened, StoreError> {
    let config = OpenConfig {
        dir: Path::new(DIR),
        bootstrap: Bootstrap::NewCluster,
        nonce: 7,
        segment_bytes,
        remember: 1024,
        key: source(7),
    };
    files::open(Arc::new(disk.clone()), config)
}

fn dirs() -> Dirs {
    Dirs::of(Path::new(DIR))
}

fn lease(number: u64) -> Command {
    let name = format!("node-{}", number % 40);
    let json = format!(
        r#"{{"metadata":{{"name":"{name}"}},"spec":{{"holderIdentity":"{name}","renewTime":{number}}}}}"#
    );
    let new = NewObject { json: json.into(), splice_at: 13, header: Header::default() };
    let key = Key::new("leases", "kube-node-lease", &name);
    Command::unconditional(u128::from(number) + 1, vec![Write::Put(key, new)])
}

fn entry(index: u64, commands: &[Command]) -> Entry {
    let data = entry_data(commands, index - 1).into();
    Entry { index, term: 1, data, ..Entry::default() }
}

fn one(index: u64) -> LogWrite {
    LogWrite { entries: vec![entry(index, &[lease(index)])], ..LogWrite::default() }
}

fn save(disk: &SimDisk, opened: &Opened, state: &State) -> Result<u64, StoreError> {
    let conf_state = ConfState::from((vec![opened.core.identity.member_id], vec![]));
    let snapshot = Snapshot { state: state.clone(), conf_state, identity: opened.core.identity };
    snapshot::save(disk, &dirs().snap, &opened.cipher, &snapshot)
}

/// A small snapshot and a small log after it, cleanly closed.
fn image() -> SimDisk {
    let disk = SimDisk::default();
    let mut opened = open(&disk, 20 << 10).unwrap();
    let mut state = State::default();
    for index in 2..=9 {
        opened.wal.append(&one(index)).unwrap();
        if index <= 5 {
            state.begin_entry(index, 1, 1024);
            state.apply(lease(index), index - 1);
        }
    }
    save(&disk, &opened, &state).unwrap();
    opened.wal.close().unwrap();
    disk
}

/// The recovered index and hash of the state, and the indexes of the entries after it.
fn found(opened: &Opened) -> (u64, u64, Vec<u64>) {
    let state = &opened.core.state;
    let entries = opened.core.entries.iter().map(|entry| entry.index).collect();
    (state.applied_index, state.hash, entries)
}

#[test]
fn every_flipped_byte_is_rejected_or_harmless() {
    let disk = image();
    let expected = found(&open(&disk.copy(), 20 << 10).unwrap());
    let mut rejected = 0;
    let mut harmless = 0;
    for (path, content) in disk.all() {
        let used = content.iter().rposition(|byte| *byte != 0).unwrap_or(0);
        for byte in 0..=used {
            let flipped = disk.copy();
            flipped.flip(&path, byte * 8 + byte % 8);
            match open(&flipped, 20 << 10) {
                Ok(opened) => {
                    assert_eq!(found(&opened), expected, "{path:?} byte {byte}");
                    harmless += 1;
                }
                Err(
                    StoreError::Corrupt { .. }
                    | StoreError::UnknownFormat { .. }
                    | StoreError::Key { .. },
                ) => rejected += 1,
                Err(other) => panic!("{path:?} byte {byte}: {other}"),
            }
        }
    }
    // Only flips in the end mark, and of a letter's case in the key file, are harmless.
    assert!(rejected > 3000 && harmless < 80, "{rejected} rejected, {harmless} harmless");
}

#[test]
fn failed_read_returns_an_error_and_modifies_no_file() {
    let disk = image();
    let before = disk.all();
    let count = {
        let disk = disk.copy();
        open(&disk, 20 << 10).unwrap();
        disk.reads()
    };
    for read in 1..=count {
        let failing = disk.copy();
        failing.fail_read(read);
        match open(&failing, 20 << 10) {
            Err(StoreError::Io { .. }) => {
                open(&failing, 20 << 10).unwrap_or_else(|error| panic!("read {read}: {error}"));
            }
            Err(other) => panic!("read {read}: {other}"),
            // Only the listing of leftover files comes after the log is opened.
            Ok(_) => panic!("read {read} was not noticed"),
        }
    }
    assert!(disk.all() == before && count > 6, "{count}");
}

#[test]
fn a_misdirected_write_is_detected() {
    const SEGMENT_BYTES: usize = 20 << 10;
    let disk = SimDisk::default();
    let mut opened = open(&disk, SEGMENT_BYTES as u64).unwrap();
    let mut places = Vec::new();
    let mut id = 1;
    let mut end = 0;
    for index in 2..=40 {
        let commands: Vec<_> = (0..3).map(|n| lease(index * 3 + n)).collect();
        let entries = vec![entry(index, &commands)];
        let write = LogWrite { entries, ..LogWrite::default() };
        let written = opened.wal.append(&write).unwrap() as usize;
        let offset = SEGMENT_BYTES - opened.wal.free_space().current as usize;
        id += u64::from(offset < end);
        end = offset;
        places.push((id, offset - written, offset));
    }
    drop(opened);
    let path = |id: u64| dirs().wal.join(format!("{id:016x}.log"));
    assert!(id > 1 && places.len() == 39, "the log has several files");
    for (id, from, to) in &places {
        for (other, place, _) in &places {
            if (id, from) == (other, place) {
                continue;
            }
            let wrong = disk.copy();
            let bytes = disk.content(&path(*id))[*from..*to].to_vec();
            wrong.open(&path(*other)).unwrap().write(&bytes, *place as u64).unwrap();
            let error = open(&wrong, 20 << 10).err();
            assert!(matches!(error, Some(StoreError::Corrupt { .. })), "{id} {from}: {error:?}");
        }
    }
}

#[test]
fn full_disk_still_accepts_the_writes_of_an_election() {
    let disk = SimDisk::default();
    let mut opened = open(&disk, 40 << 10).unwrap();
    disk.limit(Some(disk.used()));
    let mut index = 2;
    while opened.wal.free_space().fits(600) {
        opened.wal.append(&one(index)).unwrap();
        index += 1;
    }
    let rejected = opened.wal.prepare().unwrap_err();
    assert!(matches!(rejected, StoreError::DiskFull { .. }), "{rejected}");
    for term in 2..50 {
        let hard_state = HardState { term, vote: 1, commit: index - 1, ..HardState::default() };
        let empty = Entry { index, term, ..Entry::default() };
        let hard_state = Some(hard_state);
        let write = LogWrite { hard_state, entries: vec![empty], ..LogWrite::default() };
        opened.wal.append(&write).unwrap();
        index += 1;
        if term % 16 == 0 {
            // The disk is still full after a restart.
            drop(opened);
            opened = open(&disk, 40 << 10).unwrap();
        }
    }
    // A snapshot does not fit either, and leaves no space allocated.
    let used = disk.used();
    assert!(save(&disk, &opened, &State::default()).is_err_and(|error| error.is_disk_full()));
    assert_eq!(disk.used(), used);
    // Once the reserve is used up, a write is rejected as a whole. It succeeds after space is freed.
    let long = LogWrite {
        entries: (index..index + 200).map(|i| entry(i, &[])).collect(),
        ..LogWrite::default()
    };
    assert_matches!(opened.wal.append(&long), Err(StoreError::DiskFull { .. }));
    disk.limit(None);
    opened.wal.append(&long).unwrap();
    drop(opened);
    let last = open(&disk, 40 << 10).unwrap().core.entries.back().unwrap().index;
    assert_eq!(last, index + 199);
}

/// 40 nodes that renew their leases every 10 s for 30 days make 10 million updates. This test runs 300 000 of them and
/// checks bounds that must hold for any number.
#[test]
fn disk_usage_stays_bounded_under_lease_renewals() {
    const BATCHES: u64 = 1000;
    const BATCH_SIZE: u64 = 300;
    const SEGMENT_BYTES: u64 = 512 << 10;
    const SNAPSHOT_THRESHOLD_BYTES: u64 = 2 << 20;
    let begun = Instant::now();
    let disk = SimDisk::default();
    let mut opened = open(&disk, SEGMENT_BYTES).unwrap();
    let mut state = State::default();
    let mut since = 0;
    let mut snapshots = 0;
    let mut written = 0;
    let mut most = 0;
    let mut early = 0;
    for batch in 0..BATCHES {
        let commands: Vec<_> = (0..BATCH_SIZE).map(|n| lease(batch * BATCH_SIZE + n)).collect();
        let index = batch + 2;
        let entries = vec![entry(index, &commands)];
        let bytes = opened.wal.append(&LogWrite { entries, ..LogWrite::default() }).unwrap();
        state.begin_entry(index, 1, 1024);
        commands.into_iter().for_each(|command| drop(state.apply(command, index - 1)));
        since += bytes;
        written += bytes;
        if since >= SNAPSHOT_THRESHOLD_BYTES {
            save(&disk, &opened, &state).unwrap();
            snapshot::remove_older(&disk, &dirs().snap, index).unwrap();
            opened.wal.compact(index).unwrap();
            since = 0;
            snapshots += 1;
        }
        most = most.max(disk.used());
        if batch == BATCHES / 3 {
            early = most;
        }
    }
    let remembered = state.remembered.iter(0).count();
    println!(
        "{} updates, {} MiB of log, {snapshots} snapshots, at most {} KiB on disk ({} KiB after a \
         third), {} objects, {remembered} requests remembered, {:?}",
        BATCHES * BATCH_SIZE,
        written >> 20,
        most >> 10,
        early >> 10,
        state.root.clone().into_objects().count(),
        begun.elapsed()
    );
    assert_eq!(state.root.clone().into_objects().count(), 40);
    assert!(remembered as u64 <= (1 << 16) + BATCH_SIZE);
    // The bound covers the log since the last snapshot, the log files at both ends, and two snapshots.
    assert!(most <= SNAPSHOT_THRESHOLD_BYTES + 3 * SEGMENT_BYTES + 2 * (4 << 20), "{most}");
    assert!(most <= early + SEGMENT_BYTES, "{early} then {most}");
    drop(opened);
    let again = open(&disk, SEGMENT_BYTES).unwrap();
    let last = again.core.entries.back().map_or(again.snapshot_index, |entry| entry.index);
    assert_eq!(last, BATCHES + 1);
}

#[test]
fn key_rotation_survives_a_power_loss_at_any_point() {
    let disk = image();
    let key = Path::new(DIR).join("key");
    let expected = found(&open(&disk.copy(), 20 << 10).unwrap());
    let old = disk.content(&key);
    source(8).add(&disk, Path::new(DIR)).unwrap();
    source(9).add(&disk, Path::new(DIR)).unwrap();
    disk.record();
    assert_eq!(found(&open(&disk, 20 << 10).unwrap()), expected);
    let moments = disk.recorded();
    assert!(moments.len() >= 8, "{}", moments.len());
    for moment in moments {
        for kept in 0..16 {
            let disk = moment.after_loss(|part| kept >> (part % 4) & 1 == 1);
            // The second iteration runs without the previous key.
            for _ in 0..2 {
                assert_eq!(found(&open(&disk, 20 << 10).unwrap()), expected);
                assert_eq!(disk.content(&key), format!("{}\n", "08".repeat(32)).into_bytes());
            }
        }
    }
    crate::disk::replace(&disk, &key, &old).unwrap();
    assert!(matches!(open(&disk, 20 << 10), Err(StoreError::Key { .. })));
}
