//! The connection on whose behalf a thread works: its cancellation and its progress reports.

use crate::context::Context;
use crate::storage::tree::Change;
use anyhow::{Context as _, Result};
use rkube_streaming::link::{Frame, Sender};
use rkube_wire::volumes::size_text;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::OwnedMutexGuard;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
const CANCELLED: &str = "the operation was cancelled";

pub struct Session {
    pub context: Arc<Context>,
    pub to: Sender,
    pub runtime: tokio::runtime::Handle,
}

impl Session {
    /// Fails once the member has closed the connection.
    pub fn check(&self) -> io::Result<()> {
        if self.to.closed.is_cancelled() { Err(io::Error::other(CANCELLED)) } else { Ok(()) }
    }

    /// Blocks until a future is complete or the connection closes.
    pub fn wait<T>(&self, work: impl Future<Output = T>) -> Result<T> {
        self.runtime.block_on(self.to.closed.run_until_cancelled(work)).context(CANCELLED)
    }

    /// Serializes the pauses and the backups of a namespace, including those of a member that has just died.
    pub fn lock(&self, namespace: &str) -> Result<OwnedMutexGuard<()>> {
        self.wait(self.context.writing.acquire(&format!("copies/{namespace}")))
    }

    pub fn progress(&self, text: impl Into<String>) -> io::Result<()> {
        self.to.blocking_send(Frame::Progress(text.into()))
    }

    pub fn warn(&self, text: String) -> io::Result<()> {
        self.to.blocking_send(Frame::Warning(text))
    }

    pub fn meter(&self, step: &'static str) -> Meter<'_> {
        Meter { session: self, step, bytes: 0, reported: None }
    }
}

/// Reports how much has been copied.
pub struct Meter<'a> {
    session: &'a Session,
    step: &'static str,
    bytes: u64,
    reported: Option<Instant>,
}

impl Meter<'_> {
    pub fn count(&mut self, change: &Change) -> io::Result<()> {
        if self.reported.is_none_or(|time| time.elapsed() >= PROGRESS_INTERVAL) {
            self.reported = Some(Instant::now());
            self.session.progress(format!("{}: {}", self.step, size_text(self.bytes)))?;
        }
        if let Change::Extent { length, .. } = change {
            self.bytes += length;
        }
        self.session.check()
    }
}
