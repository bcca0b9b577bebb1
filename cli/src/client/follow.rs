//! Watches whose events are printed. They survive the loss of a server.

use super::Http;
use super::watch::{Watch, is_gone};
use crate::error::{Error, Result};
use futures::stream::BoxStream;
use futures::{Stream, StreamExt};
use serde_json::Value;
use std::time::Duration;

/// How many times an interrupted watch is retried: enough to outlast a leader election.
const WATCH_RETRIES: u32 = 30;
const WATCH_RETRY_DELAY: Duration = Duration::from_millis(500);

impl Http {
    /// Starts a watch that fails over to another server and resumes from its last revision. If that revision has
    /// expired, it continues with the objects that have changed since. `path` must not have a revision. With only one
    /// server, or without a revision, the watch ends when the server closes it.
    pub async fn follow(
        &self,
        path: &str,
        accept: &str,
        revision: String,
    ) -> Result<impl Stream<Item = Result<Value>> + use<>> {
        let watch = Watch::new(self, path, accept, revision);
        let follow = Follower { events: Some(watch.open().await?), watch, known: 0 };
        Ok(futures::stream::unfold(follow, |mut follow| async move {
            let event = follow.next().await?;
            Some((event, follow))
        }))
    }
}

/// See [`Http::follow`].
struct Follower {
    watch: Watch,
    /// After a restart, objects that have not changed since this revision are skipped.
    known: u64,
    events: Option<BoxStream<'static, Result<Value>>>,
}

impl Follower {
    /// Makes the next watch start without a revision, so that it sends all existing objects.
    fn restart(&mut self) {
        let revision = std::mem::take(&mut self.watch.revision);
        self.known = revision.parse().unwrap_or(0);
        self.watch.http.io.note(
            "Warning: the watch was interrupted for too long: objects that changed in the meantime follow, \
             but deletions are not shown",
        );
    }

    async fn next(&mut self) -> Option<Result<Value>> {
        let mut tries = 0;
        loop {
            let event = match &mut self.events {
                Some(events) => events.next().await,
                None => None,
            };
            let has_started = !self.watch.revision.is_empty() || self.known > 0;
            let may_resume =
                self.events.is_none() || self.watch.http.servers.urls().len() > 1 && has_started;
            match event {
                Some(Ok(event)) => {
                    if self.watch.advance(&event).is_none_or(|revision| revision > self.known) {
                        return Some(Ok(event));
                    }
                    continue;
                }
                Some(Err(e)) if is_gone(&e) && !self.watch.revision.is_empty() => self.restart(),
                Some(Err(Error::Unreachable(_))) | None if may_resume => {}
                end => return end,
            }
            self.events = None;
            // During a leader election, no server may be available.
            if tries > 0 {
                tokio::time::sleep(WATCH_RETRY_DELAY).await;
            }
            match self.watch.open().await {
                Err(e) if tries >= WATCH_RETRIES || !is_transient(&e) => return Some(Err(e)),
                events => {
                    self.events = events.ok();
                    tries += 1;
                }
            }
        }
    }
}

fn is_transient(e: &Error) -> bool {
    matches!(e, Error::Unreachable(_)) || e.status().is_some_and(|s| s.code == 503)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::JSON;
    use crate::io::Io;
    use http::{Request, Response};
    use kube::client::Body;
    use serde_json::json;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};

    /// A server whose history begins after revision 4. It rejects older watches with an HTTP error, or with an event
    /// and then one failed request.
    fn server_with_short_history(uses_http_error: bool) -> kube::Client {
        let is_down = Arc::new(AtomicBool::new(!uses_http_error));
        let send = move |request: Request<Body>| {
            let too_old = request.uri().query().is_some_and(|q| q.contains("resourceVersion=3"));
            let gone = json!({"kind": "Status", "status": "Failure", "reason": "Expired",
                "message": "too old resource version: 3 (4)", "code": 410});
            let event = |kind: &str, object: Value| json!({"type": kind, "object": object});
            let object = |name: &str, revision: &str| {
                event("ADDED", json!({"metadata": {"name": name, "resourceVersion": revision}}))
            };
            let (code, body) = match (too_old, uses_http_error) {
                (true, true) => (410, format!("{gone}\n")),
                (true, false) => (200, format!("{}\n", event("ERROR", gone))),
                (false, _) if is_down.swap(false, Ordering::Relaxed) => (503, String::new()),
                (false, _) => (200, format!("{}\n{}\n", object("new", "5"), object("old", "2"))),
            };
            let response = Response::builder().status(code).body(Body::from(body.into_bytes()));
            async move { response }
        };
        kube::Client::new(tower::service_fn(send), "default")
    }

    #[tokio::test]
    async fn expired_watch_resumes_with_changed_objects() {
        for uses_http_error in [true, false] {
            let (io, _, errors) = Io::memory("");
            let http = Http::new(server_with_short_history(uses_http_error), io, "https://h");
            let events = http.follow("/api/v1/pods?watch=true", JSON, "3".into()).await.unwrap();
            let events: Vec<Value> = events.map(Result::unwrap).collect().await;
            let names: Vec<&Value> =
                events.iter().map(|e| &e["object"]["metadata"]["name"]).collect();
            assert_eq!(names, ["new"]);
            assert!(errors.text().contains("interrupted for too long"), "{}", errors.text());
        }
    }
}
