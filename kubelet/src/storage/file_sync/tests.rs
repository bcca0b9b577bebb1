//! Tests of uploads and syncs on temporary directories. They need root.

use super::container::Files;
use super::*;
use rkube_api::extensions::file_sync::{Batch, Manifest, Outcome, Part, UploadedEntry};
use std::io::Write;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};

struct Fixture(tempfile::TempDir);

fn entry(kind: Kind, mode: u32) -> Option<Entry> {
    Some(Entry { kind, mode, owner: (1000, 1001) })
}

fn file(text: &str) -> Option<Entry> {
    entry(Kind::File { size: text.len() as u64, modified: 0 }, 0o640)
}

impl Fixture {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        for name in ["root", "state", "outside"] {
            fs::create_dir(dir.path().join(name)).unwrap();
        }
        Self(dir)
    }

    fn dir(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn path(&self, path: &str) -> PathBuf {
        self.dir("root").join(path)
    }

    fn read(&self, path: &str) -> Option<String> {
        fs::read_to_string(self.path(path)).ok()
    }

    fn access(&self, path: &str) -> (u32, u32) {
        let metadata = fs::symlink_metadata(self.path(path)).unwrap();
        (metadata.uid(), metadata.mode() & 0o7777)
    }

    fn manifest(&self) -> Manifest {
        volume::manifest(&self.dir("state")).unwrap()
    }

    fn send(&self, batch: &Batch, bytes: &str) -> io::Result<Vec<Outcome>> {
        let root = Handle::open(&self.dir("root"))?;
        let state = self.dir("state");
        receive(&state, batch, bytes.as_bytes(), |changes| volume::apply(&root, &state, changes))
    }

    /// Uploads one change as a client would, and returns whether it conflicts.
    fn upload(&self, path: &str, entry: Option<Entry>, text: &str) -> bool {
        let change = Change { path: path.into(), entry, previous: self.manifest().remove(path) };
        let outcome =
            self.send(&Batch { changes: vec![change], part: None }, text).unwrap().remove(0);
        assert_eq!(self.manifest().get(path), outcome.record.as_ref());
        outcome.conflict
    }

    fn sync(&self, path: &str, entry: Option<Entry>, text: &str) -> io::Result<()> {
        let files = Files { root: Handle::open(&self.dir("root"))?, owner: (33, 33) };
        let change = Change { path: path.into(), entry, previous: None };
        files.apply(&[(&change, Content::Memory(text.as_bytes()))]).map(drop)
    }
}

#[test]
fn upload_follows_the_client_while_containers_change_nothing() {
    let volume = Fixture::new();
    assert!(!volume.upload("d", entry(Kind::Directory, 0o750), ""));
    assert!(!volume.upload("d/f", file("one"), "one"));
    assert_eq!((volume.access("d"), volume.access("d/f")), ((1000, 0o750), (1000, 0o640)));
    let mounted = File::open(volume.path("d/f")).unwrap();
    assert!(!volume.upload("d/f", entry(Kind::File { size: 1, modified: 1 }, 0o4755), "2"));
    assert_eq!(io::read_to_string(mounted).unwrap(), "2");
    assert_eq!(volume.access("d/f"), (1000, 0o755));
    assert!(!volume.upload("d/f", entry(Kind::Link { target: "/x".into() }, 0o777), ""));
    assert_eq!(fs::read_link(volume.path("d/f")).unwrap(), Path::new("/x"));
    assert!(!volume.upload("d/f", None, "") && !volume.upload("d", None, ""));
    assert!(!volume.path("d").exists() && volume.manifest().is_empty());
}

#[test]
fn upload_never_destroys_what_a_container_wrote() {
    let volume = Fixture::new();
    volume.upload("d", entry(Kind::Directory, 0o755), "");
    volume.upload("d/f", file("one"), "one");
    fs::write(volume.path("d/f"), "own").unwrap();
    fs::write(volume.path("d/new"), "own").unwrap();
    assert!(!volume.upload("d/f", file("one"), "one"), "the client's content is unchanged");
    assert!(volume.upload("d/f", file("two"), "two"));
    assert!(volume.upload("d/new", file("two"), "two"));
    assert!(volume.upload("d/f", None, ""));
    assert!(volume.upload("d", file("two"), "two"));
    assert!(!volume.upload("d", None, ""));
    assert_eq!(
        [volume.read("d/f"), volume.read("d/new")],
        [Some("own".into()), Some("own".into())]
    );
}

#[test]
fn upload_that_a_crash_interrupted_can_be_repeated() {
    let volume = Fixture::new();
    let partial = UploadedEntry { entry: file("whole").unwrap(), digest: None };
    journal::Journal::open(&volume.dir("state")).unwrap().append("f", Some(&partial)).unwrap();
    let journal = OpenOptions::new().append(true).open(volume.dir("state/journal"));
    journal.unwrap().write_all(b"\n[\"cut").unwrap();
    fs::write(volume.path("f"), "wh").unwrap();
    assert!(!volume.upload("f", file("whole"), "whole"));
    assert_eq!(volume.read("f").as_deref(), Some("whole"));
}

#[test]
fn large_file_appears_only_with_its_last_part() {
    let volume = Fixture::new();
    let change = Change { path: "f".into(), entry: file("abcdef"), previous: None };
    let part = |id, offset, is_last: bool| Batch {
        changes: Vec::from_iter(is_last.then(|| change.clone())),
        part: Some(Part { id, offset }),
    };
    for (offset, bytes) in [(0, "ab"), (2, "cd"), (2, "cd")] {
        volume.send(&part(1, offset, false), bytes).unwrap();
    }
    volume.send(&part(2, 4, true), "ef").unwrap_err();
    volume.send(&Batch { changes: vec![change.clone()], part: None }, "ef").unwrap_err();
    assert_eq!(volume.read("f"), None);
    volume.send(&part(1, 4, true), "ef").unwrap();
    assert_eq!(volume.read("f").as_deref(), Some("abcdef"));
    assert_eq!(Vec::from_iter(crate::host::files::names(&volume.dir("state"))), ["journal"]);
}

#[test]
fn nothing_is_written_outside_while_links_are_swapped_in() {
    let fixture = Fixture::new();
    fs::write(fixture.dir("outside/f"), "outside").unwrap();
    symlink(fixture.dir("outside"), fixture.path("d")).unwrap();
    assert!(fixture.upload("d/f", file("x"), "x"));
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                for (link, target) in [("d/f", "../../outside/f"), ("d", "../outside")] {
                    let _ = fs::remove_dir_all(fixture.path("d"));
                    if link == "d/f" {
                        let _ = fs::create_dir(fixture.path("d"));
                    }
                    let _ = symlink(target, fixture.path(link));
                    std::thread::yield_now();
                }
            }
        });
        for _ in 0..500 {
            let _ = fixture.sync("d/f", file("x"), "x");
            let _ = fixture.sync("d/f", None, "");
        }
        is_done.store(true, Ordering::Relaxed);
    });
    assert_eq!(fs::read_to_string(fixture.dir("outside/f")).unwrap(), "outside");
}

#[test]
fn sync_replaces_the_files_of_a_container_and_follows_its_links() {
    let container = Fixture::new();
    fs::create_dir_all(container.path("srv/app/old/deep")).unwrap();
    symlink("/srv/app", container.path("app")).unwrap();
    container.sync("app", entry(Kind::Directory, 0o700), "").unwrap();
    container.sync("app/new/f", file("one"), "one").unwrap();
    assert_eq!(container.access("srv/app/new"), (33, 0o755));
    assert_eq!(container.access("srv/app/new/f"), (33, 0o640));
    container.sync("app/old", file("two"), "two").unwrap();
    assert_eq!(container.read("srv/app/old").as_deref(), Some("two"));
    for removed in ["app/new", "app/new/f", "app/old/deep"] {
        container.sync(removed, None, "").unwrap();
    }
    assert!(!container.path("srv/app/new").exists());
}

#[test]
fn sync_rejects_a_process_that_is_not_in_the_container() {
    assert!(Files::of_process(std::process::id(), "").is_err(), "its root is the node's");
}
