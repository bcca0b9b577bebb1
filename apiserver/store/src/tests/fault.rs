//! The whole store, including its threads, on a disk that fails.

use crate::command::{Command, Outcome, Write};
use crate::config::StoreConfig;
use crate::disk::sim::{Fault, SimDisk};
use crate::driver::input::Input;
use crate::driver::log_thread::{LogTask, LogThread};
use crate::driver::shared::Shared;
use crate::encryption::cipher::tests::source;
use crate::error::StoreError;
use crate::files::{self, Bootstrap, OpenConfig};
use crate::memory::view::View;
use crate::object::{Header, Key, NewObject};
use crate::status::Status;
use crate::store::Store;
use crate::wal::LogWrite;
use crate::watch::history::History;
use raft::eraftpb::Entry;
use std::assert_matches;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::mpsc::unbounded_channel;

fn config(dir: &Path) -> StoreConfig {
    StoreConfig {
        segment_bytes: 128 << 10,
        journal: crate::Retention::DISABLED,
        ..StoreConfig::new(dir)
    }
}

fn open(dir: &Path, disk: &SimDisk) -> Result<Store, StoreError> {
    Store::open_on(config(dir), Arc::new(disk.clone()))
}

async fn put(store: &Store, n: usize) -> Result<u64, StoreError> {
    let json = format!(r#"{{"metadata":{{"n":{n}}},"f":"{}"}}"#, "f".repeat(4000));
    let new = NewObject { json: json.into(), splice_at: 13, header: Header::default() };
    let write = Write::Put(Key::new("pods", "x", &format!("p{}", n % 7)), new);
    match store.propose(Command::unconditional(0, vec![write])).await? {
        Outcome::Applied { revision, .. } => Ok(revision),
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn a_failed_sync_stops_the_store_and_fails_every_call() {
    let dir = tempfile::tempdir().unwrap();
    let disk = SimDisk::default();
    let store = open(dir.path(), &disk).unwrap();
    put(&store, 1).await.unwrap();
    // The next operation is the write, and the one after it is the sync.
    disk.fail_at(disk.operations() + 2, Fault::Io);
    let error = put(&store, 2).await.unwrap_err();
    assert!(matches!(error, StoreError::Failed(_)), "{error}");
    assert!(store.failed().await.to_string().contains("sync"));
    assert_matches!(put(&store, 3).await, Err(StoreError::Failed(_)));
    assert_matches!(store.read_barrier().await, Err(StoreError::Failed(_)));
    assert!(store.shutdown().await.is_err());
    assert_eq!(store.view().revision(), 1, "what is not durable is not seen");
    drop(store);

    disk.power_loss(1);
    let store = open(dir.path(), &disk).unwrap();
    assert!(store.view().revision() >= 1);
}

#[tokio::test]
async fn a_full_disk_rejects_writes_until_space_is_freed() {
    let dir = tempfile::tempdir().unwrap();
    let disk = SimDisk::default();
    let store = open(dir.path(), &disk).unwrap();
    disk.limit(Some(disk.used()));
    let mut acknowledged = 0;
    let error = loop {
        match put(&store, acknowledged as usize).await {
            Ok(revision) => acknowledged = revision,
            Err(error) => break error,
        }
    };
    assert!(matches!(error, StoreError::DiskFull { .. }), "{error}");
    assert!(acknowledged > 10);
    assert_matches!(put(&store, 0).await, Err(StoreError::DiskFull { .. }));
    assert_eq!(store.read_barrier().await.unwrap(), acknowledged, "reads still work");
    disk.limit(None);
    assert_eq!(
        put(&store, 1000).await.unwrap(),
        acknowledged + 1,
        "rejected writes take no revision"
    );
    drop(store);
}

/// A follower cannot reject the leader's entries: they wait, and are written once there is space.
#[tokio::test]
async fn a_followers_log_waits_for_free_space() {
    let disk = SimDisk::default();
    let config = OpenConfig {
        dir: Path::new("/store"),
        bootstrap: Bootstrap::NewCluster,
        nonce: 1,
        segment_bytes: 64 << 10,
        remember: 1,
        key: source(1),
    };
    let opened = files::open(Arc::new(disk.clone()), config).unwrap();
    let history = Arc::new(History::new(1, Duration::ZERO, 0));
    let shared = Arc::new(Shared::new(View::default(), history, Status::default()));
    let (inputs, mut reports) = unbounded_channel();
    let mut log = LogThread::start(opened.wal, shared, inputs.clone()).unwrap();
    disk.limit(Some(disk.used()));
    for number in 1..=6 {
        let data = vec![7; 20 << 10].into();
        let entry = Entry { index: number + 1, term: 1, data, ..Entry::default() };
        let entries = vec![entry];
        log.send(LogTask::Append(Box::new(LogWrite { number, entries, ..LogWrite::default() })));
    }
    let mut persisted = 0;
    let mut failed_prepares = 0;
    let mut full = 0;
    while persisted < 6 {
        match reports.recv().await.unwrap() {
            Input::Persisted { number, .. } => {
                assert_eq!(number, persisted + 1);
                persisted = number;
            }
            // The log thread's first attempts to create its next file fail.
            Input::Prepared(Err(StoreError::DiskFull { .. })) => failed_prepares += 1,
            Input::LogFull => {
                assert_eq!(
                    (persisted, failed_prepares),
                    (3, 2),
                    "only the writes that fit into one file are persisted"
                );
                full += 1;
                disk.limit(None);
            }
            Input::Prepared(prepared) => drop(prepared.unwrap()),
            Input::LogFailed(error) => panic!("{error}"),
            _ => panic!("unexpected input"),
        }
    }
    assert_eq!((full, failed_prepares), (1, 2), "the full disk is reported once");
    log.close().unwrap();
}

#[tokio::test]
async fn a_failed_snapshot_is_retried() {
    let dir = tempfile::tempdir().unwrap();
    let disk = SimDisk::default();
    let small = StoreConfig { snapshot_every_bytes: 40_000, ..config(dir.path()) };
    let store = Store::open_on(small, Arc::new(disk.clone())).unwrap();
    disk.limit(Some(disk.used() + (2 << 17)));
    let failures = || store.metrics().snapshot_failures.load(Ordering::Relaxed);
    let mut n = 0;
    while failures() == 0 {
        // The log takes the space that a snapshot would need.
        if put(&store, n).await.is_err() {
            break;
        }
        n += 1;
        assert!(n < 10_000, "no snapshot failed");
    }
    disk.limit(None);
    let taken = || store.metrics().snapshots.load(Ordering::Relaxed);
    let before = taken();
    while taken() == before {
        put(&store, n).await.unwrap();
        n += 1;
        assert!(n < 20_000, "no snapshot was taken");
    }
    store.shutdown().await.unwrap();
}
