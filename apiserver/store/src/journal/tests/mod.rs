//! Tests of the journal, and the fixture that drives it without threads and with any clock.

mod format;
mod lifecycle;
mod queries;
mod retention;

use super::database::{Database, Summary, open_sled};
use super::writer::Writer;
use super::{Change, GapReason, JournalReader, Queue, Selector};
use crate::disk::RealDisk;
use crate::encryption::cipher::{Cipher, KeySource, random_bytes};
use crate::state::State;
use crate::{Author, Command, Header, Key, Micros, NewObject, Object, Stamp, View, Write};
use serde_json::{Value, json};
use std::path::Path;
use std::sync::Arc;

const SECOND: Micros = 1_000_000;

/// The cipher of the key in a directory, which is created if it is missing.
fn cipher(dir: &Path) -> Arc<Cipher> {
    let source = KeySource { file: None, random: random_bytes() };
    let found = source.find(&RealDisk, dir).unwrap().cipher;
    found.unwrap_or_else(|| source.create(&RealDisk, dir).unwrap())
}

fn pod(name: &str) -> Key {
    Key::new("pods", "x", name)
}

/// Puts an object with these fields besides its metadata.
fn put_fields(key: &Key, mut fields: Value, owner: &str) -> Write {
    fields["metadata"]["name"] = json!(&*key.name);
    let index = [format!("owner={owner}").into(), "node=n".into()].into();
    let header = Header { uid: format!("uid-{}", key.name).into(), index, ..Header::default() };
    Write::Put(key.clone(), NewObject::encode(&fields, header).unwrap())
}

/// Puts an object that is long enough to share a base in memory.
fn put(key: &Key, value: impl ToString) -> Write {
    put_fields(key, json!({"value": value.to_string(), "spec": "spec ".repeat(80)}), "o")
}

fn value_of(object: &Object) -> Value {
    serde_json::from_slice(&object.json()).unwrap()
}

fn stamped(writes: Vec<Write>, time: Micros) -> Command {
    let author =
        Author { user: format!("user-{time}"), verb: "update".into(), ..Author::default() };
    Command { writes, stamp: Some(Arc::new(Stamp { time, author })), ..Command::default() }
}

fn changes(reader: &JournalReader, selector: &Selector) -> Vec<Change> {
    reader.changes(selector, ..).map(Result::unwrap).collect()
}

fn revisions(reader: &JournalReader) -> Vec<u64> {
    changes(reader, &Selector::All).iter().map(|change| change.revision).collect()
}

/// A state machine with a journal.
struct Fixture {
    state: State,
    queue: Queue,
    writer: Writer,
    /// The local time.
    now: Micros,
    dir: tempfile::TempDir,
}

impl Fixture {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let sled = open_sled(&dir.path().join("history")).unwrap();
        let database = Database { sled, cipher: cipher(dir.path()) };
        let writer = Writer::new(database, Summary::default());
        let queue = Queue::new(0, GapReason::NotRecorded);
        Self { state: State::default(), queue, writer, now: 1000 * SECOND, dir }
    }

    /// Applies writes one second after the previous ones.
    fn apply(&mut self, writes: Vec<Write>) {
        self.now += SECOND;
        self.apply_command(stamped(writes, self.now));
    }

    fn apply_command(&mut self, command: Command) {
        let events = self.state.apply(command, u64::MAX).events;
        self.queue.push(&[events], self.now);
    }

    /// Applies writes that reach this member only in a snapshot.
    fn miss(&mut self, writes: Vec<Write>) {
        self.now += SECOND;
        self.state.apply(stamped(writes, self.now), u64::MAX);
        self.queue.skip_to(self.state.root.revision, self.now);
    }

    fn view(&self) -> View {
        View(Arc::new(self.state.root.clone()))
    }

    /// Writes the queue and returns a reader.
    fn read(&mut self) -> JournalReader {
        for run in self.queue.take() {
            self.writer.append(run, self.now).unwrap();
        }
        let database = self.writer.database.clone();
        let summary = database.summary().unwrap().unwrap();
        JournalReader::new(database, summary, self.view(), Default::default())
    }
}
