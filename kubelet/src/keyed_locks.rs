//! Per-key asynchronous locks: operations on one key are serialized, while different keys run concurrently.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::OwnedMutexGuard;

/// One lock for each key that is held or awaited.
#[derive(Default)]
pub struct KeyedLocks(Mutex<BTreeMap<String, Arc<tokio::sync::Mutex<()>>>>);

impl KeyedLocks {
    /// Acquires the lock for `name`.
    pub async fn acquire(&self, name: &str) -> OwnedMutexGuard<()> {
        let mutex = {
            let mut locks = self.0.lock();
            locks.retain(|_, entry_lock| Arc::strong_count(entry_lock) > 1);
            locks.entry(name.to_owned()).or_default().clone()
        };
        mutex.lock_owned().await
    }
}
