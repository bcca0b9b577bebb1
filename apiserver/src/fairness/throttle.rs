//! Limits the CPU time of heavy users.
//!
//! The runtime runs tasks in order, so a request would wait behind all requests of a flood. Instead, those requests
//! wait at their user's [`Gate`], and the runtime sees only a few of them at a time.
//!
//! A turn lasts one poll of the request's task. No turn is held while the task waits for the disk, its client or a
//! webhook, so writes still share their syncs and turns cannot deadlock. Light users, and a user who is the only active
//! one, are not throttled.

use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;

/// A user is heavy if they have more concurrent requests than the gate's width, or are more than `BURST_WINDOW` ahead
/// of one request per `REQUEST_INTERVAL`.
const REQUEST_INTERVAL: Duration = Duration::from_millis(2);
const BURST_WINDOW: Duration = Duration::from_millis(100);
/// How long a user counts as active after a request.
const ACTIVE_WINDOW: Duration = Duration::from_secs(2);

/// The active users and their gates.
pub struct Throttle {
    /// How many threads a throttled user may occupy.
    width: usize,
    state: Mutex<State>,
}

struct State {
    users: HashMap<String, User>,
    swept: Instant,
}

struct User {
    seen: Instant,
    /// When the user's requests would have ended at one per `REQUEST_INTERVAL`.
    due: Instant,
    turns: Arc<Semaphore>,
}

/// Makes a throttled request acquire a turn for each poll. Does nothing for other requests.
pub struct Gate(Option<Arc<Semaphore>>);

impl Throttle {
    pub fn new(width: usize, now: Instant) -> Self {
        Throttle { width, state: Mutex::new(State { users: HashMap::new(), swept: now }) }
    }

    /// The gate for a new request of a user who has `present` concurrent requests.
    pub fn gate(&self, name: &str, present: usize, now: Instant) -> Gate {
        let mut state = self.state.lock();
        if now > state.swept + ACTIVE_WINDOW / 2 {
            state.users.retain(|_, user| {
                now < user.seen + ACTIVE_WINDOW || Arc::strong_count(&user.turns) > 1
            });
            state.swept = now;
        }
        let others_active = state.users.len() > 1;
        let Some(user) = state.users.get_mut(name) else {
            let turns = Arc::new(Semaphore::new(self.width));
            state.users.insert(name.into(), User { seen: now, due: now, turns });
            return Gate(None);
        };
        user.seen = now;
        user.due = (user.due + REQUEST_INTERVAL).clamp(now, now + 2 * BURST_WINDOW);
        let is_heavy = present > self.width || user.due > now + BURST_WINDOW;
        Gate((is_heavy && others_active).then(|| Arc::clone(&user.turns)))
    }
}

impl Gate {
    /// Runs a future, acquiring a turn for each poll.
    pub async fn pass<F: Future + Unpin>(&self, mut work: F) -> F::Output {
        let Some(turns) = &self.0 else { return work.await };
        loop {
            let turn = Arc::clone(turns).acquire_owned().await;
            // Yield while holding the turn, so that other users' requests run first and this user's queue behind it.
            tokio::task::yield_now().await;
            if let Poll::Ready(output) = futures::poll!(&mut work) {
                // The caller still has to encrypt and send the response. A spawned task releases the turn once this
                // task yields.
                tokio::spawn(async move { drop(turn) });
                return output;
            }
            drop(turn);
            // The inner future has registered the waker.
            futures::pending!();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::pin::pin;
    use tokio::sync::Barrier;
    use tokio::task::JoinSet;

    #[test]
    fn heavy_user_is_throttled_only_while_others_are_active() {
        let start = Instant::now();
        let turns = Throttle::new(1, start);
        let is_gated = |user, present, millis| {
            turns.gate(user, present, start + Duration::from_millis(millis)).0.is_some()
        };
        assert!((0..10_000).all(|_| !is_gated("flood", 64, 0)), "alone");
        assert!((0..10).all(|_| !is_gated("jane", 1, 0)), "light user");
        assert!(is_gated("flood", 1, 0), "high request rate");
        assert!(!is_gated("flood", 1, 500), "rate has dropped");
        assert!(is_gated("flood", 2, 1900), "high concurrency");
        assert!(!is_gated("flood", 64, 3000), "alone again");
    }

    /// Runs on one thread, where the order is deterministic.
    #[tokio::test]
    async fn request_runs_before_earlier_requests_of_a_throttled_user() {
        let turns = Arc::new(Semaphore::new(1));
        let order = Arc::new(Mutex::new(Vec::new()));
        let flood = (0..50).map(|_| ("flood", Gate(Some(Arc::clone(&turns)))));
        let requests = flood.chain([("jane", Gate(None))]).map(|(user, gate)| {
            let order = Arc::clone(&order);
            async move { gate.pass(pin!(async { order.lock().push(user) })).await }
        });
        requests.collect::<JoinSet<_>>().join_all().await;
        let order = order.lock();
        assert!(order.len() == 51 && order[..2].contains(&"jane"), "{order:?}");
    }

    #[tokio::test]
    async fn pending_request_holds_no_turn() {
        let gate = Gate(Some(Arc::new(Semaphore::new(1))));
        let both = Barrier::new(2);
        let meet = || gate.pass(Box::pin(both.wait()));
        let met = futures::future::join(meet(), meet());
        tokio::time::timeout(Duration::from_secs(60), met).await.unwrap();
    }
}
