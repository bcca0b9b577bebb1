//! The limits of plans, and the slots that bound how many run on a member at once.

use crate::identity::Identity;
use parking_lot::Mutex;
use rkube_api::{ApiError, Reason};
use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The limits of the plans on one member.
#[derive(Clone, Copy, Debug)]
pub struct PlanLimits {
    /// The maximum number of plans at once. Each has one thread, and each user has at most one.
    pub concurrent: usize,
    /// How long a new plan waits for a slot. It exceeds `idle_timeout`, so that an abandoned plan causes no error.
    pub queue_timeout: Duration,
    /// How long a plan lives without a request in flight.
    pub idle_timeout: Duration,
    /// How long a plan lives at most.
    pub lifetime: Duration,
    /// The maximum number of changes to objects, including those of controllers.
    pub writes: usize,
    /// The maximum total size of the JSON of those changes.
    pub bytes: usize,
}

impl Default for PlanLimits {
    fn default() -> Self {
        PlanLimits {
            concurrent: 2,
            queue_timeout: Duration::from_secs(20),
            idle_timeout: Duration::from_secs(15),
            lifetime: Duration::from_secs(120),
            writes: 50_000,
            bytes: 128 << 20,
        }
    }
}

/// Grants slots in the order of arrival. Only one request of each user waits among those of other users.
pub struct Slots {
    limits: PlanLimits,
    all: Arc<Semaphore>,
    by_user: Mutex<HashMap<String, Weak<Semaphore>>>,
}

/// The right to run a plan.
pub struct Slot {
    _permits: [OwnedSemaphorePermit; 2],
}

impl Slots {
    pub fn new(limits: PlanLimits) -> Self {
        let all = Arc::new(Semaphore::new(limits.concurrent));
        Slots { limits, all, by_user: Mutex::default() }
    }

    /// Waits for a slot. The waiting requests keep their seats in flow control, which bounds their number.
    ///
    /// # Errors
    /// 429 after the queue timeout.
    pub async fn acquire(&self, user: &Identity) -> Result<Slot, ApiError> {
        let own = self.semaphore_of(user);
        let acquire = async {
            let own = own.acquire_owned().await.ok()?;
            Some(Slot { _permits: [Arc::clone(&self.all).acquire_owned().await.ok()?, own] })
        };
        let slot = tokio::time::timeout(self.limits.queue_timeout, acquire).await;
        slot.ok().flatten().ok_or_else(|| {
            let message = format!(
                "too many plans: a server runs at most {} at once, and one for each user; try again later",
                self.limits.concurrent
            );
            let error = ApiError::new(Reason::TooManyRequests, message);
            ApiError { retry_after_seconds: Some(1), ..error }
        })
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

#[cfg(test)]
mod tests {
    use super::*;
    use futures::poll;
    use std::pin::pin;

    #[tokio::test]
    async fn queued_plans_of_one_tenant_do_not_starve_another() {
        let slots = Slots::new(PlanLimits { concurrent: 1, ..PlanLimits::default() });
        let [first, second, other] = ["a:one", "a:two", "b:one"]
            .map(|name| Identity::new(format!("system:serviceaccount:{name}"), []));
        let running = slots.acquire(&first).await.unwrap();
        let (mut second, mut other) = (pin!(slots.acquire(&second)), pin!(slots.acquire(&other)));
        assert!(poll!(&mut second).is_pending() && poll!(&mut other).is_pending());
        drop(running);
        assert!(poll!(&mut second).is_pending());
        drop(other.await.unwrap());
        assert!(second.await.is_ok());
    }
}
