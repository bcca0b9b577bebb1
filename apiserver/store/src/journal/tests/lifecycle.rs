//! What a restart, a crash, an upgrade and the offline operations do to the journal of a real store.

use super::*;
use crate::{
    Coverage, JournalError, MemberInfo, REVISIONS_SKIPPED, Retention, Store, StoreConfig, stamp,
};
use std::assert_matches;
use std::fs;

fn open(dir: &Path) -> Store {
    let config = StoreConfig::new(dir);
    Store::open(StoreConfig { segment_bytes: 1 << 20, snapshot_every_bytes: 16 << 10, ..config })
        .unwrap()
}

async fn write(store: &Store, value: impl ToString) {
    store.propose(stamped(vec![put(&pod("a"), value)], stamp::now())).await.unwrap();
}

/// Writes an object that is so large that a snapshot replaces the log, and stops the store.
async fn compact(store: Store) {
    write(&store, "x".repeat(20 << 10)).await;
    let index = store.status().applied_index;
    while store.status().snapshot_index < index {
        // Grows the log without taking a revision.
        write(&store, "x".repeat(20 << 10)).await;
    }
    store.shutdown().await.unwrap();
}

/// Opens the store, makes one more change, and returns the journal's coverage and revisions.
async fn reopen(dir: &Path) -> (Coverage, Vec<u64>) {
    let store = open(dir);
    write(&store, stamp::now()).await;
    let read = store.read_journal(|reader| (reader.coverage(), revisions(reader))).await;
    store.shutdown().await.unwrap();
    read.unwrap()
}

fn gaps(coverage: &Coverage) -> Vec<(u64, u64, GapReason)> {
    coverage.gaps.iter().map(|gap| (gap.after, gap.through, gap.reason)).collect()
}

/// Runs the store, and then resets its journal to the earlier content, as a crash before the next flush would.
async fn crash_after(dir: &Path, work: impl AsyncFnOnce(Store)) {
    let history = dir.join("history");
    let aside = dir.join("aside");
    fs::rename(&history, &aside).unwrap();
    work(open(dir)).await;
    fs::remove_dir_all(&history).unwrap();
    fs::rename(&aside, &history).unwrap();
}

#[tokio::test]
async fn a_crash_leaves_a_gap_only_where_the_log_was_compacted() {
    let dir = tempfile::tempdir().unwrap();
    reopen(dir.path()).await;
    crash_after(dir.path(), async |store| {
        store.propose(stamped(vec![put(&pod("a"), 2)], 7)).await.unwrap();
        store.shutdown().await.unwrap();
    })
    .await;
    let store = open(dir.path());
    let replayed = store.read_journal(|reader| changes(reader, &Selector::All)).await.unwrap();
    assert_eq!(replayed[0].author.as_ref().unwrap().user, "user-7");
    assert_eq!(replayed.len(), 2);
    store.shutdown().await.unwrap();

    crash_after(dir.path(), compact).await;
    let (coverage, revisions) = reopen(dir.path()).await;
    assert_eq!((gaps(&coverage), revisions), (vec![(2, 3, GapReason::NotRecorded)], vec![4, 2, 1]));
    assert_eq!(coverage.start.reason, None);
}

#[tokio::test]
async fn a_recovery_is_a_gap_and_a_restore_starts_a_new_journal() {
    let dir = tempfile::tempdir().unwrap();
    let first = dir.path().join("first");
    let second = dir.path().join("second");
    reopen(&first).await;
    crate::recover(&first, None).unwrap();
    let (coverage, revisions) = reopen(&first).await;
    assert_eq!(gaps(&coverage), [(1, REVISIONS_SKIPPED + 1, GapReason::Restored)]);
    assert_eq!(revisions, [REVISIONS_SKIPPED + 2, 1]);

    let store = open(&first);
    let file = dir.path().join("snapshot");
    fs::write(&file, store.snapshot().await.unwrap().flatten().collect::<Vec<u8>>()).unwrap();
    store.shutdown().await.unwrap();
    let restoration = crate::Restoration::read(&file).unwrap();
    restoration.create(&second, &MemberInfo::default(), None).unwrap();
    let (coverage, revisions) = reopen(&second).await;
    assert_eq!((coverage.start.reason, revisions.len()), (Some(GapReason::Restored), 1));
}

#[tokio::test]
async fn a_new_key_reencrypts_the_journal() {
    let dir = tempfile::tempdir().unwrap();
    compact(open(dir.path())).await;
    crate::add_key(dir.path()).unwrap();
    for expected in [vec![2, 1], vec![3, 2, 1]] {
        let (coverage, revisions) = reopen(dir.path()).await;
        assert_eq!((coverage.start.reason, gaps(&coverage), revisions), (None, vec![], expected));
    }
    assert_eq!(fs::read_dir(dir.path().join("history")).unwrap().count(), 1);
}

#[tokio::test]
async fn a_journal_that_was_deleted_reports_why() {
    async fn reason_after(event: impl AsyncFnOnce(&Path)) -> Option<GapReason> {
        let dir = tempfile::tempdir().unwrap();
        compact(open(dir.path())).await;
        event(dir.path()).await;
        let (coverage, revisions) = reopen(dir.path()).await;
        assert_eq!((coverage.start.revision, revisions), (1, vec![2]));
        coverage.start.reason
    }
    // An offline command completes the rotation, so the journal never sees the former key.
    let rotate = async |dir: &Path| {
        crate::add_key(dir).unwrap();
        crate::log_end(dir, None).unwrap();
    };
    assert_eq!(reason_after(rotate).await, Some(GapReason::KeyReplaced));
    let damage = async |dir: &Path| fs::write(dir.join("history/5/conf"), [b'x'; 64]).unwrap();
    assert_eq!(reason_after(damage).await, Some(GapReason::Damaged));
    let disable = async |dir: &Path| {
        let config = StoreConfig { journal: Retention::DISABLED, ..StoreConfig::new(dir) };
        let store = Store::open(config).unwrap();
        assert_matches!(store.read_journal(|_| ()).await, Err(JournalError::Disabled));
        store.shutdown().await.unwrap();
        assert!(!dir.join("history").exists());
    };
    assert_eq!(reason_after(disable).await, Some(GapReason::NotRecorded));
}

#[tokio::test]
async fn the_archive_is_converted_at_the_first_start_and_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let mut watch = store.watch(crate::Scope::all("pods"), 0).unwrap();
    write(&store, 1).await;
    compact(store).await;
    let mut events = Vec::new();
    while events.len() < 2 {
        events.extend(watch.next_batch().await.unwrap().into_iter().map(|event| vec![event]));
    }
    let history = dir.path().join("history");
    fs::remove_dir_all(&history).unwrap();
    format::write_archive(&history.join("3"), &cipher(dir.path()), &events);
    let (coverage, revisions) = reopen(dir.path()).await;
    assert_eq!((coverage.start.reason, gaps(&coverage), revisions), (None, vec![], vec![3, 2, 1]));
    assert!(!history.join("3").exists());
}

#[tokio::test]
async fn abandoned_query_stops_at_its_next_read() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(StoreConfig::new(dir.path())).unwrap();
    store.propose(Command::unconditional(0, vec![put(&pod("a"), 1)])).await.unwrap();
    let (running, is_running) = tokio::sync::oneshot::channel();
    let (stopped, has_stopped) = tokio::sync::oneshot::channel();
    let query = store.read_journal(|reader| {
        running.send(()).unwrap();
        let mut scans = std::iter::repeat_with(|| reader.changes(&Selector::All, ..).next());
        stopped.send(scans.find_map(|first| first?.err())).unwrap();
    });
    tokio::select! {
        _ = query => panic!("the query ended while its caller waited"),
        _ = is_running => {}
    }
    assert_matches!(has_stopped.await.unwrap(), Some(JournalError::Abandoned));
}
