//! Forwards one request to an endpoint, and retries on another endpoint when that is safe.

use crate::body::{ResponseBody, Upload};
use crate::connect::{CONNECT_TIMEOUT, connect, open};
use crate::headers::is_idempotent;
use crate::pool::{Lease, Pool, PoolKey};
use crate::routing::Running;
use http::Request;
use http::header::UPGRADE;
use http::response::Response;
use http_body::Body;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use rkube_net::services::AppProtocol;
use std::collections::hash_map::DefaultHasher;
use std::hash::{Hash, Hasher};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::net::TcpStream;

/// How many times a request is sent at most.
const MAX_ATTEMPTS: usize = 4;
/// A response up to this length is buffered before the client gets any of it, so that the request can be retried if the
/// endpoint fails midway.
const MAX_BUFFERED_RESPONSE: u64 = 64 << 10;

/// The size of a request body that fits into the receive buffer of any endpoint, in bytes.
const MAX_SMALL_BODY: u64 = 16 << 10;

/// Why there is no response.
#[derive(Debug)]
pub enum ForwardError {
    /// The Service has no endpoint.
    NoEndpoints,
    /// Every endpoint that was tried was unreachable or closed the connection.
    Unreachable(String),
    /// An endpoint received the request, and the connection broke.
    Broken(String),
}

/// The parameters for forwarding one request to an endpoint.
pub struct Delivery {
    pub client: IpAddr,
    /// The endpoint to try first. [`forward`] replaces it with the endpoint that responded, if any.
    pub endpoint: Option<SocketAddr>,
    pub connect_timeout: Option<Duration>,
}

impl Delivery {
    pub fn new(client: IpAddr) -> Self {
        Delivery { client, endpoint: None, connect_timeout: None }
    }
}

/// Sends a request to one of the endpoints. It is retried if none of it was sent, or if it is idempotent and the client
/// has received nothing yet.
pub async fn forward(
    pool: &Arc<Pool>,
    running: &Running,
    delivery: &mut Delivery,
    mut request: Request<Upload>,
) -> Result<Response<ResponseBody>, ForwardError> {
    let mut failed: Vec<SocketAddr> = Vec::new();
    let mut why = ForwardError::NoEndpoints;
    let preferred = delivery.endpoint.take().filter(|endpoint| !pool.avoids(endpoint));
    let timeout = delivery.connect_timeout.unwrap_or(CONNECT_TIMEOUT);
    let is_upgrade = request.headers().contains_key(UPGRADE);
    let is_bulk =
        is_upgrade || request.body().size_hint().upper().is_none_or(|size| size > MAX_SMALL_BODY);
    let app_protocol = match running.upstream.app_protocol {
        // HTTP/2 has no `Upgrade`.
        AppProtocol::Tls if is_upgrade => AppProtocol::TlsHttp1,
        other => other,
    };
    for _ in 0..MAX_ATTEMPTS {
        let any = || choose(running, delivery.client, &failed, |e| pool.avoids(e));
        let Some(endpoint) = preferred.filter(|e| !failed.contains(e)).or_else(any) else { break };
        let place = PoolKey { endpoint, app_protocol, is_bulk };
        let source = running.upstream.source(endpoint);
        let pooled = pool.take(place);
        let is_new = pooled.is_none();
        let mut sender = match pooled {
            Some(sender) => sender,
            None => match connect(place, source, &pool.tls, timeout).await {
                Ok(sender) => sender,
                Err(error) => {
                    // This is common during rolling updates.
                    pool.avoid(endpoint);
                    why = ForwardError::Unreachable(format!("{endpoint}: {error}"));
                    failed.push(endpoint);
                    continue;
                }
            },
        };
        if is_new {
            pool.share(place, &sender);
        }
        let copy = copy(&request);
        let may_repeat = copy.is_some();
        let exchange = async {
            match sender.send(request).await {
                Ok(response) => to_response(response, pool.lease(place, sender), may_repeat)
                    .await
                    .map_err(|error| (None, error.to_string())),
                Err(mut error) => Err((error.take_message(), error.error().to_string())),
            }
        };
        let outcome = tokio::select! {
            biased;
            outcome = exchange => outcome,
            () = pool.until_withdrawn(endpoint), if may_repeat => {
                pool.avoid(endpoint);
                failed.push(endpoint);
                Err((None, "its node is unreachable".into()))
            }
        };
        let (again, error) = match outcome {
            Ok(reply) => {
                delivery.endpoint = Some(endpoint);
                return Ok(reply);
            }
            Err((unsent, error)) => (unsent.or(copy), error),
        };
        let text = format!("{endpoint}: {error}");
        let Some(again) = again else { return Err(ForwardError::Broken(text)) };
        (request, why) = (again, ForwardError::Unreachable(text));
        // A pooled connection may have been closed for being idle, which does not mean that the endpoint has failed.
        if is_new {
            failed.push(endpoint);
        }
    }
    Err(why)
}

/// Opens a dedicated TCP connection to one of the endpoints, for TLS passthrough.
pub async fn dial(pool: &Pool, running: &Running, client: IpAddr) -> io::Result<TcpStream> {
    let (mut failed, mut why) = (Vec::new(), io::Error::other("no endpoint is ready"));
    for _ in 0..MAX_ATTEMPTS {
        let Some(endpoint) = choose(running, client, &failed, |e| pool.avoids(e)) else { break };
        match open(endpoint, running.upstream.source(endpoint), CONNECT_TIMEOUT).await {
            Ok(stream) => return Ok(stream),
            Err(error) => why = error,
        }
        pool.avoid(endpoint);
        failed.push(endpoint);
    }
    Err(why)
}

/// Builds the client's response: a short one is buffered if the request could be retried, any other is streamed.
async fn to_response(
    response: Response<Incoming>,
    lease: Option<Lease>,
    may_repeat: bool,
) -> hyper::Result<Response<ResponseBody>> {
    let (head, body) = response.into_parts();
    let is_short = !body.is_end_stream()
        && body.size_hint().exact().is_some_and(|n| n <= MAX_BUFFERED_RESPONSE);
    // Only HTTP/2 has no lease, and it may have trailers, which buffering would drop.
    let body = match lease {
        Some(lease) if may_repeat && is_short => {
            let text = body.collect().await?.to_bytes();
            lease.release();
            ResponseBody::Whole(Some(text))
        }
        lease => ResponseBody::Streamed { body, lease, has_ended: false, deadline: None },
    };
    Ok(Response::from_parts(head, body))
}

/// A copy of the request, if it may be sent twice.
fn copy(request: &Request<Upload>) -> Option<Request<Upload>> {
    let may_repeat = request.body().is_end_stream() && is_idempotent(request.method());
    may_repeat.then(|| {
        let mut copy = Request::new(Upload::none());
        copy.method_mut().clone_from(request.method());
        copy.uri_mut().clone_from(request.uri());
        copy.headers_mut().clone_from(request.headers());
        *copy.version_mut() = request.version();
        copy
    })
}

/// The next endpoint in round-robin order, or the client's sticky one. An endpoint that was recently unreachable is
/// chosen only if there is no other.
fn choose(
    running: &Running,
    client: IpAddr,
    failed: &[SocketAddr],
    is_avoided: impl Fn(&SocketAddr) -> bool,
) -> Option<SocketAddr> {
    let all = &running.upstream.endpoints;
    let turn = match all.len() {
        0 => return None,
        1 => 0,
        count => running.turn.fetch_add(1, Ordering::Relaxed) % count,
    };
    let in_turn = || all[turn..].iter().chain(&all[..turn]).filter(|e| !failed.contains(e));
    let mut near = in_turn().filter(|endpoint| !is_avoided(endpoint));
    let chosen = match running.upstream.is_sticky {
        // Rendezvous hashing: most clients keep their endpoint when another one is added or removed.
        true => near.max_by_key(|endpoint| rank(client, endpoint)),
        false => near.next(),
    };
    chosen.or_else(|| in_turn().next()).copied()
}

fn rank(client: IpAddr, endpoint: &SocketAddr) -> u64 {
    let mut hasher = DefaultHasher::new();
    (client, endpoint).hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::upstream::Upstream;
    use std::collections::BTreeSet;

    fn running(count: u8, is_sticky: bool) -> Running {
        let endpoints = (1..=count).map(|n| SocketAddr::from(([10, 42, 0, n], 80))).collect();
        Running::new(Upstream { endpoints, is_sticky, ..Upstream::default() })
    }

    #[test]
    fn round_robin_skips_failed_endpoints() {
        let client = IpAddr::from([192, 0, 2, 1]);
        let three = running(3, false);
        let all = three.upstream.endpoints.clone();
        let turn = |failed: &[SocketAddr], away: Option<SocketAddr>| {
            choose(&three, client, failed, |e| Some(*e) == away).unwrap()
        };
        assert_eq!([0; 4].map(|_| turn(&[], None)), [all[0], all[1], all[2], all[0]]);
        for _ in 0..3 {
            assert_eq!(turn(&all[..2], None), all[2]);
            assert_ne!(turn(&[], Some(all[1])), all[1]);
            assert_eq!(
                turn(&all[..2], Some(all[2])),
                all[2],
                "an avoided endpoint is better than none"
            );
        }
        assert_eq!(choose(&three, client, &all, |_| false), None);
        assert_eq!(choose(&running(0, false), client, &[], |_| false), None);
    }

    #[test]
    fn client_ip_affinity_survives_removal_of_other_endpoints() {
        let (four, three) = (running(4, true), running(3, true));
        let mut used = BTreeSet::new();
        for n in 0..100 {
            let client = IpAddr::from([192, 0, 2, n]);
            let choice = |of: &Running| choose(of, client, &[], |_| false).unwrap();
            let chosen = choice(&four);
            assert_eq!(choice(&four), chosen);
            used.insert(chosen);
            if three.upstream.endpoints.contains(&chosen) {
                assert_eq!(choice(&three), chosen, "removing another endpoint moves no client");
            }
        }
        assert_eq!(used.len(), 4);
    }
}
