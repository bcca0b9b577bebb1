//! The audit backends. A log that falls behind blocks new requests. A webhook that falls behind drops events, because
//! it may run in this cluster and need the API to recover.

use super::backlog::{Backlog, Line};
use super::log_file::LogFile;
use crate::outbound::webhook_client::{CallError, Target, WebhookClient};
use bytes::Bytes;
use jiff::Timestamp;
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// How long events accumulate after a webhook call, unless a batch fills up sooner.
const BATCH_INTERVAL: Duration = Duration::from_secs(1);
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// The delays in seconds between the attempts to send one batch.
const RETRY_DELAYS: [u64; 6] = [1, 2, 4, 8, 15, 30];

/// The log and webhook backends, each with its backlog.
pub struct Backends {
    log: Option<(Arc<Mutex<LogFile>>, Backlog)>,
    webhook: Option<(Target, Backlog)>,
    events: Counter,
    lost: Family<[(&'static str, &'static str); 1], Counter>,
}

impl Backends {
    pub fn new(log: Option<LogFile>, webhook: Option<Target>) -> Self {
        Backends {
            log: log.map(|file| (Arc::new(Mutex::new(file)), Backlog::default())),
            webhook: webhook.map(|target| (target, Backlog::default())),
            events: Counter::default(),
            lost: Family::default(),
        }
    }

    /// The audit metrics, under upstream's names.
    pub fn metrics(&self) -> Registry {
        let mut registry = Registry::default();
        registry.register("apiserver_audit_event", "Audit events generated", self.events.clone());
        registry.register(
            "apiserver_audit_error",
            "Audit events that could not be delivered to a backend",
            self.lost.clone(),
        );
        registry
    }

    /// Waits until the log has capacity for the events of another request.
    pub async fn wait_for_capacity(&self) {
        if let Some((_, backlog)) = &self.log {
            backlog.wait_for_capacity().await;
        }
    }

    pub fn send(&self, line: Line) {
        self.events.inc();
        if let Some((_, backlog)) = &self.log {
            backlog.push(Arc::clone(&line));
        }
        match &self.webhook {
            Some((_, backlog)) if backlog.is_full() => {
                self.record_dropped("webhook", 1, "the buffer is full")
            }
            Some((_, backlog)) => backlog.push(line),
            None => {}
        }
    }

    pub fn close(&self) {
        self.log.iter().for_each(|(_, backlog)| backlog.close());
        self.webhook.iter().for_each(|(_, backlog)| backlog.close());
    }

    /// Delivers events until the backlogs are closed and empty.
    pub async fn deliver(&self, client: &WebhookClient) {
        tokio::join!(self.to_log(), self.to_webhook(client));
    }

    async fn to_log(&self) {
        let Some((file, backlog)) = &self.log else { return };
        while let Some(batch) = backlog.next_batch().await {
            let file = Arc::clone(file);
            let events = batch.len();
            let write = move || file.lock().append(&(batch.join("\n") + "\n"), Timestamp::now());
            let written = tokio::task::spawn_blocking(write).await;
            if let Err(error) = written.unwrap_or_else(|panic| Err(panic.into())) {
                self.record_dropped("log", events, &error.to_string());
            }
        }
    }

    async fn to_webhook(&self, client: &WebhookClient) {
        let Some((target, backlog)) = &self.webhook else { return };
        while let Some(batch) = backlog.next_batch().await {
            let list = Bytes::from(format!(
                r#"{{"kind":"EventList","apiVersion":"audit.k8s.io/v1","metadata":{{}},"items":[{}]}}"#,
                batch.join(",")
            ));
            let mut delays = RETRY_DELAYS.into_iter().map(Duration::from_secs);
            while let Err(error) = client.fetch(target, Some(&list), CALL_TIMEOUT).await {
                let again = match delays.next() {
                    Some(pause) if is_retryable(&error) => {
                        timeout(pause, backlog.closed()).await.is_err()
                    }
                    _ => false,
                };
                if !again {
                    self.record_dropped("webhook", batch.len(), &error.to_string());
                    break;
                }
            }
            let _ = timeout(BATCH_INTERVAL, backlog.whole_batch()).await;
        }
    }

    fn record_dropped(&self, backend: &'static str, events: usize, why: &str) {
        self.lost.get_or_create(&[("plugin", backend)]).inc_by(events as u64);
        tracing::error!(backend, why, "failed to deliver audit events, dropping them");
    }
}

/// Whether the same call may succeed later.
fn is_retryable(error: &CallError) -> bool {
    matches!(error, CallError::Failed { .. } | CallError::Status { code: 429 | 500.., .. })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::access::Rotation;
    use crate::outbound::webhook_client::Credentials;
    use futures::FutureExt;

    #[tokio::test]
    async fn full_log_backlog_blocks_and_full_webhook_backlog_drops() {
        let dir = tempfile::tempdir().unwrap();
        let log = LogFile::open(&dir.path().join("log"), Rotation::default()).unwrap();
        let never_called = Target::at("http://localhost", "", Credentials::default()).unwrap();
        let backends = Backends::new(Some(log), Some(never_called));
        let line = Line::from("x".repeat(1 << 20));
        (0..18).for_each(|_| backends.send(Arc::clone(&line)));
        assert_eq!(backends.lost.get_or_create(&[("plugin", "webhook")]).get(), 2);
        let (_, backlog) = backends.log.as_ref().unwrap();
        for _ in 0..3 {
            assert!(backends.wait_for_capacity().now_or_never().is_none());
            assert_eq!(backlog.next_batch().await.unwrap().len(), 1);
        }
        assert!(backends.wait_for_capacity().now_or_never().is_some());
    }
}
