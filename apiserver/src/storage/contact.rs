//! Tracks whether this member can serve current data, with one timer for all watches. Watches end when the member has
//! had no contact with a leader for [`MAX_LEADER_SILENCE`] or cannot persist the leader's entries, so that their
//! clients fail over to another member.

use rkube_store::MAX_LEADER_SILENCE;
use std::time::Duration;
use tokio::sync::watch;

/// Broadcasts whether this member is in contact with a leader.
pub struct Contact {
    lost: watch::Sender<bool>,
    /// The longest silence that still counts as contact.
    timeout: Duration,
}

impl Default for Contact {
    /// Starts in contact, until [`Contact::follow`] finds otherwise.
    fn default() -> Self {
        Contact::within(MAX_LEADER_SILENCE)
    }
}

impl Contact {
    fn within(timeout: Duration) -> Self {
        Contact { lost: watch::Sender::new(false), timeout }
    }

    /// Whether contact with the leader is lost.
    pub fn is_lost(&self) -> bool {
        *self.lost.borrow()
    }

    /// A receiver to pass to [`lost`].
    pub fn subscribe(&self) -> watch::Receiver<bool> {
        self.lost.subscribe()
    }

    /// Overrides the contact state.
    #[cfg(test)]
    pub fn set_lost(&self, lost: bool) {
        self.lost.send_replace(lost);
    }

    /// Keeps the state up to date. `silence` returns the time since the last contact with a leader. `rejects_clients`
    /// is true while this member has no disk space for the leader's entries.
    pub async fn follow(
        &self,
        silence: impl Fn() -> Duration,
        mut rejects_clients: watch::Receiver<bool>,
    ) {
        // The minimum interval between checks, which also applies while contact is lost.
        let min_interval = self.timeout / 40;
        loop {
            let silence = silence();
            let starved = *rejects_clients.borrow_and_update();
            let lost = starved || silence >= self.timeout;
            let changed = self.lost.send_if_modified(|was| std::mem::replace(was, lost) != lost);
            if changed {
                tracing::warn!(lost, ?silence, starved, "leader contact lost or regained");
            }
            // Sleep until contact could be lost at the earliest. Any message until then postpones that time, so this is
            // not polling.
            let delay = if lost {
                min_interval
            } else {
                self.timeout.saturating_sub(silence).max(min_interval)
            };
            tokio::select! {
                () = tokio::time::sleep(delay) => {}
                Ok(()) = rejects_clients.changed() => {}
            }
        }
    }
}

/// Waits until contact with the leader is lost.
pub async fn lost(contact: &mut watch::Receiver<bool>) {
    if contact.wait_for(|lost| *lost).await.is_err() {
        std::future::pending::<()>().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use parking_lot::Mutex;
    use std::sync::Arc;
    use std::time::Instant;

    #[tokio::test]
    async fn leader_contact_is_lost_after_the_timeout_and_recovers() {
        let timeout = Duration::from_millis(400);
        let start = Instant::now();
        let last_contact = Arc::new(Mutex::new(start));
        let contact = Arc::new(Contact::within(timeout));
        let kept = Arc::clone(&contact);
        let last = Arc::clone(&last_contact);
        let starved = watch::Sender::new(false);
        let rejects_clients = starved.subscribe();
        let keeper = tokio::spawn(async move {
            kept.follow(move || last.lock().elapsed(), rejects_clients).await
        });
        lost(&mut contact.subscribe()).await;
        assert!(start.elapsed() >= timeout);
        *last_contact.lock() = Instant::now();
        contact.subscribe().wait_for(|lost| !lost).await.unwrap();
        assert!(!contact.is_lost());

        // A full disk counts as lost contact at once, even while the leader is reachable.
        let long_timeout = Duration::from_secs(3600);
        let kept = Arc::new(Contact::within(long_timeout));
        let contact = Arc::clone(&kept);
        let rejects_clients = starved.subscribe();
        let other =
            tokio::spawn(async move { kept.follow(|| Duration::ZERO, rejects_clients).await });
        tokio::task::yield_now().await;
        starved.send_replace(true);
        lost(&mut contact.subscribe()).await;
        starved.send_replace(false);
        contact.subscribe().wait_for(|lost| !lost).await.unwrap();
        keeper.abort();
        other.abort();
    }
}
