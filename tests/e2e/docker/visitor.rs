//! Requests a page of a site continuously, and keeps what it has received.

use crate::network::ingress::curl;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// A page, or the error of curl.
pub type Visit = Result<String, String>;

/// It stops when it is dropped.
pub struct Visitor {
    /// Locked during each request.
    visits: Arc<Mutex<Vec<Visit>>>,
    _stop: mpsc::Sender<()>,
}

impl Visitor {
    /// Requests `https://HOST/PATH` from the node with this address, with a pause between two requests.
    pub fn start(host: &str, path: &str, node: &str, pause: Duration) -> Self {
        let visits = Arc::<Mutex<Vec<Visit>>>::default();
        let shared = Arc::clone(&visits);
        let resolve = format!("{host}:443:{node}");
        let url = format!("https://{host}{path}");
        let (stop, stopped) = mpsc::channel();
        std::thread::spawn(move || {
            while stopped.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
                let mut visits = shared.lock().unwrap();
                let output = curl(&["-fk", "--noproxy", "*", "--resolve", &resolve, &url]);
                visits.push(if output.code == 0 { Ok(output.stdout) } else { Err(output.stderr) });
            }
        });
        Visitor { visits, _stop: stop }
    }

    /// Waits for the request in flight, and returns the visits since the last call.
    pub fn take(&self) -> Vec<Visit> {
        std::mem::take(&mut self.visits.lock().unwrap())
    }

    /// Asserts that there were visits since the last call, and that each has received one of the pages.
    #[track_caller]
    pub fn assert_received(&self, pages: &[&str]) {
        let visits = self.take();
        let is_right =
            |visit: &&Visit| visit.as_ref().is_ok_and(|page| pages.contains(&page.trim()));
        let wrong = Vec::from_iter(visits.iter().filter(|visit| !is_right(visit)));
        assert!(!visits.is_empty() && wrong.is_empty(), "of {} visits: {wrong:?}", visits.len());
    }
}
