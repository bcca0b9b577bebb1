//! Keeps the latest failed and slow requests of a site: see [`rkube_wire::requests`].

use parking_lot::Mutex;
use rkube_wire::requests::LoggedRequest;
use std::collections::VecDeque;

/// For each [`Trouble`].
const MAX_REQUESTS: usize = 50;

/// Why a request is logged. Each has its own limit, so that the 503s after a crash do not displace the request that caused it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trouble {
    /// The proxy has responded with 503.
    Rejected,
    /// The proxy has responded with another server error.
    Unanswered,
    /// The application has responded with a server error.
    Failed,
    Slow,
}

#[derive(Default)]
pub struct RequestLog(Mutex<[VecDeque<LoggedRequest>; 4]>);

impl RequestLog {
    pub fn add(&self, trouble: Trouble, request: LoggedRequest) {
        let latest = &mut self.0.lock()[trouble as usize];
        if latest.len() == MAX_REQUESTS {
            latest.pop_front();
        }
        latest.push_back(request);
    }

    /// In no order.
    pub fn read(&self) -> Vec<LoggedRequest> {
        self.0.lock().iter().flatten().cloned().collect()
    }
}
