//! The journal of calls to the driver and their results, and fault injection for upcoming calls.

use crate::Pool;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::path::PathBuf;
use std::time::Duration;
use tonic::{Code, Response, Status};

/// A recorded CSI call.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The node ID of the plugin that was called; empty for the controller plugin.
    pub node: String,
    /// The CSI method, such as `NodeStageVolume`.
    pub call: String,
    /// The volume's or the snapshot's id.
    pub volume: String,
    /// The staging, target or volume path of the request.
    #[serde(default)]
    pub path: String,
    /// The volume context, or the parameters when a volume is created.
    #[serde(default)]
    pub context: BTreeMap<String, String>,
    /// The access mode, such as `SINGLE_NODE_WRITER`.
    #[serde(default)]
    pub mode: String,
    #[serde(default)]
    pub mount_flags: Vec<String>,
    #[serde(default)]
    pub readonly: bool,
    /// The keys of the request's secrets.
    #[serde(default)]
    pub secrets: Vec<String>,
    /// The gRPC status code, such as `Ok` or `NotFound`, or `Held` when an injected fault blocks the call.
    pub answer: String,
}

/// The journal file of a pool, with one line for each call to its drivers.
#[derive(Clone, Debug)]
pub struct Journal(pub(crate) PathBuf);

impl Journal {
    /// All calls so far, oldest first.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn entries(&self) -> io::Result<Vec<Entry>> {
        let text = match fs::read_to_string(&self.0) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            read => read?,
        };
        text.lines().map(|line| serde_json::from_str(line).map_err(io::Error::other)).collect()
    }

    /// The names of the successful calls for one volume, except those for statistics, which come at any time.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn done(&self, volume: &str) -> io::Result<Vec<String>> {
        let entries = self.entries()?.into_iter().filter(|e| e.call != "NodeGetVolumeStats");
        Ok(entries.filter(|e| e.volume == volume && e.answer == "Ok").map(|e| e.call).collect())
    }

    fn write(&self, entry: &Entry) -> io::Result<()> {
        let line = serde_json::to_string(entry)? + "\n";
        // A single short append, because several processes share the file.
        OpenOptions::new().create(true).append(true).open(&self.0)?.write_all(line.as_bytes())
    }
}

/// A fault to inject into the next call of a method.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Injection {
    /// The call fails with this gRPC code and has no effect.
    Fail(i32),
    /// Like `Fail`, but also for all later calls.
    FailAlways(i32),
    /// The call blocks before doing anything, until [`Injector::release`].
    HoldBefore,
    /// The call does its work, then blocks before responding.
    HoldAfter,
}

/// A directory with one file per pending injection. The file is renamed when a call consumes it, so that a test can see
/// that.
#[derive(Clone, Debug)]
pub struct Injector(pub(crate) PathBuf);

impl Injector {
    /// Injects a fault into the next call of a method, such as `NodeStageVolume`.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn inject(&self, call: &str, injection: &Injection) -> io::Result<()> {
        // Write and rename, because a call may arrive at any time.
        let new = self.0.join(format!("{call}.new"));
        fs::write(&new, serde_json::to_string(injection)?)?;
        fs::rename(new, self.0.join(call))
    }

    /// Whether a call of this method is blocked.
    pub fn is_held(&self, call: &str) -> bool {
        self.0.join(format!("{call}.held")).exists()
    }

    /// Unblocks a call, or clears the marker of one whose driver was killed.
    ///
    /// # Errors
    /// No call is blocked.
    pub fn release(&self, call: &str) -> io::Result<()> {
        fs::remove_file(self.0.join(format!("{call}.held")))
    }

    fn take(&self, call: &str) -> Option<Injection> {
        let given = self.0.join(call);
        let held = self.0.join(format!("{call}.held"));
        // Among concurrent calls, the one whose rename succeeds gets the injection.
        fs::rename(&given, &held).ok()?;
        let order = serde_json::from_slice(&fs::read(&held).ok()?).ok();
        match order {
            Some(Injection::Fail(_)) => drop(fs::remove_file(held)),
            Some(Injection::FailAlways(_)) => drop(fs::rename(held, given)),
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

/// Handles one call, applying any injected fault, and records it in the journal.
pub(crate) async fn handle_call<T>(
    pool: &Pool,
    entry: Entry,
    work: impl FnOnce() -> Result<T, Status>,
) -> Result<Response<T>, Status> {
    let journal = pool.journal();
    let orders = pool.injector();
    let write = |status_name: &str| {
        let entry = Entry { answer: status_name.to_owned(), ..entry.clone() };
        journal.write(&entry).map_err(crate::internal)
    };
    let order = orders.take(&entry.call);
    if matches!(order, Some(Injection::HoldBefore | Injection::HoldAfter)) {
        write("Held")?;
    }
    if order == Some(Injection::HoldBefore) {
        orders.wait(&entry.call).await;
    }
    let result = match order {
        Some(Injection::Fail(code) | Injection::FailAlways(code)) => {
            Err(Status::new(Code::from_i32(code), "a test ordered it"))
        }
        _ => work(),
    };
    if order == Some(Injection::HoldAfter) {
        orders.wait(&entry.call).await;
    }
    let code = result.as_ref().map_or_else(Status::code, |_| Code::Ok);
    write(&format!("{code:?}"))?;
    result.map(Response::new)
}
