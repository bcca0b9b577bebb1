//! A client of an API server of several members: it speaks to one of them and goes on to the next
//! when that one can't be reached or has no leader.
//!
//! Every member has a connection pool of its own, so what runs on one that is left may end by
//! itself. A member that is cut off or stopped is noticed by HTTP/2 pings within seconds. What
//! surely was not sent, and what only reads, is sent anew to another member, and so is what one refuses
//! for now; a write that may have arrived is not.
//!
//! A kubeconfig names one server. Our own name the other members in an extension of the cluster's
//! entry, in the order in which they are tried ([`members`]):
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

mod clock;
mod connect;

pub use connect::{Protocol, Route, connect, load};

use http::{Method, Request, Response, StatusCode, Uri};
use jiff::Timestamp;
use kube::client::Body;
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::error::Error as StdError;
use std::sync::Arc;
use tokio::sync::watch;

/// The name that the certificates of all members carry.
pub const SERVER_NAME: &str = "kubernetes";

/// The extension of a kubeconfig's cluster that names its members.
const MEMBERS: &str = "rkube.dev/members";
/// A member that refuses this often in a row for want of a leader is left.
const REFUSALS: u32 = 2;

/// The servers beside the one that a cluster's entry in a kubeconfig names.
pub fn members(cluster: &Value) -> Vec<String> {
    let extensions = cluster["extensions"].as_array().into_iter().flatten();
    let found = extensions.filter(|e| e["name"] == MEMBERS);
    let servers = found.filter_map(|e| e["extension"]["servers"].as_array()).flatten();
    servers.filter_map(Value::as_str).filter(|s| !s.is_empty()).map(str::to_owned).collect()
}

/// Makes a client of one member.
type Make = Box<dyn Fn(&str) -> Result<kube::Client, kube::Error> + Send + Sync>;

/// The members' API servers, the one in use among them; clones are the same.
#[derive(Clone)]
pub struct Endpoints {
    shared: Arc<Shared>,
}

struct Shared {
    make: Mutex<Make>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// In the order in which they are tried; never empty.
    list: Vec<Endpoint>,
    current: usize,
    refusals: u32,
    clock: clock::Clock,
}

struct Endpoint {
    url: String,
    /// Told at the start, so never forgotten.
    given: bool,
    client: Option<kube::Client>,
}

impl Endpoints {
    /// Speaks to the members at these URLs with the identity and trust of `config`, whose own URL
    /// does not count. Their certificates are checked for [`SERVER_NAME`].
    ///
    /// # Errors
    /// If keys or certificates can't be read, or no URL is given.
    pub fn new(config: kube::Config, urls: &[String]) -> Result<Self, kube::Error> {
        Self::over(urls, move |url| member_client(&config, url))
    }

    /// Makes further requests with another identity; those under way end as they began.
    pub fn reconnect(&self, config: kube::Config) {
        *self.shared.make.lock() = Box::new(move |url| member_client(&config, url));
        self.shared.state.lock().list.iter_mut().for_each(|endpoint| endpoint.client = None);
    }

    /// The same by clients of another make; each but the first is made when it is first needed.
    ///
    /// # Errors
    /// If the first one can't be made, or no URL is given.
    pub fn over(
        urls: &[String],
        make: impl Fn(&str) -> Result<kube::Client, kube::Error> + Send + Sync + 'static,
    ) -> Result<Self, kube::Error> {
        let endpoints = Self::lazy(urls, make);
        // Faults of the configuration show now, not at the first request.
        endpoints.current()?;
        Ok(endpoints)
    }

    /// The same, but the first client too is made when it is first needed.
    pub fn lazy(
        urls: &[String],
        make: impl Fn(&str) -> Result<kube::Client, kube::Error> + Send + Sync + 'static,
    ) -> Self {
        let mut state = State::default();
        state.add(urls, true);
        Self::with(state, Box::new(make))
    }

    fn with(state: State, make: Make) -> Self {
        Endpoints { shared: Arc::new(Shared { make: Mutex::new(make), state: Mutex::new(state) }) }
    }

    /// Learns which members there are, in place of what was learned before. The one in use stays in
    /// use.
    pub fn learn(&self, urls: &[String]) {
        self.shared.state.lock().learn(urls);
    }

    /// All URLs, those given at the start first.
    pub fn urls(&self) -> Vec<String> {
        self.shared.state.lock().list.iter().map(|e| e.url.clone()).collect()
    }

    /// By how many seconds the servers' clocks are ahead of this machine's, now and later; 0 while that
    /// is nothing to speak of.
    pub fn clock(&self) -> watch::Receiver<i64> {
        self.shared.state.lock().clock.subscribe()
    }

    /// A client that speaks to whichever member answers. Its watches are told by an event that their
    /// revision is gone, whatever form the server gives that.
    pub fn client(&self) -> kube::Client {
        let endpoints = self.clone();
        let send = move |request| {
            let endpoints = endpoints.clone();
            async move {
                let watches = is_watch(&request);
                let answer = endpoints.send(request).await?;
                match watches && answer.status() == StatusCode::GONE {
                    true => gone_as_event(answer).await,
                    false => Ok(answer),
                }
            }
        };
        kube::Client::new(tower::service_fn(send), "default")
    }

    /// Sends a request to the first member that can be reached. A write that may have arrived at one
    /// is not sent to another.
    ///
    /// # Errors
    /// Of the last member that was tried.
    pub async fn send(&self, mut request: Request<Body>) -> Result<Response<Body>, kube::Error> {
        let mut left = self.shared.state.lock().list.len();
        loop {
            left = left.saturating_sub(1);
            let (url, client) = self.current()?;
            let copy = if left > 0 { copy_of(&request) } else { None };
            match client.send(request).await {
                Ok(answer) => {
                    let mut state = self.shared.state.lock();
                    state.clock.hear(answer.headers(), Timestamp::now());
                    state.answered(&url, answer.status());
                    let Some(copy) = copy.filter(|_| sends_on(&answer)) else {
                        return Ok(answer);
                    };
                    state.leave(&url);
                    request = copy;
                }
                Err(error) => {
                    self.shared.state.lock().leave(&url);
                    tracing::info!(url, error = chain(&error), "failed to reach API server");
                    match copy.filter(|copy| may_repeat(copy.method(), &error)) {
                        Some(copy) => request = copy,
                        None => return Err(error),
                    }
                }
            }
        }
    }

    fn current(&self) -> Result<(String, kube::Client), kube::Error> {
        let mut state = self.shared.state.lock();
        let at = state.current;
        let endpoint = state.list.get_mut(at);
        let endpoint =
            endpoint.ok_or_else(|| kube::Error::Service("no API server is configured".into()))?;
        let client = match &endpoint.client {
            Some(client) => client.clone(),
            None => endpoint.client.insert(self.shared.make.lock()(&endpoint.url)?).clone(),
        };
        Ok((endpoint.url.clone(), client))
    }
}

impl From<kube::Client> for Endpoints {
    /// One server, by a client that is there already.
    fn from(client: kube::Client) -> Self {
        let only = Endpoint { url: String::new(), given: true, client: Some(client.clone()) };
        let state = State { list: vec![only], ..State::default() };
        Self::with(state, Box::new(move |_| Ok(client.clone())))
    }
}

impl State {
    fn in_use(&self) -> Option<&str> {
        self.list.get(self.current).map(|e| &*e.url)
    }

    fn add(&mut self, urls: &[String], given: bool) {
        for url in urls {
            if self.list.iter().all(|e| e.url != *url) {
                self.list.push(Endpoint { url: url.clone(), given, client: None });
            }
        }
    }

    fn learn(&mut self, urls: &[String]) {
        let in_use = self.in_use().map(str::to_owned);
        let stays =
            |e: &Endpoint| e.given || urls.contains(&e.url) || Some(&e.url) == in_use.as_ref();
        self.list.retain(stays);
        self.add(urls, false);
        let at = self.list.iter().position(|e| Some(&e.url) == in_use.as_ref());
        self.current = at.unwrap_or(0);
    }

    /// A member answered. The one in use has no leader if it refuses again and again; what comes
    /// late of one that was left counts for nothing.
    fn answered(&mut self, url: &str, status: StatusCode) {
        if self.in_use() != Some(url) {
            return;
        }
        let refused = status == StatusCode::SERVICE_UNAVAILABLE;
        self.refusals = if refused { self.refusals + 1 } else { 0 };
        if self.refusals >= REFUSALS {
            self.leave(url);
        }
    }

    /// Goes on to the next, unless somebody else has done so.
    fn leave(&mut self, url: &str) {
        if self.in_use() == Some(url) {
            self.current = (self.current + 1) % self.list.len();
            self.refusals = 0;
        }
    }
}

fn is_watch(request: &Request<Body>) -> bool {
    let query = request.uri().query().unwrap_or_default();
    query.split('&').any(|pair| matches!(pair, "watch=true" | "watch=1"))
}

/// A refused watch as the stream of one ERROR event that it should have been: kube's watcher lists
/// anew on that alone, and asks for ever after a refusal.
async fn gone_as_event(answer: Response<Body>) -> Result<Response<Body>, kube::Error> {
    let text = answer.into_body().collect_bytes().await?;
    let status = serde_json::from_slice(&text).ok().filter(|status: &Value| status["code"] == 410);
    let status = status.unwrap_or_else(|| {
        json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure",
            "message": "too old resource version", "reason": "Expired", "code": 410})
    });
    let event = json!({"type": "ERROR", "object": status});
    Ok(Response::new(Body::from(format!("{event}\n").into_bytes())))
}

/// Whether a member has done nothing and says that it may be tried again: its disk is full, or it was
/// removed.
fn sends_on(answer: &Response<Body>) -> bool {
    answer.status() == StatusCode::SERVICE_UNAVAILABLE
        && answer.headers().contains_key(http::header::RETRY_AFTER)
}

/// The request once more, if its body is at hand.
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

/// Whether no connection came about.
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

/// An error with all that caused it, each once, and what helps where that is known.
pub fn chain(error: &(dyn StdError + 'static)) -> String {
    let mut text = said(error);
    let mut next = error.source();
    while let Some(cause) = next {
        let more = said(cause);
        if !text.contains(&more) {
            text = format!("{text}: {more}");
        }
        next = cause.source();
    }
    if text.contains("NotValidYet") || text.contains("not valid yet") {
        text.push_str(" (check the clocks of this machine and the server)");
    }
    text
}

/// What an error says; of a server's refusal its message, without the structure that held it.
fn said(error: &(dyn StdError + 'static)) -> String {
    let status = match error.downcast_ref::<kube::Error>() {
        Some(kube::Error::Api(status)) => Some(status),
        _ => error.downcast_ref::<Box<kube::core::Status>>(),
    };
    match status {
        Some(status) if !status.message.is_empty() => status.message.clone(),
        _ => error.to_string(),
    }
}

/// A client of one member alone. Requests name [`SERVER_NAME`]; the connection goes to `url`.
fn member_client(config: &kube::Config, url: &str) -> Result<kube::Client, kube::Error> {
    let to: Uri = url.parse().map_err(|e| kube::Error::Service(format!("{url}: {e}").into()))?;
    let mut config = config.clone();
    config.cluster_url = Uri::from_static("https://kubernetes");
    config.connect_timeout = Some(connect::CONNECT_TIMEOUT);
    // The next member is tried instead.
    config.default_retry = false;
    connect::connect_to(to, config, Route::Internal, Protocol::Http2)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use std::collections::HashMap;
    use tower::BoxError;

    #[test]
    fn a_refusal_is_told_in_the_servers_words() {
        let status = kube::core::Status::failure("no such token", "Unauthorized").with_code(401);
        assert_eq!(chain(&kube::Error::Api(status.boxed())), "no such token");
    }

    /// What the members answer: a status, or no answer at all.
    type Script = Arc<Mutex<HashMap<String, Option<u16>>>>;

    fn scripted(script: &[(&str, Option<u16>)]) -> (Endpoints, Script, Arc<Mutex<Vec<String>>>) {
        let urls: Vec<String> = script.iter().map(|(url, _)| (*url).to_owned()).collect();
        let script: HashMap<_, _> = script.iter().map(|(u, s)| ((*u).to_owned(), *s)).collect();
        let script = Arc::new(Mutex::new(script));
        let asked = Arc::new(Mutex::new(Vec::new()));
        let (answers, log) = (script.clone(), asked.clone());
        let make = move |url: &str| {
            let (url, answers, log) = (url.to_owned(), answers.clone(), log.clone());
            let send = move |_: Request<Body>| {
                log.lock().push(url.clone());
                let answer = answers.lock().get(&url).copied().flatten();
                async move {
                    let code = answer.ok_or_else(|| BoxError::from("broken off"))?;
                    let mut response = Response::new(Body::empty());
                    *response.status_mut() = StatusCode::from_u16(code).unwrap();
                    Ok::<_, BoxError>(response)
                }
            };
            Ok(kube::Client::new(tower::service_fn(send), "default"))
        };
        (Endpoints::over(&urls, make).unwrap(), script, asked)
    }

    fn request(method: Method) -> Request<Body> {
        Request::builder().method(method).uri("/api").body(Body::empty()).unwrap()
    }

    #[test]
    fn members_stand_in_an_extension() {
        let cluster = json!({"server": "https://a", "extensions": [
            {"name": "other", "extension": {"servers": ["x"]}},
            {"name": "rkube.dev/members", "extension": {"servers": ["https://b", "", "https://c"]}},
        ]});
        assert_eq!(members(&cluster), ["https://b", "https://c"]);
        assert_eq!(members(&json!({"extensions": "x"})), [""; 0]);
        assert_eq!(members(&json!({})), [""; 0]);
    }

    #[tokio::test]
    async fn a_read_goes_round_and_stays_where_it_was_answered() {
        let (endpoints, _, asked) = scripted(&[("a", None), ("b", None), ("c", Some(200))]);
        let client = endpoints.client();
        for _ in 0..2 {
            assert_eq!(client.send(request(Method::GET)).await.unwrap().status(), 200);
        }
        assert_eq!(*asked.lock(), ["a", "b", "c", "c"]);
    }

    #[tokio::test]
    async fn a_write_that_may_have_arrived_is_not_repeated() {
        let (endpoints, _, asked) = scripted(&[("a", None), ("b", Some(201))]);
        let client = endpoints.client();
        assert!(client.send(request(Method::POST)).await.is_err());
        assert_eq!(*asked.lock(), ["a"]);
        assert_eq!(client.send(request(Method::POST)).await.unwrap().status(), 201);
        assert_eq!(*asked.lock(), ["a", "b"]);
    }

    #[tokio::test]
    async fn nobody_answers() {
        let (endpoints, script, asked) = scripted(&[("a", None), ("b", None)]);
        assert!(endpoints.client().send(request(Method::GET)).await.is_err());
        assert_eq!(*asked.lock(), ["a", "b"]);
        script.lock().insert("b".into(), Some(200));
        assert!(endpoints.client().send(request(Method::GET)).await.is_ok());
    }

    #[tokio::test]
    async fn a_member_without_a_leader_is_left_at_its_second_refusal() {
        let (endpoints, _, asked) = scripted(&[("a", Some(503)), ("b", Some(200))]);
        let client = endpoints.client();
        for expected in [503, 503, 200] {
            assert_eq!(client.send(request(Method::GET)).await.unwrap().status(), expected);
        }
        assert_eq!(*asked.lock(), ["a", "a", "b"]);
    }

    #[tokio::test]
    async fn members_are_learned_and_forgotten_but_not_the_one_in_use() {
        let (endpoints, script, asked) = scripted(&[("a", None)]);
        script.lock().extend([("b".to_owned(), Some(200)), ("c".to_owned(), Some(200))]);
        let urls = |list: &[&str]| list.iter().map(|u| (*u).to_owned()).collect::<Vec<_>>();
        endpoints.learn(&urls(&["a", "b", "c"]));
        assert!(endpoints.client().send(request(Method::GET)).await.is_ok());
        endpoints.learn(&urls(&["c"]));
        assert_eq!(endpoints.urls(), ["a", "b", "c"]);
        assert!(endpoints.client().send(request(Method::GET)).await.is_ok());
        assert_eq!(*asked.lock(), ["a", "b", "b"]);
        endpoints.learn(&urls(&[]));
        assert_eq!(endpoints.urls(), ["a", "b"]);
    }

    #[tokio::test]
    async fn a_write_that_a_member_sends_on_is_done_by_the_next() {
        let asked = Arc::new(Mutex::new(Vec::new()));
        let log = asked.clone();
        let make = move |url: &str| {
            let (url, log) = (url.to_owned(), log.clone());
            let send = move |_: Request<Body>| {
                log.lock().push(url.clone());
                let full = url == "https://full";
                let answer = Response::builder().status(if full { 503 } else { 201 });
                let answer = if full { answer.header("retry-after", "1") } else { answer };
                async move { answer.body(Body::empty()) }
            };
            Ok(kube::Client::new(tower::service_fn(send), "default"))
        };
        let send = async |urls: &[&str]| {
            let urls: Vec<String> = urls.iter().map(|url| (*url).to_owned()).collect();
            let endpoints = Endpoints::over(&urls, make.clone()).unwrap();
            let first = endpoints.send(request(Method::POST)).await.unwrap().status();
            let second = endpoints.send(request(Method::POST)).await.unwrap().status();
            (first.as_u16(), second.as_u16(), std::mem::take(&mut *asked.lock()).len())
        };
        assert_eq!(send(&["https://full", "https://b"]).await, (201, 201, 3));
        assert_eq!(send(&["https://full"]).await, (503, 503, 2), "there is no other member");
    }

    #[tokio::test]
    async fn a_watch_refused_because_its_revision_is_gone_becomes_an_event() {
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
