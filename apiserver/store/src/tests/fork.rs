//! Forks: in-memory stores that continue from another store's state.

use crate::{
    Command, ForkLimits, Header, Key, NewObject, Object, Outcome, Precondition, Scope, Store,
    StoreConfig, StoreError, ViewError, WatchError, WatchType, Write,
};
use serde_json::{Value, json};
use std::assert_matches;
use std::sync::mpsc;

const UNLIMITED: ForkLimits = ForkLimits { writes: usize::MAX, bytes: usize::MAX };

fn pod(name: &str) -> Key {
    Key::new("pods", "ns", name)
}

fn put(key: &Key, value: &str) -> Command {
    let json = json!({"metadata": {"name": &*key.name}, "value": value});
    let object = NewObject::encode(&json, Header::default()).unwrap();
    Command::unconditional(0, vec![Write::Put(key.clone(), object)])
}

fn create(key: &Key, value: &str) -> Command {
    Command { preconditions: vec![Precondition::Absent(key.clone())], ..put(key, value) }
}

fn delete(key: &Key) -> Command {
    Command::unconditional(0, vec![Write::Delete(key.clone())])
}

async fn apply(store: &Store, command: Command) -> u64 {
    match store.propose(command).await.unwrap() {
        Outcome::Applied { revision, .. } => revision,
        other => panic!("not applied: {other:?}"),
    }
}

fn value_of(object: &Object) -> Value {
    serde_json::from_slice::<Value>(&object.json()).unwrap()["value"].take()
}

#[tokio::test]
async fn fork_and_original_diverge_at_the_same_revisions() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(StoreConfig::new(dir.path())).unwrap();
    let a = pod("a");
    let b = pod("b");
    let base = apply(&store, put(&a, "base")).await;
    let fork = store.fork(UNLIMITED, Box::new(|_| {}));
    for round in 0..3 {
        let revision = apply(&fork, put(&a, &format!("fork {round}"))).await;
        assert_eq!(apply(&store, put(&a, &format!("real {round}"))).await, revision);
    }
    apply(&fork, create(&b, "new")).await;
    assert!(store.view().get(&b).is_none());
    assert_eq!((store.view().revision(), fork.read_barrier().await.unwrap()), (base + 3, base + 4));
    for (store, expected) in [(&store, "real 0"), (&fork, "fork 0")] {
        let view = store.view_at(base + 1, "pods").await.unwrap();
        assert_eq!(value_of(&view.get(&a).unwrap()), expected);
    }
    assert_matches!(fork.propose(create(&a, "x")).await, Ok(Outcome::Rejected { .. }));

    // A fork can neither stop nor export the original.
    fork.shutdown().await.unwrap();
    assert!(matches!(fork.snapshot().await, Err(StoreError::Closed)));
    drop(fork);
    assert_eq!(apply(&store, delete(&a)).await, base + 4);
}

#[tokio::test]
async fn watches_and_the_observer_receive_the_changes_after_the_base() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(StoreConfig::new(dir.path())).unwrap();
    let a = pod("a");
    let pods = Scope::all("pods");
    apply(&store, put(&a, "old")).await;
    let base = apply(&store, put(&a, "base")).await;
    let (sender, observed) = mpsc::channel();
    let fork = store.fork(UNLIMITED, Box::new(move |all| sender.send(all[0].revision).unwrap()));
    assert!(matches!(fork.watch(pods.clone(), base - 1), Err(WatchError::Compacted { .. })));
    assert_matches!(fork.view_at(base - 1, "pods").await, Err(ViewError::Compacted(_)));

    let mut real = store.watch(pods.clone(), base).unwrap();
    let mut watch = fork.watch(pods, base).unwrap();
    apply(&fork, put(&a, "base")).await;
    apply(&fork, Command { term: Some(77), ..put(&a, "new") }).await;
    apply(&fork, delete(&a)).await;
    fork.wait_revision(base + 2).await;
    let types: Vec<_> = watch.try_batch().unwrap().iter().map(|e| e.watch_type()).collect();
    assert_eq!(types, [WatchType::Modified, WatchType::Deleted]);
    assert_eq!(Vec::from_iter(observed.try_iter()), [base + 1, base + 2]);
    assert!(real.try_batch().unwrap().is_empty());
}

#[tokio::test]
async fn fork_rejects_writes_beyond_its_limits() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(StoreConfig::new(dir.path())).unwrap();
    let by_count = ForkLimits { writes: 2, ..UNLIMITED };
    let by_size = ForkLimits { bytes: 1500, ..UNLIMITED };
    for (limits, expected) in [(by_count, "2 writes"), (by_size, "1500 written bytes")] {
        let fork = store.fork(limits, Box::new(|_| {}));
        let write = |name| put(&pod(name), &"x".repeat(1000));
        // The second write changes nothing, so it does not count.
        for name in ["a", "a", "b"] {
            apply(&fork, write(name)).await;
        }
        assert!(fork.fork_limit().is_none());
        let error = fork.propose(write("c")).await.unwrap_err().to_string();
        assert!(error.ends_with(expected), "{error}");
        assert_eq!(fork.fork_limit().unwrap().to_string(), error);
        assert_eq!(fork.view().count(&Scope::all("pods")), 2);
    }
}
