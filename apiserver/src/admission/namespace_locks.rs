//! Locks that serialize work per namespace.

use rkube_api::ApiError;
use std::hash::{DefaultHasher, Hash, Hasher};
use tokio::sync::{Semaphore, SemaphorePermit};

/// Namespaces share this many locks.
const LOCKS: usize = 64;

/// A lock for each namespace; some share one.
pub struct NamespaceLocks(Vec<Semaphore>);

impl Default for NamespaceLocks {
    fn default() -> Self {
        NamespaceLocks((0..LOCKS).map(|_| Semaphore::new(1)).collect())
    }
}

impl NamespaceLocks {
    /// Acquires the lock of a namespace. Never fails, because the semaphores are never closed.
    pub async fn of(&self, namespace: &str) -> Result<SemaphorePermit<'_>, ApiError> {
        let mut hasher = DefaultHasher::new();
        namespace.hash(&mut hasher);
        let at = (hasher.finish() % LOCKS as u64) as usize;
        self.0[at].acquire().await.map_err(ApiError::internal)
    }
}
