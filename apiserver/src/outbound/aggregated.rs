//! A member's state for aggregated API servers: its client certificate and cached documents.

use super::front_proxy::FrontProxy;
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::time::{Duration, Instant};

/// How long a discovery or OpenAPI document of an aggregated server is cached.
pub const GOOD_FOR: Duration = Duration::from_secs(15);

#[derive(Default)]
pub struct Aggregation {
    /// The client certificate presented to aggregated servers.
    pub front_proxy: FrontProxy,
    /// Their cached resource lists.
    pub lists: Answers,
    /// Their cached OpenAPI v2 documents.
    pub swaggers: Answers,
}

impl Aggregation {
    /// Evicts expired documents.
    pub fn forget_old(&self) {
        for answers in [&self.lists, &self.swaggers] {
            answers.lock().retain(|_, (at, _)| at.elapsed() < GOOD_FOR);
        }
    }
}

/// Cached documents with their fetch times, by APIService name.
pub type Answers = Mutex<HashMap<String, (Instant, Bytes)>>;
