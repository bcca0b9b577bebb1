//! State shared between the store's handle and its threads.

use crate::error::StoreError;
use crate::member::{Leadership, Member};
use crate::memory::view::View;
use crate::metrics::Metrics;
use crate::status::{Progress, Status};
use crate::watch::history::History;
use parking_lot::{Mutex, RwLock};
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{Notify, watch};

/// Written by the driver thread and read by all threads.
pub(crate) struct Shared {
    pub(crate) view: RwLock<View>,
    pub(crate) history: Arc<History>,
    pub(crate) metrics: Metrics,
    pub(crate) status: Mutex<Status>,
    /// Reads need no ReadIndex, since this member leads and is the only voter: `view` has every
    /// write that was acknowledged.
    pub(crate) local_reads: AtomicBool,
    /// The revision of `view`.
    pub(crate) revision: watch::Sender<u64>,
    pub(crate) leadership: watch::Sender<Leadership>,
    pub(crate) members: watch::Sender<Vec<Member>>,
    /// Clients should use another member, see [`crate::Store::rejects_clients`].
    pub(crate) rejects_clients: watch::Sender<bool>,
    /// The configured tick length.
    pub(crate) tick: Mutex<Duration>,
    /// The ids of removed members.
    pub(crate) removed: RwLock<BTreeSet<u64>>,
    /// How far each member has replicated the log; empty unless this one leads.
    pub(crate) progress: Mutex<Vec<Progress>>,
    failure: OnceLock<StoreError>,
    failed: Notify,
}

impl Shared {
    pub(crate) fn new(view: View, history: Arc<History>, status: Status) -> Self {
        Self {
            view: RwLock::new(view),
            history,
            metrics: Metrics::default(),
            status: Mutex::new(status),
            local_reads: AtomicBool::new(false),
            revision: watch::Sender::default(),
            leadership: watch::Sender::default(),
            members: watch::Sender::default(),
            rejects_clients: watch::Sender::default(),
            tick: Mutex::new(crate::member::TICK),
            removed: RwLock::default(),
            progress: Mutex::default(),
            failure: OnceLock::new(),
            failed: Notify::new(),
        }
    }

    /// Records the error that stops the store. Only the first error is kept.
    pub(crate) fn fail(&self, error: StoreError) {
        tracing::error!(%error, "store failed and has stopped");
        let _ = self.failure.set(error);
        self.local_reads.store(false, Ordering::SeqCst);
        self.failed.notify_waiters();
    }

    /// Returns the error that stopped the store, if any.
    pub(crate) fn failure(&self) -> Option<StoreError> {
        self.failure.get().map(|cause| StoreError::Failed(Arc::new(cause.clone())))
    }

    /// Waits for [`Shared::fail`].
    pub(crate) async fn failed(&self) -> StoreError {
        loop {
            let mut notified = std::pin::pin!(self.failed.notified());
            // Register before checking, so that no notification is missed.
            notified.as_mut().enable();
            if let Some(failure) = self.failure() {
                return failure;
            }
            notified.await;
        }
    }
}
