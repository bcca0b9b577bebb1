//! A watch that continues after its last event when its connection has ended.

use super::{Http, escape};
use crate::error::{Error, Result};
use futures::StreamExt;
use futures::stream::BoxStream;
use serde_json::Value;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// Prevents a busy loop if the server closes each watch immediately.
const MIN_WATCH_INTERVAL: Duration = Duration::from_secs(1);

impl Http {
    /// Passes on the changes of a collection after the revision of a list, across connections that the server closes.
    /// Returns when the revision has expired, so that the caller must list again. `path` may have a query.
    pub async fn changes(
        &self,
        path: &str,
        accept: &str,
        revision: String,
        mut on_event: impl FnMut(Value) -> Result<()>,
    ) -> Result<()> {
        let separator = if path.contains('?') { '&' } else { '?' };
        let path = format!("{path}{separator}watch=true&allowWatchBookmarks=true");
        let mut watch = Watch::new(self, &path, accept, revision);
        loop {
            let started = Instant::now();
            let ended = async {
                let mut events = watch.open().await?;
                while let Some(event) = events.next().await.transpose()? {
                    watch.advance(&event);
                    if event["type"] != "BOOKMARK" {
                        on_event(event)?;
                    }
                }
                Ok(())
            };
            let can_resume = match ended.await {
                Ok(()) => !watch.revision.is_empty(),
                Err(error) if is_gone(&error) => false,
                Err(error) => return Err(error),
            };
            sleep_until(started + MIN_WATCH_INTERVAL).await;
            if !can_resume {
                return Ok(());
            }
        }
    }
}

/// The request of a watch, and how far its events have been read.
pub(super) struct Watch {
    pub http: Http,
    path: String,
    accept: String,
    /// The newest revision that was seen. If it is empty, the watch begins with all existing objects.
    pub revision: String,
}

impl Watch {
    /// `path` has the query of a watch, without a revision.
    pub fn new(http: &Http, path: &str, accept: &str, revision: String) -> Self {
        Watch { http: http.clone(), path: path.into(), accept: accept.into(), revision }
    }

    pub async fn open(&self) -> Result<BoxStream<'static, Result<Value>>> {
        let path = match self.revision.as_str() {
            "" => self.path.clone(),
            revision => format!("{}&resourceVersion={}", self.path, escape(revision)),
        };
        Ok(self.http.watch(&path, &self.accept).await?.boxed())
    }

    /// Records the event's revision as the point to resume from, and returns it if it is a number.
    pub fn advance(&mut self, event: &Value) -> Option<u64> {
        let revision = revision_of(&event["object"])?;
        let number = revision.parse::<u64>().ok();
        // A watch without a revision first sends all objects in name order, so revisions may decrease.
        if number.zip(self.revision.parse::<u64>().ok()).is_none_or(|(new, old)| new > old) {
            self.revision = revision;
        }
        number
    }
}

/// The revision of an object, or of a table of one row.
fn revision_of(object: &Value) -> Option<String> {
    let of = |object: &Value| object["metadata"]["resourceVersion"].as_str().map(str::to_owned);
    of(object).filter(|r| !r.is_empty()).or_else(|| of(&object["rows"][0]["object"]))
}

/// Whether the error reports that a watch's revision has expired (410 Gone).
pub(super) fn is_gone(e: &Error) -> bool {
    e.is_gone()
}
