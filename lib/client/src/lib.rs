//! An API client with failover: it uses one control-plane member and switches to the next when that member is
//! unreachable or has no leader.
//!
//! Each member has its own connection pool, so requests in flight on the previous member can finish. HTTP/2 pings
//! detect a partitioned or stopped member within seconds. Reads, requests that were certainly not sent, and requests
//! rejected with `Retry-After` or for lack of a leader are retried on another member. A write that may have arrived is not retried.
//!
//! A kubeconfig names one server. rkube's kubeconfigs list the other members in an extension of the cluster entry, in
//! failover order ([`members`]):
//!
//! ```yaml
//! clusters:
//! - name: rkube
//!   cluster:
//!     server: https://192.0.2.1:6443
//!     extensions:
//!     - name: rkube.dev/members
//!       extension: {servers: ["https://192.0.2.2:6443", "https://192.0.2.3:6443"]}
//! ```

mod body;
mod clock;
mod connect;
pub mod token;

pub use body::streamed_body;
pub use connect::{Protocol, Route, connect, load};

use http::{Method, Request, Response, StatusCode, Uri};
use jiff::Timestamp;
use kube::client::Body;
use parking_lot::Mutex;
use rkube_api::error::NO_LEADER_HEADER;
use rkube_transport::Cause;
use rkube_transport::CertificateError::{NotValidYet, NotValidYetContext};
use serde_json::{Value, json};
use std::error::Error as StdError;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The DNS name in every member's serving certificate.
pub const SERVER_NAME: &str = "kubernetes";

/// The name of the kubeconfig cluster extension that lists the members.
pub const MEMBERS_EXTENSION: &str = "rkube.dev/members";
/// The client fails over after this many consecutive 503 responses, which indicate a member without a leader.
const MAX_REJECTIONS: u32 = 2;
/// A component must reach another member before its leases expire, and it repeats the requests that have failed.
const COMPONENT_PING_TIMEOUT: Duration = Duration::from_secs(3);
/// A command's build or upload cannot continue on another connection, so it must outlast a busy server or a congested link.
pub const COMMAND_PING_TIMEOUT: Duration = Duration::from_secs(20);

/// Returns the additional servers listed in a kubeconfig's cluster entry.
pub fn members(cluster: &Value) -> Vec<String> {
    let extensions = cluster["extensions"].as_array().into_iter().flatten();
    let found = extensions.filter(|e| e["name"] == MEMBERS_EXTENSION);
    let servers = found.filter_map(|e| e["extension"]["servers"].as_array()).flatten();
    servers.filter_map(Value::as_str).filter(|s| !s.is_empty()).map(str::to_owned).collect()
}

/// Creates a client for one member.
type ClientFactory = Box<dyn Fn(&str) -> Result<kube::Client, kube::Error> + Send + Sync>;

/// The members' API servers and which of them is in use. Clones share their state.
#[derive(Clone)]
pub struct Endpoints {
    shared: Arc<Shared>,
}

struct Shared {
    factory: Mutex<ClientFactory>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// In failover order. Never empty.
    list: Vec<Endpoint>,
    current: usize,
    rejections: u32,
    clock: clock::Clock,
}

struct Endpoint {
    url: String,
    /// Configured at startup, and therefore never removed.
    is_configured: bool,
    /// By [`Lane`].
    clients: [Option<kube::Client>; 2],
}

/// A connection has a limited number of streams. Renewals of node leases have their own, so that they never wait for one.
#[derive(Clone, Copy)]
enum Lane {
    Common,
    Heartbeat,
}

impl Lane {
    fn of(request: &Request<Body>) -> Self {
        let is_lease = request.uri().path().contains("/namespaces/kube-node-lease/leases/");
        if is_lease && request.method() == Method::PATCH { Lane::Heartbeat } else { Lane::Common }
    }
}

impl Endpoints {
    /// Connects to the members at `urls` with the credentials and CA of `config`, whose own URL is ignored. Server
    /// certificates are verified against [`SERVER_NAME`].
    ///
    /// # Errors
    /// If keys or certificates cannot be read, or `urls` is empty.
    pub fn new(config: kube::Config, urls: &[String]) -> Result<Self, kube::Error> {
        Self::with_factory(urls, move |url| member_client(&config, url, COMPONENT_PING_TIMEOUT))
    }

    /// Like [`Self::new`], with [`COMMAND_PING_TIMEOUT`].
    ///
    /// # Errors
    /// If keys or certificates cannot be read, or `urls` is empty.
    pub fn for_command(config: kube::Config, urls: &[String]) -> Result<Self, kube::Error> {
        Self::with_factory(urls, move |url| member_client(&config, url, COMMAND_PING_TIMEOUT))
    }

    /// Gives a component new credentials for future requests. Requests in flight are not affected.
    pub fn reconnect(&self, config: kube::Config) {
        *self.shared.factory.lock() =
            Box::new(move |url| member_client(&config, url, COMPONENT_PING_TIMEOUT));
        self.shared
            .state
            .lock()
            .list
            .iter_mut()
            .for_each(|endpoint| endpoint.clients = Default::default());
    }

    /// Like [`Self::new`], with a custom client factory. All clients but the first are created on first use.
    ///
    /// # Errors
    /// If the first client cannot be created, or `urls` is empty.
    pub fn with_factory(
        urls: &[String],
        make: impl Fn(&str) -> Result<kube::Client, kube::Error> + Send + Sync + 'static,
    ) -> Result<Self, kube::Error> {
        let endpoints = Self::lazy(urls, make);
        // Report configuration errors now instead of at the first request.
        endpoints.current(Lane::Common)?;
        Ok(endpoints)
    }

    /// Like [`Self::with_factory`], but the first client is also created on first use.
    pub fn lazy(
        urls: &[String],
        make: impl Fn(&str) -> Result<kube::Client, kube::Error> + Send + Sync + 'static,
    ) -> Self {
        let mut state = State::default();
        state.add(urls, true);
        Self::with(state, Box::new(make))
    }

    fn with(state: State, make: ClientFactory) -> Self {
        Endpoints {
            shared: Arc::new(Shared { factory: Mutex::new(make), state: Mutex::new(state) }),
        }
    }

    /// Replaces the list of discovered members. The current member stays in use.
    pub fn set_discovered(&self, urls: &[String]) {
        self.shared.state.lock().set_discovered(urls);
    }

    /// All URLs, starting with the configured ones.
    pub fn urls(&self) -> Vec<String> {
        self.shared.state.lock().list.iter().map(|e| e.url.clone()).collect()
    }

    /// Watches how many seconds the servers' clocks are ahead of the local clock. A negligible skew is 0.
    pub fn clock(&self) -> watch::Receiver<i64> {
        self.shared.state.lock().clock.subscribe()
    }

    /// Returns a client that uses any reachable member. A watch whose revision has expired always receives an ERROR
    /// event, even if the server responds with status 410.
    pub fn client(&self) -> kube::Client {
        let endpoints = self.clone();
        let send = move |request| {
            let endpoints = endpoints.clone();
            async move {
                let watches = is_watch(&request);
                let response = endpoints.send(request).await?;
                if watches && response.status() == StatusCode::GONE {
                    gone_as_event(response).await
                } else {
                    Ok(response)
                }
            }
        };
        kube::Client::new(tower::service_fn(send), "default")
    }

    /// Sends a request to the first reachable member. A write that may have arrived is not retried.
    ///
    /// # Errors
    /// The error of the last member that was tried, unless an earlier one has said why it rejects the request.
    pub async fn send(&self, mut request: Request<Body>) -> Result<Response<Body>, kube::Error> {
        let mut remaining = self.shared.state.lock().list.len();
        let mut rejection = None;
        loop {
            remaining = remaining.saturating_sub(1);
            let (url, client) = self.current(Lane::of(&request))?;
            let copy = if remaining > 0 { copy_of(&request) } else { None };
            let method = request.method().clone();
            match client.send(request).await {
                Ok(response) => {
                    let mut state = self.shared.state.lock();
                    state.clock.observe(response.headers(), Timestamp::now());
                    state.record_response(&url, response.status());
                    let Some(copy) = copy else { return Ok(response) };
                    if !is_retryable(&response) {
                        return Ok(response);
                    }
                    state.fail_over(&url);
                    rejection = Some(response);
                    request = copy;
                }
                Err(error) => {
                    self.shared.state.lock().fail_over(&url);
                    tracing::info!(url, error = chain(&error), "failed to reach API server");
                    if !may_repeat(&method, &error) {
                        return Err(error);
                    }
                    let Some(copy) = copy else { return rejection.ok_or(error) };
                    request = copy;
                }
            }
        }
    }

    fn current(&self, lane: Lane) -> Result<(String, kube::Client), kube::Error> {
        let mut state = self.shared.state.lock();
        let at = state.current;
        let endpoint = state.list.get_mut(at);
        let endpoint =
            endpoint.ok_or_else(|| kube::Error::Service("no API server is configured".into()))?;
        let client = match &mut endpoint.clients[lane as usize] {
            Some(client) => client.clone(),
            empty => empty.insert(self.shared.factory.lock()(&endpoint.url)?).clone(),
        };
        Ok((endpoint.url.clone(), client))
    }
}

impl From<kube::Client> for Endpoints {
    /// Wraps an existing client for a single server.
    fn from(client: kube::Client) -> Self {
        let only =
            Endpoint { url: String::new(), is_configured: true, clients: Default::default() };
        let state = State { list: vec![only], ..State::default() };
        Self::with(state, Box::new(move |_| Ok(client.clone())))
    }
}

impl State {
    fn in_use(&self) -> Option<&str> {
        self.list.get(self.current).map(|e| &*e.url)
    }

    fn add(&mut self, urls: &[String], is_configured: bool) {
        for url in urls {
            if self.list.iter().all(|e| e.url != *url) {
                self.list.push(Endpoint {
                    url: url.clone(),
                    is_configured,
                    clients: Default::default(),
                });
            }
        }
    }

    fn set_discovered(&mut self, urls: &[String]) {
        let in_use = self.in_use().map(str::to_owned);
        let stays = |e: &Endpoint| {
            e.is_configured || urls.contains(&e.url) || Some(&e.url) == in_use.as_ref()
        };
        self.list.retain(stays);
        self.add(urls, false);
        let at = self.list.iter().position(|e| Some(&e.url) == in_use.as_ref());
        self.current = at.unwrap_or(0);
    }

    /// Records a response. Repeated 503s from the current member trigger a failover. Late responses from a previous
    /// member are ignored.
    fn record_response(&mut self, url: &str, status: StatusCode) {
        if self.in_use() != Some(url) {
            return;
        }
        let unavailable = status == StatusCode::SERVICE_UNAVAILABLE;
        self.rejections = if unavailable { self.rejections + 1 } else { 0 };
        if self.rejections >= MAX_REJECTIONS {
            self.fail_over(url);
        }
    }

    /// Switches to the next member, unless another request has already done so.
    fn fail_over(&mut self, url: &str) {
        if self.in_use() == Some(url) {
            self.current = (self.current + 1) % self.list.len();
            self.rejections = 0;
        }
    }
}

fn is_watch(request: &Request<Body>) -> bool {
    let query = request.uri().query().unwrap_or_default();
    query.split('&').any(|pair| matches!(pair, "watch=true" | "watch=1"))
}

/// Converts a 410 response to a watch into a stream with one ERROR event. kube's watcher relists only after such an
/// event, and would retry a rejected watch forever.
async fn gone_as_event(response: Response<Body>) -> Result<Response<Body>, kube::Error> {
    let text = response.into_body().collect_bytes().await?;
    let status = serde_json::from_slice(&text).ok().filter(|status: &Value| status["code"] == 410);
    let status = status.unwrap_or_else(|| {
        json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure",
            "message": "too old resource version", "reason": "Expired", "code": 410})
    });
    let event = json!({"type": "ERROR", "object": status});
    Ok(Response::new(Body::from(format!("{event}\n").into_bytes())))
}

/// Whether the member rejected the request without executing it, and another one may accept it: its disk is full, it was
/// removed, or it has no leader.
fn is_retryable(response: &Response<Body>) -> bool {
    let headers = response.headers();
    let allows_retry =
        headers.contains_key(http::header::RETRY_AFTER) || headers.contains_key(NO_LEADER_HEADER);
    response.status() == StatusCode::SERVICE_UNAVAILABLE && allows_retry
}

/// Clones a request if its body is in memory.
fn copy_of(request: &Request<Body>) -> Option<Request<Body>> {
    let mut copy = Request::new(request.body().try_clone()?);
    *copy.method_mut() = request.method().clone();
    *copy.uri_mut() = request.uri().clone();
    *copy.headers_mut() = request.headers().clone();
    Some(copy)
}

fn may_repeat(method: &Method, error: &kube::Error) -> bool {
    matches!(*method, Method::GET | Method::HEAD) || was_not_sent(error)
}

/// Whether the error occurred before a connection was established.
fn was_not_sent(error: &kube::Error) -> bool {
    let mut next: Option<&(dyn StdError + 'static)> = Some(error);
    while let Some(cause) = next {
        if let Some(error) = cause.downcast_ref::<hyper_util::client::legacy::Error>() {
            return error.is_connect();
        }
        next = cause.source();
    }
    false
}

/// Formats an error with its causes, without duplicates, and appends a remedy if one is known.
pub fn chain(error: &(dyn StdError + 'static)) -> String {
    let mut text = message_of(error);
    let mut next = error.source();
    while let Some(cause) = next {
        let more = message_of(cause);
        if !text.contains(&more) {
            text = format!("{text}: {more}");
        }
        next = cause.source();
    }
    if let Some(Cause::Certificate(NotValidYet | NotValidYetContext { .. })) = Cause::of(error) {
        text.push_str(" (check the clocks of this machine and the server)");
    }
    text
}

/// Returns an error's text. For an API error, this is only the `Status` message.
fn message_of(error: &(dyn StdError + 'static)) -> String {
    let status = match error.downcast_ref::<kube::Error>() {
        Some(kube::Error::Api(status)) => Some(status),
        _ => error.downcast_ref::<Box<kube::core::Status>>(),
    };
    match status {
        Some(status) if !status.message.is_empty() => status.message.clone(),
        _ => error.to_string(),
    }
}

/// Creates a client for one member. Requests are addressed to [`SERVER_NAME`], but the connection goes to `url`.
fn member_client(
    config: &kube::Config,
    url: &str,
    ping_timeout: Duration,
) -> Result<kube::Client, kube::Error> {
    let to: Uri = url.parse().map_err(|e| kube::Error::Service(format!("{url}: {e}").into()))?;
    let mut config = config.clone();
    config.cluster_url = Uri::from_static("https://kubernetes");
    config.connect_timeout = Some(connect::CONNECT_TIMEOUT);
    // Failover replaces kube's retries.
    config.default_retry = false;
    connect::connect_to(to, config, Route::Internal, Protocol::Http2 { ping_timeout })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use std::collections::HashMap;
    use tower::BoxError;

    #[test]
    fn api_errors_are_formatted_as_their_status_message() {
        let status = kube::core::Status::failure("no such token", "Unauthorized").with_code(401);
        assert_eq!(chain(&kube::Error::Api(status.boxed())), "no such token");
    }

    /// Each member's response status, or `None` for a connection error.
    type Script = Arc<Mutex<HashMap<String, Option<u16>>>>;

    fn scripted(script: &[(&str, Option<u16>)]) -> (Endpoints, Script, Arc<Mutex<Vec<String>>>) {
        let urls: Vec<String> = script.iter().map(|(url, _)| (*url).to_owned()).collect();
        let script: HashMap<_, _> = script.iter().map(|(u, s)| ((*u).to_owned(), *s)).collect();
        let script = Arc::new(Mutex::new(script));
        let requested = Arc::new(Mutex::new(Vec::new()));
        let responses = script.clone();
        let log = requested.clone();
        let make = move |url: &str| {
            let url = url.to_owned();
            let statuses = responses.clone();
            let log = log.clone();
            let send = move |_: Request<Body>| {
                log.lock().push(url.clone());
                let status = statuses.lock().get(&url).copied().flatten();
                async move {
                    let code = status.ok_or_else(|| BoxError::from("broken off"))?;
                    let mut response = Response::new(Body::empty());
                    *response.status_mut() = StatusCode::from_u16(code).unwrap();
                    Ok::<_, BoxError>(response)
                }
            };
            Ok(kube::Client::new(tower::service_fn(send), "default"))
        };
        (Endpoints::with_factory(&urls, make).unwrap(), script, requested)
    }

    fn request(method: Method) -> Request<Body> {
        Request::builder().method(method).uri("/api").body(Body::empty()).unwrap()
    }

    #[test]
    fn members_are_read_from_the_cluster_extension() {
        let cluster = json!({"server": "https://a", "extensions": [
            {"name": "other", "extension": {"servers": ["x"]}},
            {"name": "rkube.dev/members", "extension": {"servers": ["https://b", "", "https://c"]}},
        ]});
        assert_eq!(members(&cluster), ["https://b", "https://c"]);
        assert_eq!(members(&json!({"extensions": "x"})), [""; 0]);
        assert_eq!(members(&json!({})), [""; 0]);
    }

    #[tokio::test]
    async fn a_read_fails_over_and_the_client_keeps_the_new_member() {
        let (endpoints, _, requested) = scripted(&[("a", None), ("b", None), ("c", Some(200))]);
        let client = endpoints.client();
        for _ in 0..2 {
            assert_eq!(client.send(request(Method::GET)).await.unwrap().status(), 200);
        }
        assert_eq!(*requested.lock(), ["a", "b", "c", "c"]);
    }

    #[tokio::test]
    async fn lease_is_renewed_while_every_stream_is_taken() {
        let make = |_: &str| {
            let only_stream = Arc::new(tokio::sync::Mutex::new(()));
            let send = move |request: Request<Body>| {
                let only_stream = only_stream.clone();
                async move {
                    let _taken = only_stream.lock().await;
                    if request.method() == Method::GET {
                        std::future::pending().await
                    } else {
                        Ok::<_, BoxError>(Response::new(Body::empty()))
                    }
                }
            };
            Ok(kube::Client::new(tower::service_fn(send), "default"))
        };
        let endpoints = Endpoints::with_factory(&["a".into()], make).unwrap();
        let lease = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/n";
        let renewal = endpoints.send(Request::patch(lease).body(Body::empty()).unwrap());
        tokio::select! {
            biased;
            _ = endpoints.send(request(Method::GET)) => unreachable!(),
            sent = tokio::time::timeout(std::time::Duration::from_secs(10), renewal) => assert!(sent.unwrap().is_ok()),
        }
    }

    #[tokio::test]
    async fn write_that_may_have_been_received_is_not_retried() {
        let (endpoints, _, requested) = scripted(&[("a", None), ("b", Some(201))]);
        let client = endpoints.client();
        assert!(client.send(request(Method::POST)).await.is_err());
        assert_eq!(*requested.lock(), ["a"]);
        assert_eq!(client.send(request(Method::POST)).await.unwrap().status(), 201);
        assert_eq!(*requested.lock(), ["a", "b"]);
    }

    #[tokio::test]
    async fn a_request_fails_after_trying_each_member_once() {
        let (endpoints, script, requested) = scripted(&[("a", None), ("b", None)]);
        assert!(endpoints.client().send(request(Method::GET)).await.is_err());
        assert_eq!(*requested.lock(), ["a", "b"]);
        script.lock().insert("b".into(), Some(200));
        assert!(endpoints.client().send(request(Method::GET)).await.is_ok());
    }

    #[tokio::test]
    async fn the_client_fails_over_after_two_503_responses() {
        let (endpoints, _, requested) = scripted(&[("a", Some(503)), ("b", Some(200))]);
        let client = endpoints.client();
        for expected in [503, 503, 200] {
            assert_eq!(client.send(request(Method::GET)).await.unwrap().status(), expected);
        }
        assert_eq!(*requested.lock(), ["a", "a", "b"]);
    }

    #[tokio::test]
    async fn discovered_members_are_replaced_except_the_current_one() {
        let (endpoints, script, requested) = scripted(&[("a", None)]);
        script.lock().extend([("b".to_owned(), Some(200)), ("c".to_owned(), Some(200))]);
        let urls = |list: &[&str]| list.iter().map(|u| (*u).to_owned()).collect::<Vec<_>>();
        endpoints.set_discovered(&urls(&["a", "b", "c"]));
        assert!(endpoints.client().send(request(Method::GET)).await.is_ok());
        endpoints.set_discovered(&urls(&["c"]));
        assert_eq!(endpoints.urls(), ["a", "b", "c"]);
        assert!(endpoints.client().send(request(Method::GET)).await.is_ok());
        assert_eq!(*requested.lock(), ["a", "b", "b"]);
        endpoints.set_discovered(&urls(&[]));
        assert_eq!(endpoints.urls(), ["a", "b"]);
    }

    #[tokio::test]
    async fn a_write_that_was_rejected_unexecuted_goes_to_the_next_member() {
        for header in ["retry-after", NO_LEADER_HEADER] {
            assert_write_moves_on(header).await;
        }
    }

    async fn assert_write_moves_on(header: &'static str) {
        let requested = Arc::new(Mutex::new(Vec::new()));
        let log = requested.clone();
        let make = move |url: &str| {
            let url = url.to_owned();
            let log = log.clone();
            let send = move |_: Request<Body>| {
                log.lock().push(url.clone());
                let full = url == "https://full";
                let builder = Response::builder().status(if full { 503 } else { 201 });
                let response = if full { builder.header(header, "1") } else { builder };
                async move { response.body(Body::empty()) }
            };
            Ok(kube::Client::new(tower::service_fn(send), "default"))
        };
        let send = async |urls: &[&str]| {
            let urls: Vec<String> = urls.iter().map(|url| (*url).to_owned()).collect();
            let endpoints = Endpoints::with_factory(&urls, make.clone()).unwrap();
            let first = endpoints.send(request(Method::POST)).await.unwrap().status();
            let second = endpoints.send(request(Method::POST)).await.unwrap().status();
            (first.as_u16(), second.as_u16(), std::mem::take(&mut *requested.lock()).len())
        };
        assert_eq!(send(&["https://full", "https://b"]).await, (201, 201, 3));
        assert_eq!(send(&["https://full"]).await, (503, 503, 2), "there is no other member");
    }

    #[tokio::test]
    async fn a_rejection_explains_more_than_a_later_member_that_is_down() {
        let make = |url: &str| {
            let is_up = url == "https://survivor";
            let send = move |_: Request<Body>| async move {
                let rejection = Response::builder().status(503).header(NO_LEADER_HEADER, "true");
                let response = rejection.body(Body::empty()).unwrap();
                if is_up { Ok(response) } else { Err(std::io::Error::other("connection lost")) }
            };
            Ok(kube::Client::new(tower::service_fn(send), "default"))
        };
        let urls = ["https://survivor", "https://lost"].map(String::from);
        let send = async |method| {
            Endpoints::with_factory(&urls, make).unwrap().send(request(method)).await
        };
        assert_eq!(send(Method::GET).await.unwrap().status(), 503);
        assert!(send(Method::POST).await.is_err(), "the write may have arrived");
    }

    #[tokio::test]
    async fn a_410_response_to_a_watch_becomes_an_error_event() {
        let (endpoints, _, _) = scripted(&[("https://a", Some(410))]);
        let client = endpoints.client();
        let get = |uri: &str| Request::get(uri).body(Body::empty()).unwrap();
        let listed = client.send(get("/api/v1/pods?resourceVersion=1")).await.unwrap();
        assert_eq!(listed.status(), 410);
        let watched = client.send(get("/api/v1/pods?watch=true&resourceVersion=1")).await.unwrap();
        assert_eq!(watched.status(), 200);
        let event = watched.into_body().collect_bytes().await.unwrap();
        let event: Value = serde_json::from_slice(&event).unwrap();
        assert_eq!((&event["type"], &event["object"]["code"]), (&json!("ERROR"), &json!(410)));
    }
}
