//! Queues the requests that authorization denies to pods, for `server/events.rs` to record as events.
//!
//! The denied client chooses the text and the rate, so both are limited here, before the queue.

use crate::authz::Attributes;
use crate::identity::Identity;
use parking_lot::Mutex;
use rkube_wire::diagnostics::Denial;
use std::collections::HashMap;
use std::hash::BuildHasher;
use std::time::{Duration, Instant};
use tokio::sync::mpsc;

const QUEUE_CAPACITY: usize = 256;
/// The minimum time between two writes of the same denial.
const REPEAT_INTERVAL: Duration = Duration::from_secs(60);
/// How long a denial counts toward the limits after its last write.
const TRACKING_DURATION: Duration = Duration::from_secs(600);
const MAX_DENIALS_PER_POD: usize = 16;
const MAX_PODS: usize = 4096;
/// The length of the longest valid object name.
const MAX_FIELD_CHARS: usize = 253;

/// A denial to record.
#[derive(Debug, PartialEq, Eq)]
pub struct Denied {
    pub namespace: String,
    pub pod: String,
    pub uid: String,
    pub denial: Denial,
    /// The number of such requests since the last write.
    pub count: u32,
}

struct Tracked {
    queued: Instant,
    /// The number of requests since then.
    skipped: u32,
}

/// The denials of one member.
pub struct Denials {
    /// By the pod's UID, then by a hash of the denial.
    recent: Mutex<HashMap<String, HashMap<u64, Tracked>>>,
    sender: mpsc::Sender<Denied>,
    receiver: tokio::sync::Mutex<mpsc::Receiver<Denied>>,
}

impl Default for Denials {
    fn default() -> Self {
        let (sender, receiver) = mpsc::channel(QUEUE_CAPACITY);
        Denials { recent: Mutex::default(), sender, receiver: receiver.into() }
    }
}

impl Denials {
    /// Queues a denied request if its token is bound to a pod and the limits allow it. Never blocks.
    pub fn report(&self, identity: &Identity, request: &Attributes<'_>) {
        if let Some(denied) = denied(identity, request) {
            self.enqueue(denied, Instant::now());
        }
    }

    /// Waits for the next denial to record.
    pub async fn next(&self) -> Option<Denied> {
        self.receiver.lock().await.recv().await
    }

    /// Stops tracking the denials that have not recurred.
    pub fn evict_expired(&self, now: Instant) {
        self.recent.lock().retain(|_, denials| {
            denials.retain(|_, tracked| now.duration_since(tracked.queued) < TRACKING_DURATION);
            !denials.is_empty()
        });
    }

    fn enqueue(&self, mut denied: Denied, now: Instant) {
        let mut recent = self.recent.lock();
        let hash = recent.hasher().hash_one(&denied.denial);
        if recent.len() >= MAX_PODS && !recent.contains_key(&denied.uid) {
            return;
        }
        let denials = recent.entry(denied.uid.clone()).or_default();
        let is_full = denials.len() >= MAX_DENIALS_PER_POD;
        match denials.get_mut(&hash) {
            Some(tracked) if now.duration_since(tracked.queued) < REPEAT_INTERVAL => {
                tracked.skipped = tracked.skipped.saturating_add(1);
                return;
            }
            Some(tracked) => denied.count = tracked.skipped.saturating_add(1),
            None if is_full => return,
            None => {}
        }
        if self.sender.try_send(denied).is_ok() {
            denials.insert(hash, Tracked { queued: now, skipped: 0 });
        }
    }
}

fn denied(identity: &Identity, request: &Attributes<'_>) -> Option<Denied> {
    let (namespace, account) =
        identity.user.strip_prefix("system:serviceaccount:")?.split_once(':')?;
    let extra = |key: &str| identity.extra.get(key)?.first().cloned();
    Some(Denied {
        namespace: namespace.to_owned(),
        pod: extra("authentication.kubernetes.io/pod-name")?,
        uid: extra("authentication.kubernetes.io/pod-uid")?,
        denial: Denial {
            service_account: sanitized(account),
            verb: sanitized(request.verb),
            group: sanitized(request.group),
            resource: sanitized(request.resource),
            subresource: sanitized(request.subresource),
            name: sanitized(request.name),
            namespace: sanitized(request.namespace),
            path: if request.is_resource { String::new() } else { sanitized(request.path) },
        },
        count: 1,
    })
}

/// Replaces every character that could act on a terminal or in a shell.
fn sanitized(text: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-._:/@".contains(c);
    text.chars().take(MAX_FIELD_CHARS).map(|c| if is_plain(c) { c } else { '?' }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn get(uid: &str, name: &str) -> Denied {
        let denial = Denial { name: name.into(), ..Denial::default() };
        Denied { namespace: "n".into(), pod: "p".into(), uid: uid.into(), denial, count: 1 }
    }

    fn counts(denials: &Denials) -> Vec<u32> {
        let mut receiver = denials.receiver.try_lock().unwrap();
        std::iter::from_fn(|| receiver.try_recv().ok()).map(|denied| denied.count).collect()
    }

    #[test]
    fn repeated_denial_is_queued_once_per_interval() {
        let denials = Denials::default();
        let now = Instant::now();
        (0..5).for_each(|_| denials.enqueue(get("u", "a"), now));
        denials.enqueue(get("u", "a"), now + REPEAT_INTERVAL);
        assert_eq!(counts(&denials), [1, 5]);
    }

    #[test]
    fn one_pod_cannot_fill_the_queue() {
        let denials = Denials::default();
        let now = Instant::now();
        (0..1000).for_each(|name| denials.enqueue(get("noisy", &name.to_string()), now));
        denials.enqueue(get("quiet", "a"), now);
        assert_eq!(counts(&denials).len(), MAX_DENIALS_PER_POD + 1);
        denials.evict_expired(now + TRACKING_DURATION);
        denials.enqueue(get("noisy", "new"), now + TRACKING_DURATION);
        assert_eq!(counts(&denials), [1]);
    }

    #[test]
    fn text_is_plain_and_short() {
        assert_eq!(sanitized("system:a-b\u{1b}[2J\n$(x)\u{202e}"), "system:a-b??2J???x??");
        assert_eq!(sanitized(&"x".repeat(9999)).len(), MAX_FIELD_CHARS);
    }
}
