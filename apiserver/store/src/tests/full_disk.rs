//! A member whose disk is full. On a follower, incoming entries wait within a bound, clients are rejected, the other
//! members continue, and the member can still be closed. A leader transfers the leadership. Both recover automatically.

#[path = "../../tests/store/common/net.rs"]
mod net;

use crate::command::{Command, Outcome, Write};
use crate::config::StoreConfig;
use crate::core::{Core, CoreConfig, Output};
use crate::disk::sim::SimDisk;
use crate::error::StoreError;
use crate::files::Bootstrap;
use crate::frame::Frame;
use crate::member::{Identity, Member, MemberChange, MemberInfo, Role, Transport};
use crate::object::{Header, Key, NewObject};
use crate::replica::{Effect, Replica, ReplicaConfig};
use crate::state::State;
use crate::status::Status;
use crate::store::Store;
use crate::wal::FreeSpace;
use net::Net;
use raft::eraftpb::{ConfState, Entry, HardState, Message, MessageType};
use std::collections::VecDeque;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

const FOLLOWER: u64 = 2;
const LEADER: u64 = 1;
const MIB: usize = 1 << 20;

/// A follower at entry 1 of term 1.
fn follower() -> Core {
    let config = CoreConfig {
        identity: Identity { cluster_id: 1, member_id: FOLLOWER },
        nonce: 1,
        remember: 10,
        state: State { applied_index: 1, applied_term: 1, ..State::default() },
        conf_state: ConfState::from((vec![LEADER, FOLLOWER, 3], vec![])),
        hard_state: HardState { term: 1, commit: 1, ..HardState::default() },
        entries: VecDeque::new(),
    };
    Core::new(config).unwrap()
}

fn message(kind: MessageType, term: u64) -> Message {
    let mut message = Message { from: LEADER, to: FOLLOWER, term, commit: 1, ..Message::default() };
    message.set_msg_type(kind);
    message
}

/// An append after the entry at `index`, with one entry of this many bytes or none.
fn append(index: u64, bytes: usize) -> Message {
    let mut message = message(MessageType::MsgAppend, 1);
    message.index = index;
    message.log_term = 1;
    let data = vec![7; bytes].into();
    let entry = Entry { index: index + 1, term: 1, data, ..Entry::default() };
    message.set_entries((bytes > 0).then_some(entry).into_iter().collect());
    message
}

fn outputs(core: &mut Core) -> Vec<Output> {
    std::iter::from_fn(|| core.ready().unwrap()).collect()
}

/// Checks that a heartbeat produces a response and nothing else.
fn responds_to_heartbeats(core: &mut Core) {
    core.step(message(MessageType::MsgHeartbeat, 1));
    let output = outputs(core);
    assert!(output.len() == 1 && output[0].write.is_none() && output[0].messages_after.is_empty());
    assert_eq!(output[0].messages[0].get_msg_type(), MessageType::MsgHeartbeatResponse);
}

/// Checks that all other inputs are ignored.
fn ignores_other_inputs(core: &mut Core, last: u64) {
    for kind in [MessageType::MsgHeartbeat, MessageType::MsgRequestVote, MessageType::MsgAppend] {
        core.step(message(kind, 2));
    }
    core.step(append(last, MIB));
    core.read_index(vec![1]);
    (0..100).for_each(|_| core.tick());
    assert!(outputs(core).is_empty());
    assert_eq!((core.last_index(), core.term()), (last, 1));
}

#[test]
fn write_queue_on_a_full_disk_is_bounded_by_bytes() {
    let mut core = follower();
    let mut last_write = 0;
    for index in 1..=200 {
        core.step(append(index, MIB));
        last_write = outputs(&mut core).pop().map_or(last_write, |o| o.write.unwrap().number);
        responds_to_heartbeats(&mut core);
    }
    assert_eq!(core.last_index(), 1 + 64, "as many as make 64 MiB");
    ignores_other_inputs(&mut core, 65);
    // Once the writes are durable, the follower accepts messages again and reports which entries it lacks.
    core.persisted(last_write);
    core.step(append(200, MIB));
    let rejection = &outputs(&mut core)[0].messages[0];
    assert!(rejection.reject && rejection.reject_hint == 65, "{rejection:?}");
    core.step(append(65, MIB));
    assert_eq!(outputs(&mut core)[0].write.as_ref().unwrap().entries[0].index, 66);
}

#[test]
fn write_queue_on_a_full_disk_is_bounded_by_count() {
    let mut core = follower();
    let writes = (1..=5000).map(|index| {
        core.step(append(index, 1));
        outputs(&mut core).len()
    });
    assert_eq!(writes.sum::<usize>(), 4096);
    responds_to_heartbeats(&mut core);
    ignores_other_inputs(&mut core, 1 + 4096);
}

fn receive(replica: &mut Replica<u8>, message: Message) {
    replica.receive_frame(LEADER, &Frame::Raft(message).encode());
}

/// The results of finished reads. Log writes are never executed.
fn reads(replica: &mut Replica<u8>) -> Vec<(u8, Result<(), StoreError>)> {
    let effects = std::iter::from_fn(|| replica.step().unwrap());
    let read = |effect| match effect {
        Effect::Read(caller, result) => Some((caller, result)),
        _ => None,
    };
    effects.filter_map(read).collect()
}

#[test]
fn read_on_a_full_disk_does_not_wait_forever() {
    let core = follower();
    let config = ReplicaConfig {
        identity: Identity { cluster_id: 1, member_id: FOLLOWER },
        nonce: 1,
        info: MemberInfo::default(),
        entry_bytes: MIB,
        snapshot_bytes_per_tick: MIB,
        space: FreeSpace { current: 0, spare: false },
    };
    let mut replica = Replica::new(core, config);
    receive(&mut replica, append(1, MIB));
    assert!(reads(&mut replica).is_empty());
    replica.read(9);
    // The leader confirms the read at entry 2, which is waiting for disk space.
    let request = std::iter::from_fn(|| replica.step().unwrap()).find_map(|effect| match effect {
        Effect::Send(LEADER, frame) => match Frame::decode(&frame).unwrap() {
            Frame::Raft(request) if request.get_msg_type() == MessageType::MsgReadIndex => {
                Some(request)
            }
            _ => None,
        },
        _ => None,
    });
    let mut confirmed = message(MessageType::MsgReadIndexResp, 1);
    confirmed.index = 2;
    confirmed.entries = request.unwrap().entries;
    receive(&mut replica, confirmed);
    let responded = (1..1000).find_map(|tick| {
        receive(&mut replica, message(MessageType::MsgHeartbeat, 1));
        replica.tick();
        let (caller, result) = reads(&mut replica).pop()?;
        Some((tick, caller, result.unwrap_err().to_string()))
    });
    let (tick, caller, error) = responded.unwrap();
    assert!((caller, tick) == (9, 141) && error.contains("timed out"), "{tick}: {error}");
    assert!(replica.core().is_writing());
}

fn open(net: &Net, dir: &Path, disk: &SimDisk, bootstrap: Bootstrap) -> Result<Store, StoreError> {
    std::fs::create_dir_all(dir).unwrap();
    let name = dir.file_name().unwrap().to_str().unwrap().to_owned();
    let config = StoreConfig {
        bootstrap,
        info: MemberInfo { name, ..MemberInfo::default() },
        segment_bytes: 128 << 10,
        journal: crate::Retention::DISABLED,
        ..StoreConfig::new(dir)
    };
    let store = Store::open_on(config, Arc::new(disk.clone()))?;
    net.connect(&store);
    Ok(store)
}

async fn put(store: &Store, n: usize) -> u64 {
    try_put(store, n).await.unwrap()
}

async fn try_put(store: &Store, n: usize) -> Result<u64, StoreError> {
    let json = format!(r#"{{"metadata":{{"n":{n}}},"f":"{}"}}"#, "f".repeat(4000));
    let new = NewObject { json: json.into(), splice_at: 13, header: Header::default() };
    let write = Write::Put(Key::new("pods", "x", &format!("p{}", n % 7)), new);
    match store.propose(Command::unconditional(0, vec![write])).await? {
        Outcome::Applied { revision, .. } => Ok(revision),
        other => panic!("{other:?}"),
    }
}

/// A leader, a healthy follower, and a follower with a full disk that lacks the last writes.
struct Cluster {
    net: Net,
    leader: Store,
    healthy: Store,
    starved: Store,
    disk: SimDisk,
    dir: tempfile::TempDir,
    revision: u64,
}

const STARVED: u64 = 3;

/// A leader on this disk and two followers, each with its own disk.
async fn three(net: &Net, dir: &Path, disk: &SimDisk) -> (Store, [(Store, SimDisk); 2]) {
    let leader = open(net, &dir.join("1"), disk, Bootstrap::NewCluster).unwrap();
    let cluster_id = leader.identity().cluster_id;
    let mut joined = Vec::new();
    for member_id in [2, STARVED] {
        let info = MemberInfo { name: member_id.to_string(), ..MemberInfo::default() };
        leader.change_members(MemberChange::Add { id: member_id, info }).await.unwrap();
        let disk = SimDisk::default();
        let bootstrap = Bootstrap::Join(Identity { cluster_id, member_id });
        let store = open(net, &dir.join(member_id.to_string()), &disk, bootstrap).unwrap();
        let votes = |m: &Member| m.id == member_id && m.role == Role::Voter;
        let voter = |members: &Vec<Member>| members.iter().any(votes);
        store.watch_members().wait_for(voter).await.unwrap();
        joined.push((store, disk));
    }
    (leader, joined.try_into().ok().unwrap())
}

async fn cluster() -> Cluster {
    let net = Net::default();
    let dir = tempfile::tempdir().unwrap();
    let (leader, [(healthy, _), (starved, disk)]) =
        three(&net, dir.path(), &SimDisk::default()).await;
    disk.limit(Some(disk.used()));
    let mut revision = 0;
    // Two log files hold about sixty of these writes.
    for n in 0..300 {
        revision = put(&leader, n).await;
    }
    in_time("many entries", many_wait(&starved)).await;
    Cluster { net, leader, healthy, starved, disk, dir, revision }
}

/// Waits until many entries are waiting for disk space. A leader that is still probing sends only one message, so they
/// may not be all.
async fn many_wait(starved: &Store) {
    let waiting = |status: Status| status.last_index - status.applied_index;
    while waiting(starved.status()) < 100 {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    assert!(starved.status().revision < 100, "{:?}", starved.status());
}

async fn in_time<T>(what: &str, future: impl Future<Output = T>) -> T {
    let limit = tokio::time::timeout(Duration::from_secs(30), future);
    limit.await.unwrap_or_else(|_| panic!("not in time: {what}"))
}

/// Waits until the member has the leader's state.
async fn catches_up(store: &Store, leader: &Store, revision: u64) {
    in_time("the rest of the log", store.wait_revision(revision)).await;
    let own = store.snapshot().await.unwrap();
    let leaders = leader.snapshot().await.unwrap();
    assert_eq!((own.info.revision, own.info.state_hash), (revision, leaders.info.state_hash));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_on_a_full_disk_waits_and_the_others_continue() {
    let cluster = cluster().await;
    let Cluster { leader, healthy, starved, revision, .. } = &cluster;
    catches_up(healthy, leader, *revision).await;
    // Its driver still handles requests.
    let has = in_time("a response", starved.snapshot()).await.unwrap().info.revision;
    assert!(has < 100, "{has}");
    assert!(starved.failure().is_none());
    // Clients are rejected immediately.
    let mut rejects_clients = starved.rejects_clients();
    in_time("clients are rejected", rejects_clients.wait_for(|away| *away)).await.unwrap();
    assert!(starved.status().disk_full && !healthy.status().disk_full);
    let rejected = in_time("a rejection", try_put(starved, 1)).await.unwrap_err();
    assert!(rejected.is_disk_full(), "{rejected}");
    let rejected = in_time("a rejection", starved.read_barrier()).await.unwrap_err();
    assert!(rejected.is_disk_full(), "{rejected}");
    let term = leader.leadership().borrow().term;
    cluster.disk.limit(None);
    catches_up(starved, leader, *revision).await;
    in_time("clients are accepted", rejects_clients.wait_for(|away| !away)).await.unwrap();
    assert_eq!(put(starved, 1000).await, revision + 1);
    assert_eq!(leader.leadership().borrow().term, term, "there was no election");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_on_a_full_disk_hands_over_and_no_write_is_lost() {
    let net = Net::default();
    let dir = tempfile::tempdir().unwrap();
    let disk = SimDisk::default();
    let (first, [(second, _), (third, _)]) = three(&net, dir.path(), &disk).await;
    disk.limit(Some(disk.used()));
    let mut revision = 0;
    for n in 0..300 {
        // Clients that a member rejects fail over to another.
        let by = if *first.rejects_clients().borrow() { &second } else { &first };
        revision = match try_put(by, n).await {
            Err(error) if error.is_disk_full() => put(&second, n).await,
            done => done.unwrap(),
        };
    }
    assert!(!first.leadership().borrow().leads);
    in_time("clients are rejected", first.rejects_clients().wait_for(|away| *away)).await.unwrap();
    catches_up(&third, &second, revision).await;
    disk.limit(None);
    catches_up(&first, &second, revision).await;
    in_time("clients are accepted", first.rejects_clients().wait_for(|away| !away)).await.unwrap();
    assert_eq!(put(&first, 0).await, revision + 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_member_on_a_full_disk_serves_reads_and_recovers() {
    let net = Net::default();
    let dir = tempfile::tempdir().unwrap();
    let disk = SimDisk::default();
    let store = open(&net, &dir.path().join("1"), &disk, Bootstrap::NewCluster).unwrap();
    disk.limit(Some(disk.used()));
    let mut last = 0;
    let rejected = loop {
        match in_time("a response", try_put(&store, 0)).await {
            Ok(revision) => last = revision,
            Err(error) => break error,
        }
    };
    assert!(rejected.is_disk_full(), "{rejected}");
    assert!(store.status().disk_full && !*store.rejects_clients().borrow());
    assert_eq!(in_time("a read", store.read_barrier()).await.unwrap(), last);
    disk.limit(None);
    let recovered = async {
        while store.status().disk_full {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    in_time("recovery without a write", recovered).await;
    assert_eq!(put(&store, 1).await, last + 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_closes_while_a_write_waits_for_space() {
    let Cluster { net, leader, healthy, starved, disk, dir, revision } = cluster().await;
    in_time("the end", starved.shutdown()).await.unwrap();
    drop(starved);
    // It restarts with the disk still full, and waits again.
    let dir = dir.path().join(STARVED.to_string());
    let starved = open(&net, &dir, &disk, Bootstrap::Existing).unwrap();
    in_time("many entries", many_wait(&starved)).await;
    in_time("the end", starved.shutdown()).await.unwrap();
    drop(starved);
    disk.limit(None);
    let starved = open(&net, &dir, &disk, Bootstrap::Existing).unwrap();
    catches_up(&starved, &leader, revision).await;
    for store in [starved, healthy, leader] {
        in_time("the end", store.shutdown()).await.unwrap();
    }
}
