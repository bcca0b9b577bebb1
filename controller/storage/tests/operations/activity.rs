//! Detects that the tasks of a single-threaded runtime wait only for timers.

use rkube_apiserver::{ApiServer, Identity};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use tokio::sync::Notify;
use tower::ServiceExt;

/// Each lets the runtime poll up to 61 tasks.
const QUIET_YIELDS: usize = 20;

/// The requests to an API server. Only they wait for other threads.
#[derive(Default)]
pub struct Activity {
    started: AtomicUsize,
    ended: AtomicUsize,
    has_ended: Notify,
}

struct Request(Arc<Activity>);

impl Drop for Request {
    fn drop(&mut self) {
        self.0.ended.fetch_add(1, Relaxed);
        self.0.has_ended.notify_one();
    }
}

impl Activity {
    /// A client whose requests count.
    pub fn client(self: &Arc<Self>, server: &ApiServer) -> kube::Client {
        let activity = self.clone();
        let local = server.local(Identity::component("rkube-volumes"));
        let send = move |request: http::Request<kube::client::Body>| {
            activity.started.fetch_add(1, Relaxed);
            let counted = Request(activity.clone());
            let response = local.clone().oneshot(request);
            async move {
                let _counted = counted;
                response.await
            }
        };
        kube::Client::new(tower::service_fn(send), "default")
    }

    pub async fn await_idle(&self) {
        loop {
            while self.ended.load(Relaxed) < self.started.load(Relaxed) {
                self.has_ended.notified().await;
            }
            let started = self.started.load(Relaxed);
            for _ in 0..QUIET_YIELDS {
                tokio::task::yield_now().await;
            }
            if self.started.load(Relaxed) == started {
                return;
            }
        }
    }
}
