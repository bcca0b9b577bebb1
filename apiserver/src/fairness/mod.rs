//! Flow control between users, so that one user's flood of requests slows only that user.
//!
//! Two resources are shared. [`seats`] limit the requests in flight, and so their memory. That alone does not keep
//! latency low, because most requests take microseconds and wait for a thread, not for a seat. So [`throttle`] limits
//! the threads that a heavy user occupies while other users are active.

pub mod heartbeats;
mod seats;
mod throttle;
pub mod turns;

use crate::config::ApiServerConfig;
use crate::http::body::Body;
use futures::{StreamExt, stream};
use http::{HeaderMap, HeaderName, HeaderValue, Response};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;
use rkube_api::{ApiError, Reason};
use seats::{SeatGuard, Seats};
use std::sync::Arc;
use std::time::{Duration, Instant};
use throttle::Throttle;

tokio::task_local! {
    /// The seat of the request that the current task serves.
    static PLACE: Arc<SeatGuard>;
}

/// Admits and throttles requests per user.
pub struct Fairness {
    seats: Arc<Seats>,
    throttle: Throttle,
    /// How long a request waits for a seat.
    queue_timeout: Duration,
    rejected: Family<[(&'static str, &'static str); 1], Counter>,
}

impl Fairness {
    pub fn new(config: &ApiServerConfig) -> Self {
        let threads = std::thread::available_parallelism().map_or(1, usize::from);
        Fairness {
            seats: Seats::new(config.limits.requests_in_flight, config.limits.requests_per_user),
            throttle: Throttle::new(threads.div_ceil(2), Instant::now()),
            queue_timeout: config.request_timeout / 4,
            rejected: Family::default(),
        }
    }

    /// The flow control metrics, under upstream's name.
    pub fn metrics(&self) -> Registry {
        let mut registry = Registry::default();
        let name = "apiserver_flowcontrol_rejected_requests";
        registry.register(name, "Requests rejected by flow control", self.rejected.clone());
        registry
    }

    /// Runs a request's handler once the user has a seat.
    ///
    /// # Errors
    ///
    /// 429, in which case the handler has not run.
    pub async fn serve(
        &self,
        user: &str,
        handler: impl Future<Output = Response<Body>> + Unpin,
    ) -> Result<Response<Body>, ApiError> {
        let arrival = self.seats.arrive(user).ok_or_else(|| self.reject("queue-full"))?;
        if let Some(call) = arrival.granted
            && tokio::time::timeout(self.queue_timeout, call).await.is_err()
        {
            return Err(self.reject("time-out"));
        }
        let place = Arc::new(arrival.place);
        let gate = self.throttle.gate(user, arrival.present, Instant::now());
        let response = PLACE.scope(Arc::clone(&place), gate.pass(handler)).await;
        // A long list is encoded while it is sent, so its body is throttled too.
        Ok(response.map(|body| match body {
            Body::Stream(pieces) => {
                let gated_pieces =
                    stream::unfold((pieces, gate, place), |(mut pieces, gate, place)| async {
                        let piece = gate.pass(pieces.next()).await?;
                        Some((piece, (pieces, gate, place)))
                    });
                Body::stream(gated_pieces.fuse())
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

/// Releases the current request's seat before it waits for another server. That server may call back, even as the same
/// user, and would otherwise wait for this seat.
pub fn release_seat() {
    // In-process requests have no seat.
    let _ = PLACE.try_with(|place| place.release_seat());
}

/// Adds the API Priority and Fairness headers, which let clients disable client-side throttling. The UIDs are nil,
/// because no FlowSchema or priority level is involved.
pub fn add_flow_control_headers(headers: &mut HeaderMap) {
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
    async fn seat_is_held_until_the_response_is_sent_and_waiting_times_out() {
        let mut config = ApiServerConfig::new("");
        config.limits.requests_in_flight = 1;
        config.request_timeout = Duration::ZERO;
        let fairness = Fairness::new(&config);
        let list = || fairness.serve("jane", ready(Response::new(Body::stream(stream::pending()))));
        let unsent = list().await.unwrap();
        assert_eq!(list().await.err().map(|error| error.code()), Some(429));
        drop(unsent);
        assert!(list().await.is_ok());
    }
}
