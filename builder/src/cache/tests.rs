//! Tests of the cache that need no containerd.

use super::*;
use crate::testing::{digest_of, list};
use futures::FutureExt;
use rkube_dockerfile::Sharing;
use rkube_dockerfile::protocol::file_header;
use std::path::Path;

/// Opens a cache as if containerd had these leases, and returns those that no record names.
fn open(directory: &Path, leases: &[&str]) -> (Arc<Cache>, BTreeSet<String>) {
    let workspace = Workspace::open(directory.join("work")).unwrap();
    let store = Store::new(directory.join("absent.sock").to_str().unwrap());
    let cache = Cache::new(directory.join("cache"), 0, workspace, store);
    let mut leases = leases.iter().map(|lease| lease.to_string()).collect();
    cache.load(&mut leases).unwrap();
    (Arc::new(cache), leases)
}

fn upload(content: &str) -> String {
    file_header(&digest_of(content), content.len() as u64) + content
}

#[tokio::test]
async fn upload_stores_only_requested_files_with_the_right_content() {
    let directory = tempfile::tempdir().unwrap();
    let (cache, _) = open(directory.path(), &[]);
    let pins = Pins::new();
    let missing = cache.request_files([digest_of("wanted")], &pins);
    let mut arrival = Box::pin(cache.wait_for_files(&missing));
    let whole = upload("wanted");
    for invalid in
        [&whole.replace("wanted", "edited"), &whole[..83], &whole[..10], &"../".repeat(30)]
    {
        assert!(cache.receive(invalid.as_bytes()).is_err(), "{invalid}");
        assert!((&mut arrival).now_or_never().is_none());
    }
    cache.receive((upload("other") + &whole).as_bytes()).unwrap();
    arrival.await;
    assert_eq!(list(&cache.files()), missing);
    assert!(list(&directory.path().join("work")).is_empty());
}

#[tokio::test]
async fn damaged_file_is_requested_again_after_a_restart() {
    let directory = tempfile::tempdir().unwrap();
    let (cache, _) = open(directory.path(), &[]);
    let digests =
        ["kept", "damaged"].map(|text| cache.insert_file(text.as_bytes(), None, None).unwrap());
    fs::write(cache.files().join(&digests[1]), "\0\0\0\0\0\0\0").unwrap();
    let (cache, _) = open(directory.path(), &[]);
    let pins = Pins::new();
    assert_eq!(cache.request_files(digests.clone(), &pins), digests[1..]);
    cache.receive(upload("damaged").as_bytes()).unwrap();
    assert!(cache.request_files(digests, &pins).is_empty());
}

fn record(lease: &str) -> StepResult {
    let layer = Layer { blob: Default::default(), lease: lease.into(), bytes: 4096 };
    StepResult { digest: String::new(), created: String::new(), layer: Some(layer) }
}

fn leases(evicted: Vec<Entry>) -> Vec<String> {
    evicted.iter().filter_map(Entry::lease).cloned().collect()
}

#[tokio::test]
async fn restart_reconciles_records_with_leases_and_keeps_the_order_of_use() {
    let directory = tempfile::tempdir().unwrap();
    let (cache, _) = open(directory.path(), &[]);
    let pins = Pins::new();
    for name in ["parent", "child", "lost"] {
        cache.insert_record(&digest_of(name), record(name), &pins).await.unwrap();
    }
    assert!(cache.evict(0).is_empty(), "a build uses them");
    let (cache, unused) = open(directory.path(), &["parent", "child", "interrupted"]);
    assert_eq!(Vec::from_iter(unused), ["interrupted"]);
    assert_eq!(cache.record(&digest_of("lost"), &Pins::new()), None);
    assert_eq!(leases(cache.evict(4096)), ["child"]);
    assert_eq!(cache.record(&digest_of("parent"), &Pins::new()), Some(record("parent")));
}

#[tokio::test]
async fn replaced_layer_is_kept_while_a_build_uses_it() {
    let directory = tempfile::tempdir().unwrap();
    let (cache, _) = open(directory.path(), &[]);
    let first = Pins::new();
    cache.insert_record(&digest_of("step"), record("old"), &first).await.unwrap();
    cache.insert_record(&digest_of("step"), record("new"), &Pins::new()).await.unwrap();
    assert!(cache.evict(u64::MAX).is_empty());
    drop(first);
    assert_eq!(leases(cache.evict(u64::MAX)), ["old"]);
}

#[tokio::test]
async fn sharing_modes_decide_which_directory_a_second_user_gets() {
    let directory = tempfile::tempdir().unwrap();
    let (cache, _) = open(directory.path(), &[]);
    let lock = |sharing| {
        let locks =
            cache.lock_mounts(&[("id".into(), sharing)].into(), &Pins::new()).now_or_never();
        locks?.remove("id")
    };
    let path = |lock: Option<MountLock>| lock.map(|lock| lock.directory(|_| Ok(())).unwrap());
    let shared = lock(Sharing::Shared);
    let first = path(lock(Sharing::Shared)).unwrap();
    assert_eq!(path(lock(Sharing::Locked)), None);
    assert_ne!(path(lock(Sharing::Private)).unwrap(), first);
    drop(shared);
    let locked = lock(Sharing::Locked);
    assert_eq!(path(lock(Sharing::Shared)), None);
    assert_eq!(path(locked).unwrap(), first);
    fs::write(first.join("package"), vec![1; 1 << 20]).unwrap();
    assert!(cache.usage().await.unwrap().mounts.bytes > 1 << 20);
    assert_eq!(cache.trim(0).await.unwrap().mounts.count, 2);
    assert!(!first.exists());
}
