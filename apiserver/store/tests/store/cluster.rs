//! Tests of several members in one process, each with its own threads and directory, connected by channels.

#[path = "common/net.rs"]
mod net;

use crate::common::{apply, config, create, pod, put, value_of};
use net::Net;
use rkube_store::{
    Author, Bootstrap, Command, ENTRY_VERSION, GapReason, Identity, Member, MemberChange,
    MemberInfo, Outcome, Role, Scope, Selector, Stamp, Store, StoreConfig, StoreError, Transport,
};
use rkube_testing::within;
use std::assert_matches;
use std::path::Path;
use std::time::{Duration, Instant};

const WAIT_TIMEOUT: Duration = Duration::from_secs(20);

/// Simulates the death of a member's process by dropping its connections.
fn lose(net: &Net, id: u64, others: &[&Store]) {
    net.0.lock().unwrap().remove(&id);
    others.iter().for_each(|store| store.link_lost(id));
}

fn named(dir: &Path, name: &str, bootstrap: Bootstrap) -> StoreConfig {
    let mut config = config(dir);
    config.bootstrap = bootstrap;
    config.info = MemberInfo { name: name.into(), ..MemberInfo::default() };
    config
}

async fn join(net: &Net, first: &Store, dir: &Path, name: &str, id: u64) -> Store {
    let cluster_id = first.identity().cluster_id;
    let info = MemberInfo { name: name.into(), ..MemberInfo::default() };
    first.change_members(MemberChange::Add { id, info }).await.unwrap();
    let bootstrap = Bootstrap::Join(Identity { cluster_id, member_id: id });
    let store = Store::open(named(dir, name, bootstrap)).unwrap();
    net.connect(&store);
    let votes = |m: &Member| m.id == id && m.role == Role::Voter;
    within(WAIT_TIMEOUT, "a voter", || store.members().iter().any(votes)).await;
    store
}

/// Starts three voters, of which the first is the leader.
async fn three_voters(net: &Net, dir: &Path) -> [Store; 3] {
    let first = Store::open(named(&dir.join("1"), "a", Bootstrap::NewCluster)).unwrap();
    net.connect(&first);
    apply(&first, put(&pod("x", "before"), "1")).await;
    let second = join(net, &first, &dir.join("2"), "b", 2).await;
    let third = join(net, &first, &dir.join("3"), "c", 3).await;
    [first, second, third]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_member_serves_and_reads_its_own_writes() {
    let net = Net::default();
    let dir = tempfile::tempdir().unwrap();
    let stores = three_voters(&net, dir.path()).await;
    for (number, store) in stores.iter().enumerate() {
        let key = pod("x", &format!("own-{number}"));
        apply(store, create(&key, "1")).await;
        assert_eq!(value_of(&store.view().get(&key).unwrap()), "1");
        let rejected = store.propose(create(&key, "2")).await.unwrap();
        assert_matches!(rejected, Outcome::Rejected { precondition: 0, .. });
    }
    for store in &stores {
        store.read_barrier().await.unwrap();
        assert_eq!(store.view().count(&Scope::all("pods")), 4);
    }
    let names: Vec<_> = stores[2].members().into_iter().map(|member| member.info.name).collect();
    assert_eq!(names.len(), 3);
    assert!(["a", "b", "c"].iter().all(|name| names.contains(&name.to_string())), "{names:?}");
    for store in &stores {
        store.shutdown().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_whose_disk_was_rolled_back_catches_up() {
    let net = Net::default();
    let dir = tempfile::tempdir().unwrap();
    let [first, second, third] = three_voters(&net, dir.path()).await;
    let disk = dir.path().join("3");
    let snapshot = dir.path().join("snapshot");
    let bootstrap = Bootstrap::Join(third.identity());
    let start = || {
        let store = Store::open(named(&disk, "c", bootstrap)).unwrap();
        net.connect(&store);
        store
    };
    third.shutdown().await.unwrap();
    let copied = std::process::Command::new("cp").arg("-a").args([&disk, &snapshot]).status();
    assert!(copied.unwrap().success());

    let third = start();
    for number in 0..20 {
        apply(&third, put(&pod("x", &format!("later-{number}")), "1")).await;
    }
    third.shutdown().await.unwrap();
    std::fs::remove_dir_all(&disk).unwrap();
    std::fs::rename(&snapshot, &disk).unwrap();

    let term = first.status().term;
    let third = start();
    let has_all = || third.view().count(&Scope::all("pods")) == 21;
    within(WAIT_TIMEOUT, "the lost entries", has_all).await;
    assert_eq!(first.status().term, term, "no election was needed");
    apply(&third, put(&pod("x", "after"), "1")).await;
    for store in [first, second, third] {
        store.shutdown().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_leader_is_elected_when_the_leader_dies() {
    let net = Net::default();
    let dir = tempfile::tempdir().unwrap();
    let [first, second, third] = three_voters(&net, dir.path()).await;
    let dead = first.identity().member_id;
    lose(&net, dead, &[&second, &third]);
    let begun = Instant::now();
    apply(&third, put(&pod("x", "after"), "1")).await;
    println!("the next write came {:?} after the leader's death", begun.elapsed());
    second.read_barrier().await.unwrap();
    assert!(second.view().get(&pod("x", "after")).is_some());
    assert!(first.view().get(&pod("x", "after")).is_none());
    // The partitioned member serves neither writes nor reads.
    let alone = tokio::join!(first.read_barrier(), first.propose(put(&pod("x", "lost"), "1")));
    assert!(matches!(alone.0, Err(StoreError::NoQuorum { .. })), "{alone:?}");
    assert_matches!(alone.1, Err(StoreError::Unknown | StoreError::NoQuorum { .. }));
    let message = alone.0.unwrap_err().to_string();
    assert!(message.contains('b') && message.contains('c'), "{message}");
    net.connect(&first);
    within(WAIT_TIMEOUT, "a leader", || first.leader_contact() < Duration::from_secs(1)).await;
    first.read_barrier().await.unwrap();
    assert!(first.view().get(&pod("x", "after")).is_some());
    first.shutdown().await.unwrap();
    second.shutdown().await.unwrap();
    third.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn graceful_shutdown_transfers_leadership() {
    let net = Net::default();
    let dir = tempfile::tempdir().unwrap();
    let [first, second, third] = three_voters(&net, dir.path()).await;
    let term = first.leadership().borrow().term;
    first.shutdown().await.unwrap();
    let begun = Instant::now();
    apply(&second, put(&pod("x", "after"), "1")).await;
    println!("the next write came {:?} after the leader's end", begun.elapsed());
    let now = *second.leadership().borrow();
    assert_eq!(now.term, term + 1, "one election, not an expired one");
    assert!([2, 3].contains(&now.leader), "{now:?}");
    second.shutdown().await.unwrap();
    third.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_member_stops_and_cannot_rejoin() {
    let net = Net::default();
    let dir = tempfile::tempdir().unwrap();
    let [first, second, third] = three_voters(&net, dir.path()).await;
    second.change_members(MemberChange::Remove(3)).await.unwrap();
    assert_matches!(third.failed().await, StoreError::Failed(cause) if matches!(*cause, StoreError::Removed));
    // The two remaining members apply the removal at different times.
    within(WAIT_TIMEOUT, "the first knows", || first.was_removed(3) && first.members().len() == 2)
        .await;
    let again = MemberChange::Add { id: 3, info: MemberInfo::default() };
    assert_matches!(first.change_members(again).await, Err(StoreError::Members(_)));
    // The leader can be removed too: it transfers its leadership first.
    let leader = first.identity().member_id;
    second.change_members(MemberChange::Remove(leader)).await.unwrap();
    within(WAIT_TIMEOUT, "the old leader stops", || first.failure().is_some()).await;
    apply(&second, put(&pod("x", "alone"), "1")).await;
    // A store reports its failure before it unlocks its directory.
    third.shutdown().await.unwrap_err();
    let reopened = Store::open(named(&dir.path().join("3"), "c", Bootstrap::NewCluster));
    assert!(matches!(reopened, Err(StoreError::Removed)), "{:?}", reopened.err());
    second.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_of_an_old_term_are_rejected() {
    let net = Net::default();
    let dir = tempfile::tempdir().unwrap();
    let [first, second, third] = three_voters(&net, dir.path()).await;
    let term = first.leadership().borrow().term;
    let fenced = |key: &str, term| Command { term: Some(term), ..put(&pod("x", key), "1") };
    apply(&first, fenced("mine", term)).await;
    first.shutdown().await.unwrap();
    apply(&second, put(&pod("x", "after"), "1")).await;
    let late = third.propose(fenced("late", term)).await.unwrap();
    assert_matches!(late, Outcome::Fenced { .. });
    third.read_barrier().await.unwrap();
    assert!(third.view().get(&pod("x", "late")).is_none());
    second.shutdown().await.unwrap();
    third.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_members_record_the_same_stamp_and_new_ones_report_the_snapshot() {
    let net = Net::default();
    let dir = tempfile::tempdir().unwrap();
    let stores = three_voters(&net, dir.path()).await;
    let reads_stamps = |member: &Member| member.info.level == ENTRY_VERSION;
    within(WAIT_TIMEOUT, "all levels", || {
        stores.iter().all(|s| s.members().iter().all(reads_stamps))
    })
    .await;
    let stamp = Stamp::now(Author { user: "ada".into(), ..Author::default() });
    let command = Command { stamp: Some(stamp.clone().into()), ..put(&pod("x", "a"), "1") };
    apply(&stores[2], command).await;
    let reasons = [None, Some(GapReason::Snapshot), Some(GapReason::Snapshot)];
    for (store, reason) in stores.iter().zip(reasons) {
        let read = store.read_journal(|journal| {
            (journal.changes(&Selector::All, ..).next().unwrap().unwrap(), journal.coverage())
        });
        let (change, coverage) = read.await.unwrap();
        assert_eq!((change.time, change.author), (stamp.time, Some(stamp.author.clone())));
        assert_eq!(coverage.start.reason, reason);
    }
    for store in &stores {
        store.shutdown().await.unwrap();
    }
}
