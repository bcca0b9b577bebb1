//! Locks that serialize work per namespace.

use rkube_api::ApiError;
use std::hash::{DefaultHasher, Hash, Hasher};
use tokio::sync::{Semaphore, SemaphorePermit};

/// The number of lock stripes.
const LOCK_COUNT: usize = 64;

/// Per-namespace locks. They are striped, so several namespaces may share a lock.
pub struct NamespaceLocks(Vec<Semaphore>);

impl Default for NamespaceLocks {
    fn default() -> Self {
        NamespaceLocks((0..LOCK_COUNT).map(|_| Semaphore::new(1)).collect())
    }
}

impl NamespaceLocks {
    /// Acquires the lock of a namespace. Never fails, because the semaphores are never closed.
    pub async fn of(&self, namespace: &str) -> Result<SemaphorePermit<'_>, ApiError> {
        let mut hasher = DefaultHasher::new();
        namespace.hash(&mut hasher);
        let at = (hasher.finish() % LOCK_COUNT as u64) as usize;
        self.0[at].acquire().await.map_err(ApiError::internal)
    }
}
