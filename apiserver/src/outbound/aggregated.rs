//! What a member keeps of the servers behind it.

use super::front_proxy::FrontProxy;
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::time::{Duration, Instant};

/// How long an answer about what a server serves is good.
pub const GOOD_FOR: Duration = Duration::from_secs(15);

/// What a member keeps of the servers behind it.
#[derive(Default)]
pub struct Aggregation {
    /// The certificate that is shown to them.
    pub front_proxy: FrontProxy,
    /// The resources that they serve.
    pub lists: Answers,
    /// Their documents of OpenAPI v2.
    pub swaggers: Answers,
}

impl Aggregation {
    /// Forgets answers that are of no use any more.
    pub fn forget_old(&self) {
        for answers in [&self.lists, &self.swaggers] {
            answers.lock().retain(|_, (at, _)| at.elapsed() < GOOD_FOR);
        }
    }
}

/// What servers answered, by APIService, and when.
pub type Answers = Mutex<HashMap<String, (Instant, Bytes)>>;
