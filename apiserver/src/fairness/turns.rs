//! Shares a few slots for expensive work, such as plans and queries of the history, between tenants.

use crate::identity::Identity;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::{Arc, Weak};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Grants slots in the order of arrival. Each user holds or awaits at most one, and one more slot is reserved for
/// administrators.
pub struct Turns {
    shared: Arc<Semaphore>,
    reserved: Arc<Semaphore>,
    by_user: Mutex<HashMap<String, Weak<Semaphore>>>,
}

/// A user's place among the other users.
pub struct Place<'a> {
    turns: &'a Turns,
    own: OwnedSemaphorePermit,
}

/// A slot, which is released when it is dropped.
pub struct Turn {
    _permits: [OwnedSemaphorePermit; 2],
}

async fn permit(semaphore: &Arc<Semaphore>) -> OwnedSemaphorePermit {
    Arc::clone(semaphore).acquire_owned().await.expect("the semaphore is never closed")
}

impl Turns {
    pub fn new(slots: usize) -> Self {
        let shared = Arc::new(Semaphore::new(slots));
        let reserved = Arc::new(Semaphore::new(1));
        Turns { shared, reserved, by_user: Mutex::default() }
    }

    /// Waits until the user's earlier turns have ended.
    pub async fn queue(&self, user: &Identity) -> Place<'_> {
        Place { turns: self, own: permit(&self.semaphore_of(user)).await }
    }

    fn semaphore_of(&self, user: &Identity) -> Arc<Semaphore> {
        // The service accounts of a namespace count as one user, because its tenant can create any number of them.
        let account = user.user.strip_prefix("system:serviceaccount:");
        let name =
            account.and_then(|_| user.user.rsplit_once(':')).map_or(&*user.user, |(ns, _)| ns);
        let mut by_user = self.by_user.lock();
        by_user.retain(|_, semaphore| semaphore.strong_count() > 0);
        by_user.get(name).and_then(Weak::upgrade).unwrap_or_else(|| {
            let semaphore = Arc::new(Semaphore::new(1));
            by_user.insert(name.into(), Arc::downgrade(&semaphore));
            semaphore
        })
    }
}

impl Place<'_> {
    /// Waits for a slot.
    pub async fn turn(self, is_administrator: bool) -> Turn {
        let slot = tokio::select! {
            biased;
            slot = permit(&self.turns.reserved), if is_administrator => slot,
            slot = permit(&self.turns.shared) => slot,
        };
        Turn { _permits: [slot, self.own] }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::poll;
    use std::pin::pin;

    #[tokio::test]
    async fn one_tenant_starves_neither_another_nor_an_administrator() {
        let turns = Turns::new(1);
        let take = async |name: &str| {
            let user = Identity::new(format!("system:serviceaccount:{name}"), []);
            turns.queue(&user).await.turn(name == "ops:admin").await
        };
        let running = take("a:one").await;
        let mut second = pin!(take("a:two"));
        let mut other = pin!(take("b:one"));
        assert!(poll!(&mut second).is_pending() && poll!(&mut other).is_pending());
        assert!(poll!(pin!(take("ops:admin"))).is_ready());
        drop(running);
        assert!(poll!(&mut second).is_pending());
        drop(other.await);
        second.await;
    }
}
