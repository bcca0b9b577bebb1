//! Whether this member can say what is new: one timer for all watches, which end when it has heard
//! of no leader for [`MAX_LEADER_SILENCE`], or can't keep what it hears, so that their clients go
//! on elsewhere.

use rkube_store::MAX_LEADER_SILENCE;
use std::time::Duration;
use tokio::sync::watch;

/// Tells everybody whether this member is in touch with a leader.
pub struct Contact {
    lost: watch::Sender<bool>,
    /// The longest silence that counts as being in touch.
    most: Duration,
}

impl Default for Contact {
    /// In touch until [`Contact::keep`] finds otherwise.
    fn default() -> Self {
        Contact::within(MAX_LEADER_SILENCE)
    }
}

impl Contact {
    fn within(most: Duration) -> Self {
        Contact { lost: watch::Sender::new(false), most }
    }

    /// Whether no leader was heard of for too long.
    pub fn is_lost(&self) -> bool {
        *self.lost.borrow()
    }

    /// To wait with ([`lost`]).
    pub fn subscribe(&self) -> watch::Receiver<bool> {
        self.lost.subscribe()
    }

    /// Says that contact is lost or regained, whatever was heard.
    #[cfg(test)]
    pub fn set_lost(&self, lost: bool) {
        self.lost.send_replace(lost);
    }

    /// Keeps it true. `silence` says how long ago a leader was heard of, `refuses_clients` whether what
    /// is heard finds no room here.
    pub async fn follow(
        &self,
        silence: impl Fn() -> Duration,
        mut refuses_clients: watch::Receiver<bool>,
    ) {
        // The shortest and, while out of touch, the only pause between two looks.
        let least = self.most / 40;
        loop {
            let silence = silence();
            let starved = *refuses_clients.borrow_and_update();
            let lost = starved || silence >= self.most;
            let changed = self.lost.send_if_modified(|was| std::mem::replace(was, lost) != lost);
            if changed {
                tracing::warn!(lost, ?silence, starved, "leader contact lost or regained");
            }
            // Whatever is heard until then moves the end further away, so this is no polling.
            let pause = if lost { least } else { self.most.saturating_sub(silence).max(least) };
            tokio::select! {
                () = tokio::time::sleep(pause) => {}
                Ok(()) = refuses_clients.changed() => {}
            }
        }
    }
}

/// Waits until no leader was heard of for too long.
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
    async fn contact_is_lost_in_time_and_comes_back() {
        let most = Duration::from_millis(400);
        let heard = Arc::new(Mutex::new(Instant::now()));
        let contact = Arc::new(Contact::within(most));
        let (kept, last) = (Arc::clone(&contact), Arc::clone(&heard));
        let starved = watch::Sender::new(false);
        let refuses_clients = starved.subscribe();
        let keeper = tokio::spawn(async move {
            kept.follow(move || last.lock().elapsed(), refuses_clients).await
        });
        let start = Instant::now();
        lost(&mut contact.subscribe()).await;
        assert!(start.elapsed() >= most);
        *heard.lock() = Instant::now();
        contact.subscribe().wait_for(|lost| !lost).await.unwrap();
        assert!(!contact.is_lost());

        // A full disk ends it at once, while the leader is heard well.
        let most = Duration::from_secs(3600);
        let kept = Arc::new(Contact::within(most));
        let (contact, refuses_clients) = (Arc::clone(&kept), starved.subscribe());
        let other =
            tokio::spawn(async move { kept.follow(|| Duration::ZERO, refuses_clients).await });
        tokio::task::yield_now().await;
        starved.send_replace(true);
        lost(&mut contact.subscribe()).await;
        starved.send_replace(false);
        contact.subscribe().wait_for(|lost| !lost).await.unwrap();
        keeper.abort();
        other.abort();
    }
}
