//! Shares the in-flight request limit (seats) between users.
//!
//! A user gets another seat only while more seats are free than that user holds. So a single user gets half of them,
//! two users a third each, and some remain for the next user. A user's first seat is always granted, so that no user is
//! locked out.

use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use tokio::sync::oneshot;

/// Numbers requests in order of arrival.
type Ticket = u64;

/// The concurrency slots of a server, called seats as in API Priority and Fairness.
pub struct Seats {
    all: usize,
    /// The maximum number of seated and queued requests of one user.
    per_user: usize,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The users with at least one seated or queued request.
    users: HashMap<Arc<str>, User>,
    taken: usize,
    waiting: usize,
    last_ticket: Ticket,
}

#[derive(Default)]
struct User {
    present: usize,
    seated: BTreeSet<Ticket>,
    waiting: BTreeMap<Ticket, oneshot::Sender<()>>,
}

/// A request that was seated or queued.
pub struct Arrival {
    pub place: SeatGuard,
    /// Signals when a queued request gets a seat. `None` if it got one immediately.
    pub granted: Option<oneshot::Receiver<()>>,
    /// The number of the user's requests that are now seated or queued.
    pub present: usize,
}

/// A request's seat or its position in the queue. Dropping the guard releases it.
pub struct SeatGuard {
    seats: Arc<Seats>,
    user: Arc<str>,
    ticket: Ticket,
}

impl Seats {
    pub fn new(all: usize, per_user: usize) -> Arc<Self> {
        Arc::new(Seats { all, per_user, state: Mutex::default() })
    }

    /// Seats or queues a request. Returns `None` if the user is at the per-user limit.
    pub fn arrive(self: &Arc<Self>, name: &str) -> Option<Arrival> {
        let name = Arc::<str>::from(name);
        let state = &mut *self.state.lock();
        let user = state.users.entry(Arc::clone(&name)).or_default();
        if user.present >= self.per_user {
            return None;
        }
        user.present += 1;
        state.last_ticket += 1;
        let ticket = state.last_ticket;
        let granted = if self.has_one_for(user, state.taken) {
            user.seated.insert(ticket);
            state.taken += 1;
            None
        } else {
            let (caller, call) = oneshot::channel();
            user.waiting.insert(ticket, caller);
            state.waiting += 1;
            Some(call)
        };
        let place = SeatGuard { seats: Arc::clone(self), user: name, ticket };
        Some(Arrival { place, granted, present: user.present })
    }

    fn has_one_for(&self, user: &User, taken: usize) -> bool {
        user.seated.is_empty() || user.seated.len() + taken < self.all
    }

    /// Seats queued requests, starting with the oldest request of the user who holds the fewest seats.
    fn dispatch(&self, state: &mut State) {
        while state.waiting > 0 {
            let users = state.users.values_mut();
            let due = users
                .filter(|user| !user.waiting.is_empty() && self.has_one_for(user, state.taken));
            let next =
                due.min_by_key(|user| (user.seated.len(), user.waiting.keys().next().copied()));
            let Some(user) = next else { return };
            let Some((ticket, caller)) = user.waiting.pop_first() else { return };
            user.seated.insert(ticket);
            state.taken += 1;
            state.waiting -= 1;
            // If the receiver is gone, its request is about to drop its guard.
            let _ = caller.send(());
        }
    }
}

impl SeatGuard {
    /// Releases the seat while the request continues. It still counts towards its user's limit.
    pub fn release_seat(&self) {
        self.vacate(&mut self.seats.state.lock());
    }

    fn vacate(&self, state: &mut State) {
        let Some(user) = state.users.get_mut(&self.user) else { return };
        if user.seated.remove(&self.ticket) {
            state.taken -= 1;
            self.seats.dispatch(state);
        } else if user.waiting.remove(&self.ticket).is_some() {
            state.waiting -= 1;
        }
    }
}

impl Drop for SeatGuard {
    fn drop(&mut self) {
        let mut state = self.seats.state.lock();
        self.vacate(&mut state);
        let Some(user) = state.users.get_mut(&self.user) else { return };
        user.present -= 1;
        if user.present == 0 {
            state.users.remove(&self.user);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn is_seated(arrival: &Arrival) -> bool {
        arrival.granted.as_ref().is_none_or(|call| !call.is_empty())
    }

    #[test]
    fn flooding_users_share_seats_and_leave_some_for_others() {
        let seats = Seats::new(12, 20);
        let flood = |user| std::iter::from_fn(|| seats.arrive(user)).collect::<Vec<_>>();
        let seated = |all: &[Arrival]| all.iter().take_while(|a| is_seated(a)).count();
        let mut first = flood("first");
        let second = flood("second");
        assert_eq!((first.len(), seated(&first), seated(&second)), (20, 6, 3));
        first.drain(..6);
        assert_eq!((seated(&first), seated(&second)), (4, 4));
        assert_eq!(seated(&flood("third")), 2);
    }

    proptest! {
        #[test]
        fn requests_never_wait_needlessly_and_seats_never_leak(
            steps in prop::collection::vec((0..4, 0..60usize), 0..80),
        ) {
            let seats = Seats::new(5, 8);
            let mut here = Vec::<Arrival>::new();
            for (step, n) in steps {
                match (step, n.checked_rem(here.len())) {
                    (0, Some(at)) => drop(here.remove(at)),
                    (1, Some(at)) if is_seated(&here[at]) => here[at].place.release_seat(),
                    _ => here.extend(seats.arrive(["a", "b", "c"][n % 3])),
                }
                let state = seats.state.lock();
                for user in state.users.values() {
                    prop_assert!(user.seated.len() <= 3);
                    prop_assert!(user.waiting.is_empty() || !seats.has_one_for(user, state.taken));
                }
            }
            drop(here);
            let state = seats.state.lock();
            prop_assert_eq!((state.users.len(), state.taken, state.waiting), (0, 0, 0));
        }
    }
}
