//! A member's state for aggregated API servers: its client certificate and cached documents.

use super::front_proxy::FrontProxy;
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::time::{Duration, Instant};

/// How long a discovery or OpenAPI document of an aggregated server is cached.
pub const CACHE_TTL: Duration = Duration::from_secs(15);

#[derive(Default)]
pub struct Aggregation {
    /// The client certificate presented to aggregated servers.
    pub front_proxy: FrontProxy,
    /// Their cached resource lists.
    pub lists: DocumentCache,
    /// Their cached OpenAPI v2 documents.
    pub swaggers: DocumentCache,
}

impl Aggregation {
    /// Evicts expired documents.
    pub fn evict_expired(&self) {
        for cache in [&self.lists, &self.swaggers] {
            cache.lock().retain(|_, (at, _)| at.elapsed() < CACHE_TTL);
        }
    }
}

/// Cached documents with their fetch times, by APIService name.
pub type DocumentCache = Mutex<HashMap<String, (Instant, Bytes)>>;
