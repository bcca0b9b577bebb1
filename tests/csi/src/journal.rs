//! What was asked of a driver and what it answered; and what a test has ordered for the next call.

use crate::Pool;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::path::PathBuf;
use std::time::Duration;
use tonic::{Code, Response, Status};

/// One call.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The half that was asked: a node's name, or nothing for the controller's.
    pub node: String,
    /// As the interface names it: `NodeStageVolume`.
    pub call: String,
    /// The volume's or the snapshot's id.
    pub volume: String,
    /// Where a volume was to be staged, published or looked at.
    #[serde(default)]
    pub path: String,
    /// The volume's context, or the parameters of a new one.
    #[serde(default)]
    pub context: BTreeMap<String, String>,
    /// `SINGLE_NODE_WRITER` and the like.
    #[serde(default)]
    pub mode: String,
    #[serde(default)]
    pub mount_flags: Vec<String>,
    #[serde(default)]
    pub readonly: bool,
    /// Names of the secrets that came with it.
    #[serde(default)]
    pub secrets: Vec<String>,
    /// `Ok`, `NotFound` and the like; `Held` when the call began to wait.
    pub answer: String,
}

/// All calls to the drivers of a pool, one line each.
#[derive(Clone, Debug)]
pub struct Journal(pub(crate) PathBuf);

impl Journal {
    /// Every call so far, the first one first.
    ///
    /// # Errors
    /// The file can't be read.
    pub fn entries(&self) -> io::Result<Vec<Entry>> {
        let text = match fs::read_to_string(&self.0) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            read => read?,
        };
        text.lines().map(|line| serde_json::from_str(line).map_err(io::Error::other)).collect()
    }

    /// The calls for one volume that were answered with success, by name.
    ///
    /// # Errors
    /// The file can't be read.
    pub fn done(&self, volume: &str) -> io::Result<Vec<String>> {
        let entries = self.entries()?.into_iter();
        Ok(entries.filter(|e| e.volume == volume && e.answer == "Ok").map(|e| e.call).collect())
    }

    fn write(&self, entry: &Entry) -> io::Result<()> {
        let line = serde_json::to_string(entry)? + "\n";
        // One write of a short line at the end: several processes share the file.
        OpenOptions::new().create(true).append(true).open(&self.0)?.write_all(line.as_bytes())
    }
}

/// What becomes of the next call of a kind.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Order {
    /// It is refused with this code and does nothing.
    Fail(i32),
    /// The same, also for all later calls.
    FailAlways(i32),
    /// It waits before it does anything, until [`Orders::release`].
    HoldBefore,
    /// It does all and waits before it answers.
    HoldAfter,
}

/// A folder with one file for each order. One that was taken is renamed, so that a test sees it.
#[derive(Clone, Debug)]
pub struct Orders(pub(crate) PathBuf);

impl Orders {
    /// Orders something for the next call of a kind, such as `NodeStageVolume`.
    ///
    /// # Errors
    /// The file can't be written.
    pub fn give(&self, call: &str, order: &Order) -> io::Result<()> {
        // Written aside, since a call may come at any time.
        let new = self.0.join(format!("{call}.new"));
        fs::write(&new, serde_json::to_string(order)?)?;
        fs::rename(new, self.0.join(call))
    }

    /// Whether a call of this kind waits.
    pub fn is_held(&self, call: &str) -> bool {
        self.0.join(format!("{call}.held")).exists()
    }

    /// Lets a call go on, or forgets one whose driver was killed.
    ///
    /// # Errors
    /// None waits.
    pub fn release(&self, call: &str) -> io::Result<()> {
        fs::remove_file(self.0.join(format!("{call}.held")))
    }

    fn take(&self, call: &str) -> Option<Order> {
        let (given, held) = (self.0.join(call), self.0.join(format!("{call}.held")));
        // Of several calls the one that renames it has it.
        fs::rename(&given, &held).ok()?;
        let order = serde_json::from_slice(&fs::read(&held).ok()?).ok();
        match order {
            Some(Order::Fail(_)) => drop(fs::remove_file(held)),
            Some(Order::FailAlways(_)) => drop(fs::rename(held, given)),
            _ => {}
        }
        order
    }

    async fn wait(&self, call: &str) {
        while self.is_held(call) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}

/// Answers one call as ordered, and writes it down.
pub(crate) async fn answer<T>(
    pool: &Pool,
    entry: Entry,
    work: impl FnOnce() -> Result<T, Status>,
) -> Result<Response<T>, Status> {
    let (journal, orders) = (pool.journal(), pool.orders());
    let write = |answer: &str| {
        let entry = Entry { answer: answer.to_owned(), ..entry.clone() };
        journal.write(&entry).map_err(crate::internal)
    };
    let order = orders.take(&entry.call);
    if matches!(order, Some(Order::HoldBefore | Order::HoldAfter)) {
        write("Held")?;
    }
    if order == Some(Order::HoldBefore) {
        orders.wait(&entry.call).await;
    }
    let result = match order {
        Some(Order::Fail(code) | Order::FailAlways(code)) => {
            Err(Status::new(Code::from_i32(code), "a test ordered it"))
        }
        _ => work(),
    };
    if order == Some(Order::HoldAfter) {
        orders.wait(&entry.call).await;
    }
    let code = result.as_ref().map_or_else(Status::code, |_| Code::Ok);
    write(&format!("{code:?}"))?;
    result.map(Response::new)
}
