//! Fairness between users: one's flood is his own trouble.
//!
//! Two things are shared out. [`seats`] bound the requests in flight, and so the memory that they take.
//! That alone would keep nobody's answers quick: most requests need microseconds and wait for a thread, not
//! for a seat. So who presses on while others ask gets the threads only in [`turns`].

pub mod heartbeats;
mod seats;
mod turns;

use crate::config::ApiServerConfig;
use crate::http::body::Body;
use futures::{StreamExt, stream};
use http::{HeaderMap, HeaderName, HeaderValue, Response};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;
use rkube_api::{ApiError, Reason};
use seats::{Place, Seats};
use std::sync::Arc;
use std::time::{Duration, Instant};
use turns::Turns;

tokio::task_local! {
    /// Of the request that is being answered.
    static PLACE: Arc<Place>;
}

/// See the module.
pub struct Fairness {
    seats: Arc<Seats>,
    turns: Turns,
    /// How long a request waits for a seat.
    patience: Duration,
    rejected: Family<[(&'static str, &'static str); 1], Counter>,
}

impl Fairness {
    /// With nobody there.
    pub fn new(config: &ApiServerConfig) -> Self {
        let threads = std::thread::available_parallelism().map_or(1, usize::from);
        Fairness {
            seats: Seats::new(config.limits.requests_in_flight, config.limits.requests_per_user),
            turns: Turns::new(threads.div_ceil(2), Instant::now()),
            patience: config.request_timeout / 4,
            rejected: Family::default(),
        }
    }

    /// What is counted, under upstream's name.
    pub fn metrics(&self) -> Registry {
        let mut registry = Registry::default();
        let name = "apiserver_flowcontrol_rejected_requests";
        registry.register(name, "Requests rejected by flow control", self.rejected.clone());
        registry
    }

    /// Has a user's request answered when it is due.
    ///
    /// # Errors
    /// 429, and then nothing of it was done.
    pub async fn serve(
        &self,
        user: &str,
        answer: impl Future<Output = Response<Body>> + Unpin,
    ) -> Result<Response<Body>, ApiError> {
        let arrival = self.seats.arrive(user).ok_or_else(|| self.reject("queue-full"))?;
        if let Some(call) = arrival.call
            && tokio::time::timeout(self.patience, call).await.is_err()
        {
            return Err(self.reject("time-out"));
        }
        let place = Arc::new(arrival.place);
        let gate = self.turns.gate(user, arrival.present, Instant::now());
        let response = PLACE.scope(Arc::clone(&place), gate.pass(answer)).await;
        // A long list is made while it is sent.
        Ok(response.map(|body| match body {
            Body::Stream(pieces) => {
                let all =
                    stream::unfold((pieces, gate, place), |(mut pieces, gate, place)| async {
                        let piece = gate.pass(pieces.next()).await?;
                        Some((piece, (pieces, gate, place)))
                    });
                Body::stream(all.fuse())
            }
            whole => whole,
        }))
    }

    fn reject(&self, reason: &'static str) -> ApiError {
        self.rejected.get_or_create(&[("reason", reason)]).inc();
        let error =
            ApiError::new(Reason::TooManyRequests, "Too many requests, please try again later.");
        ApiError { retry_after_seconds: Some(1), ..error }
    }
}

/// Frees the seat of the request that is being answered, before it waits for another server: that one may
/// call back, even as the same user, and would wait for this very seat.
pub fn give_up_seat() {
    // Requests of this process have none.
    let _ = PLACE.try_with(|place| place.give_up_seat());
}

/// Adds the headers by which clients learn that they need not throttle themselves. Their UID is the nil
/// one, since no FlowSchema or priority level has a say.
pub fn announce(headers: &mut HeaderMap) {
    static NAMES: [HeaderName; 2] = [
        HeaderName::from_static("x-kubernetes-pf-flowschema-uid"),
        HeaderName::from_static("x-kubernetes-pf-prioritylevel-uid"),
    ];
    static NIL: HeaderValue = HeaderValue::from_static("00000000-0000-0000-0000-000000000000");
    for name in &NAMES {
        headers.insert(name, NIL.clone());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::ready;

    #[tokio::test]
    async fn a_seat_is_kept_until_the_answer_is_sent_and_not_waited_for_for_ever() {
        let mut config = ApiServerConfig::new("");
        (config.limits.requests_in_flight, config.request_timeout) = (1, Duration::ZERO);
        let fairness = Fairness::new(&config);
        let list = || fairness.serve("jane", ready(Response::new(Body::stream(stream::pending()))));
        let unsent = list().await.unwrap();
        assert_eq!(list().await.err().map(|error| error.code()), Some(429));
        drop(unsent);
        assert!(list().await.is_ok());
    }
}
