//! Records the outcome of a request in its site's counters, and in its log if the request has failed or was slow.

use crate::client::Client;
use crate::forward::Delivery;
use crate::request_log::Trouble;
use crate::routing::{Routing, Running};
use crate::shares::Reservation;
use http::{Method, Response, StatusCode, Uri};
use rkube_api::text::shortened;
use rkube_wire::requests::{LoggedRequest, SLOW};
use std::sync::Arc;
use std::time::Instant;

/// The limit for each text of a logged request.
const MAX_TEXT_BYTES: usize = 200;

/// An extension of a server error that the proxy itself has generated.
#[derive(Clone)]
pub struct Cause(pub String);

/// One request. If it is dropped without a response, its client has disconnected.
pub struct Exchange {
    pub routing: Arc<Routing>,
    pub client: Client,
    /// The index of the Ingress or the route, once that is known.
    pub owner: Option<usize>,
    /// `None` if the site has used up its share.
    pub reservation: Option<Reservation>,
    method: Method,
    uri: Uri,
    began: Instant,
    has_response: bool,
}

impl Exchange {
    pub fn new(routing: Arc<Routing>, client: Client, method: Method, uri: Uri) -> Self {
        let began = Instant::now();
        Self {
            routing,
            client,
            owner: None,
            reservation: None,
            method,
            uri,
            began,
            has_response: false,
        }
    }

    pub fn finish<B>(&mut self, response: &Response<B>, has_access_log: bool) {
        self.has_response = true;
        let status = response.status();
        let took = self.began.elapsed();
        let counters = &self.routing.site(self.owner).counters;
        counters.count_response(status, took);
        if has_access_log {
            self.write_access_log(status);
        }
        let (trouble, reason) = match response.extensions().get() {
            Some(Cause(cause)) if status == StatusCode::SERVICE_UNAVAILABLE => {
                (Trouble::Rejected, cause.as_str())
            }
            Some(Cause(cause)) => (Trouble::Unanswered, cause.as_str()),
            None if status.is_server_error() => {
                (Trouble::Failed, "the application sent this status")
            }
            None if took >= SLOW => (Trouble::Slow, "the response was slow"),
            None => return,
        };
        let is_failure = match trouble {
            // Other rules of `why` explain a site without endpoints, which may have been stopped on purpose.
            Trouble::Rejected => self.reservation.is_none(),
            Trouble::Unanswered | Trouble::Failed => true,
            Trouble::Slow => false,
        };
        if is_failure {
            counters.count_failure();
        }
        self.log(trouble, Some(status), reason);
    }

    fn host(&self) -> &str {
        self.client.host.to_str().unwrap_or_default()
    }

    fn log(&self, trouble: Trouble, status: Option<StatusCode>, reason: &str) {
        let request = LoggedRequest {
            time: jiff::Timestamp::now(),
            node: String::new(),
            method: shortened(self.method.as_str(), MAX_TEXT_BYTES),
            host: shortened(self.host(), MAX_TEXT_BYTES),
            path: shortened(self.uri.path(), MAX_TEXT_BYTES),
            status: status.map(|status| status.as_u16()),
            milliseconds: self.began.elapsed().as_millis().try_into().unwrap_or(u64::MAX),
            pod: self.client.pod.get().cloned(),
            reason: shortened(reason, MAX_TEXT_BYTES),
        };
        self.routing.site(self.owner).log.add(trouble, request);
    }

    fn write_access_log(&self, status: StatusCode) {
        let ingress = self.owner.and_then(|owner| self.routing.table.owners().nth(owner));
        let ingress = ingress.map(|(namespace, name)| format!("{namespace}/{name}"));
        let client = self.client.ip;
        let method = &self.method;
        let host = self.host();
        let path = self.uri.path();
        let status = status.as_u16();
        let seconds = self.began.elapsed().as_secs_f64();
        tracing::info!(target: "ingress", %client, %method, host, path, status, seconds, ingress);
    }
}

impl Drop for Exchange {
    fn drop(&mut self) {
        if !self.has_response && self.began.elapsed() >= SLOW {
            self.routing.site(self.owner).counters.count_failure();
            self.log(Trouble::Slow, None, "the client disconnected before the response");
        }
    }
}

/// The forwarding of a request. Unless that [succeeds](Self::succeed) quickly, dropping it notes the pod in the [`Client`].
pub struct Forwarding<'a> {
    pub delivery: &'a mut Delivery,
    running: &'a Running,
    client: &'a Client,
    began: Instant,
    is_notable: bool,
}

impl<'a> Forwarding<'a> {
    pub fn new(delivery: &'a mut Delivery, running: &'a Running, client: &'a Client) -> Self {
        Self { delivery, running, client, began: Instant::now(), is_notable: true }
    }

    pub fn succeed(&mut self) {
        self.is_notable = self.began.elapsed() >= SLOW;
    }
}

impl Drop for Forwarding<'_> {
    fn drop(&mut self) {
        if self.is_notable
            && let Some(endpoint) = self.delivery.attempted
            && let Some(pod) = self.running.upstream.pods.get(&endpoint.ip())
        {
            self.client.pod.get_or_init(|| pod.to_string());
        }
    }
}
