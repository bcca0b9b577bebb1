//! Forwards one request to an endpoint, and retries on another endpoint when that is safe.

use crate::attempts::Attempts;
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
use rkube_api::extensions::compose::OTHER_PROTOCOL;
use rkube_net::services::AppProtocol;
use std::error::Error;
use std::io::{self, ErrorKind};
use std::iter::successors;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;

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
    /// Every endpoint that was tried was unreachable, or has left.
    Unreachable(String),
    /// An endpoint received the request, and the connection broke.
    Broken(String),
}

/// The parameters for forwarding one request to an endpoint.
pub struct Delivery {
    pub client: IpAddr,
    /// The endpoint to try first. [`forward`] replaces it with the endpoint that responded, if any.
    pub endpoint: Option<SocketAddr>,
    /// The endpoint of the latest attempt.
    pub attempted: Option<SocketAddr>,
    /// The timeout that the user set. Unlike the default, it excludes an endpoint from further attempts.
    pub connect_timeout: Option<Duration>,
}

impl Delivery {
    pub fn new(client: IpAddr) -> Self {
        Delivery { client, endpoint: None, attempted: None, connect_timeout: None }
    }
}

/// How an exchange with an endpoint has failed.
#[derive(Clone, Copy, PartialEq)]
enum Failure {
    /// None of the request was sent.
    Unsent,
    /// The endpoint's node is unreachable.
    NodeLost,
    /// The endpoint's kernel has reset the connection, as it does if the application has not read the request.
    Reset,
    /// The application has closed the connection without a response.
    Closed,
    /// The application has closed the connection in the middle of its response.
    Truncated,
}

impl Failure {
    /// The failure of a request that was sent. `otherwise` applies unless the kernel has reported it.
    fn of(error: &hyper::Error, otherwise: Failure) -> Self {
        let mut causes = successors(error.source(), |cause| (*cause).source());
        match causes.find_map(|cause| cause.downcast_ref::<io::Error>()).map(io::Error::kind) {
            Some(
                ErrorKind::TimedOut | ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable,
            ) => Failure::NodeLost,
            Some(ErrorKind::ConnectionReset) if otherwise == Failure::Closed => Failure::Reset,
            _ => otherwise,
        }
    }
}

/// Sends a request to one of the endpoints. It is retried if none of it was sent.
///
/// A request that an application has received may have crashed it. So it goes to another endpoint only if it is idempotent, the
/// client has received nothing yet, and something else explains the failure: a lost node, or an update that removed the endpoint.
pub async fn forward(
    pool: &Arc<Pool>,
    running: &Running,
    delivery: &mut Delivery,
    mut request: Request<Upload>,
) -> Result<Response<ResponseBody>, ForwardError> {
    let mut attempts = Attempts::new(pool, running, delivery.client);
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
    // The endpoint that has closed a pooled connection. It may have crashed, or only have found the connection idle.
    let mut suspect = None;
    let mut was_reset = false;
    while let Some(endpoint) = attempts.next(suspect.or(preferred)) {
        delivery.attempted = Some(endpoint);
        let is_suspect = suspect.take() == Some(endpoint);
        let place = PoolKey { endpoint, app_protocol, is_bulk };
        let source = running.upstream.source(endpoint);
        let copy = copy(&request);
        let may_repeat = copy.is_some();
        let pooled = if is_suspect { None } else { pool.take(place, may_repeat) };
        let is_new = pooled.is_none();
        let mut sender = match pooled {
            Some(sender) => sender,
            None => match connect(place, source, &pool.tls, timeout).await {
                Ok(sender) => sender,
                Err(error) if is_suspect && error.kind() == ErrorKind::ConnectionRefused => {
                    attempts.avoid(endpoint);
                    return Err(ForwardError::Broken(format!("{endpoint}: {error}")));
                }
                Err(error) => {
                    // This is common during rolling updates.
                    match delivery.connect_timeout {
                        Some(_) => attempts.avoid(endpoint),
                        None => attempts.record_connect_error(endpoint, &error),
                    }
                    why = ForwardError::Unreachable(format!("{endpoint}: {error}"));
                    continue;
                }
            },
        };
        if is_new {
            pool.share(place, &sender);
        }
        let exchange = async {
            match sender.send(request).await {
                Ok(response) => {
                    let lease = pool.lease(place, sender, response.headers());
                    let response = to_response(response, lease, may_repeat).await;
                    response.map_err(|error| {
                        (None, Failure::of(&error, Failure::Truncated), error.to_string())
                    })
                }
                Err(mut error) => {
                    let unsent = error.take_message();
                    let failure = match unsent {
                        Some(_) => Failure::Unsent,
                        None => Failure::of(error.error(), Failure::Closed),
                    };
                    let error = error.error();
                    let text = if error.is_parse() {
                        format!("{OTHER_PROTOCOL}: {error}")
                    } else {
                        error.to_string()
                    };
                    Err((unsent, failure, text))
                }
            }
        };
        let outcome = tokio::select! {
            biased;
            outcome = exchange => outcome,
            () = pool.until_withdrawn(endpoint), if may_repeat => {
                attempts.avoid(endpoint);
                Err((None, Failure::NodeLost, "its node is unreachable".into()))
            }
        };
        let (unsent, failure, error) = match outcome {
            Ok(reply) => {
                delivery.endpoint = Some(endpoint);
                return Ok(reply);
            }
            Err(failed) => failed,
        };
        let text = format!("{endpoint}: {error}");
        let Some(again) = unsent.or(copy) else { return Err(ForwardError::Broken(text)) };
        match failure {
            // A pooled connection may have been closed for being idle, which does not mean that the endpoint has failed.
            Failure::Unsent if !is_new => {}
            Failure::Reset | Failure::Closed if !is_new => suspect = Some(endpoint),
            Failure::Unsent | Failure::NodeLost => attempts.skip(endpoint),
            _ if attempts.has_left(endpoint) => attempts.skip(endpoint),
            // Some applications reset a connection after they have read from it, so this counts only once.
            Failure::Reset if !std::mem::replace(&mut was_reset, true) => attempts.skip(endpoint),
            Failure::Reset | Failure::Closed | Failure::Truncated => {
                return Err(ForwardError::Broken(text));
            }
        }
        request = again;
        why = ForwardError::Unreachable(text);
    }
    Err(why)
}

/// Opens a dedicated TCP connection to one of the endpoints, for TLS passthrough.
pub async fn dial(pool: &Pool, running: &Running, client: IpAddr) -> io::Result<TcpStream> {
    let mut attempts = Attempts::new(pool, running, client);
    let mut why = io::Error::other("no endpoint is ready");
    while let Some(endpoint) = attempts.next(None) {
        match open(endpoint, running.upstream.source(endpoint), CONNECT_TIMEOUT).await {
            Ok(stream) => return Ok(stream),
            Err(error) => why = error,
        }
        attempts.record_connect_error(endpoint, &why);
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
