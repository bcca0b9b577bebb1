//! Handles the requests on a client's connection.

use crate::annotated::{self, Limiter};
use crate::body::{ResponseBody, Upload};
use crate::client::Client;
use crate::exchange::{Cause, Exchange, Forwarding};
use crate::forward::{Delivery, ForwardError, forward};
use crate::headers;
use crate::listeners::{Entry, Misdirected, Socket};
use crate::mirror::Mirrors;
use crate::pool::Pool;
use crate::routing::{Found, Routing, Running, Shared};
use crate::settings::Settings;
use crate::shares::{Cost, Reservation};
use crate::table::Table;
use crate::tunnel::{self, Tunnel};
use bytes::Bytes;
use http::header::{CONNECTION, CONTENT_TYPE, HeaderValue, LOCATION, RETRY_AFTER, UPGRADE};
use http::{Method, Request, Response, StatusCode, Uri, Version, request::Parts};
use hyper::body::Incoming;
use rkube_api::extensions::acme::CHALLENGE_PATH;
use rkube_api::gateway::cors;
use rkube_api::gateway::filter::{Origin, Redirect};
use rkube_api::ingress::normalized;
use rustls::pki_types::CertificateDer;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OwnedSemaphorePermit;

/// The state shared by the connections of one worker thread.
pub struct Core {
    pub pool: Arc<Pool>,
    pub mirrors: Mirrors,
    pub routing: Shared,
    pub limiter: Arc<Limiter>,
    pub settings: Settings,
}

/// A client's connection.
pub struct ClientConnection {
    pub core: Arc<Core>,
    peer: Client,
    pub socket: Socket,
    /// The TLS server name (SNI), if the connection uses TLS.
    pub server: Option<String>,
    /// The client's unverified certificates; None if the TLS handshake did not request any.
    pub client_chain: Option<Vec<CertificateDer<'static>>>,
    /// It passes to the tunnel after an upgrade.
    permit: Arc<OwnedSemaphorePermit>,
}

pub type Reply = Response<ResponseBody>;

impl ClientConnection {
    pub fn new(
        core: Arc<Core>,
        address: IpAddr,
        socket: Socket,
        permit: OwnedSemaphorePermit,
    ) -> Self {
        let peer = Client::peer(address, socket.is_secure);
        ClientConnection {
            core,
            peer,
            socket,
            server: None,
            client_chain: None,
            permit: Arc::new(permit),
        }
    }

    /// Handles a request. Errors become responses. The reservation must last until the response has ended.
    pub async fn handle(&self, request: Request<Incoming>) -> (Reply, Option<Reservation>) {
        let settings = &self.core.settings;
        let routing = self.core.routing.read().clone();
        let client = self.peer.of_request(request.headers(), &settings.trusted_proxies);
        let mut exchange =
            Exchange::new(routing, client, request.method().clone(), request.uri().clone());
        let is_http1 = request.version() < Version::HTTP_2;
        let request = request.map(|body| Upload::new(body, is_http1));
        let mut reply = self.route(&mut exchange, request).await;
        exchange.finish(&reply, settings.access_log);
        let mut reservation = exchange.reservation.take();
        if let Some(tunnel) = reply.extensions_mut().remove::<Tunnel>() {
            let held = (self.permit.clone(), reservation.take().map(Reservation::into_tunnel));
            tokio::spawn(async move {
                let _held = held;
                tunnel::join(tunnel).await;
            });
        }
        (reply, reservation)
    }

    async fn route(&self, exchange: &mut Exchange, request: Request<Upload>) -> Reply {
        let Exchange { routing, client, owner, reservation, .. } = exchange;
        let routing = &*routing;
        if request.method() == Method::CONNECT {
            return text_reply(StatusCode::METHOD_NOT_ALLOWED, "CONNECT is not supported");
        }
        let (mut head, body) = request.into_parts();
        client.host = match headers::host(&head) {
            Ok(host) => host,
            Err(why) => return text_reply(StatusCode::BAD_REQUEST, why),
        };
        let (found, fallback) = {
            let name = headers::name(client.host.to_str().unwrap_or_default());
            let found = routing.find(self.socket, self.server.as_deref(), &name, &head);
            if let Some(reply) = challenge(&routing.table, &name, head.uri.path(), found.as_ref()) {
                return reply;
            }
            (found, routing.fallback(self.socket, &name))
        };
        if found.is_some() || fallback.is_some() {
            *owner = if fallback.is_some() { None } else { found.as_ref().and_then(Found::owner) };
            *reservation = routing.site(*owner).reserve(Cost::REQUEST);
            if reservation.is_none() {
                return overloaded(head.version);
            }
        }
        if let Some(balancer) = fallback {
            // Boxed, so that the future for Ingress requests stays small.
            let request = Request::from_parts(head, body);
            return Box::pin(self.pass_unknown(balancer, client, request)).await;
        }
        if normalize(&mut head.uri, found.as_ref().map_or(0, Found::path_len)).is_err() {
            return text_reply(
                StatusCode::URI_TOO_LONG,
                "the path is too long once it is normalized",
            );
        }
        match found {
            None => text_reply(StatusCode::NOT_FOUND, "nothing is served at this host and path"),
            Some(Found::Ingress(route)) => {
                let Some(backend) = route.backend else { return *blocked() };
                let request = Request::from_parts(head, body);
                match route.annotated.map(|index| &routing.table.annotated[index]) {
                    Some(rule) => {
                        Box::pin(annotated::serve(self, routing, (route, rule), client, request))
                            .await
                    }
                    None => {
                        let running = &routing.running[backend];
                        let delivery = &mut Delivery::new(client.ip);
                        self.pass(running, client, delivery, request, |_, _| Ok(())).await
                    }
                }
            }
            Some(Found::Gateway(Ok(entry))) => {
                // Boxed, so that the future for Ingress requests stays small.
                Box::pin(self.apply_route(routing, entry, client, head, body)).await
            }
            Some(Found::Gateway(Err(Misdirected))) => misdirected(),
        }
    }

    /// Forwards a request for an unknown host to the load balancer that shares the port.
    async fn pass_unknown(
        &self,
        balancer: &Running,
        client: &Client,
        request: Request<Upload>,
    ) -> Reply {
        // The client has reused the connection of a known host. The load balancer must terminate TLS itself.
        if self.socket.is_secure {
            return misdirected();
        }
        self.pass(balancer, client, &mut Delivery::new(client.ip), request, |_, _| Ok(())).await
    }

    /// Applies the rule of a route.
    async fn apply_route(
        &self,
        routing: &Arc<Routing>,
        entry: &Entry,
        client: &Client,
        head: Parts,
        body: Upload,
    ) -> Reply {
        let (wanted, target) = entry;
        let filters = &target.action.filters;
        let grant = filters.cors.as_ref().map(|cors| cors.grant(&head));
        let mut reply = if grant.is_some() && cors::is_preflight(&head) {
            empty(StatusCode::NO_CONTENT)
        } else if let Some(redirect) = &filters.redirect {
            self.redirect(redirect, &client.host, &head.uri, wanted.prefix())
        } else {
            let response =
                self.call_backend(routing, entry, client, Request::from_parts(head, body));
            within(target.action.timeout, response).await
        };
        if let Some(grant) = grant {
            cors::apply(grant, reply.headers_mut());
        }
        filters.edit_response(reply.headers_mut());
        reply
    }

    fn redirect(&self, redirect: &Redirect, host: &HeaderValue, uri: &Uri, prefix: &str) -> Reply {
        let Socket { port, is_secure } = self.socket;
        let host = &headers::name(host.to_str().unwrap_or_default());
        let location = redirect.location(Origin { is_secure, host, port }, uri, prefix);
        let mut reply = empty(redirect.status);
        reply.headers_mut().extend(HeaderValue::try_from(location).map(|to| (LOCATION, to)));
        reply
    }

    async fn call_backend(
        &self,
        routing: &Arc<Routing>,
        (wanted, target): &Entry,
        client: &Client,
        request: Request<Upload>,
    ) -> Reply {
        let Some((backend, running)) = routing.choose(target) else {
            // gRPC clients must see UNAVAILABLE, which they derive from 503.
            let status = if target.is_grpc {
                StatusCode::SERVICE_UNAVAILABLE
            } else {
                StatusCode::INTERNAL_SERVER_ERROR
            };
            return text_reply(status, "the route has no valid backend for this request");
        };
        let edit = |head: &mut Parts, body: &mut Upload| {
            target.action.filters.edit_request(head, wanted.prefix())?;
            self.core.mirrors.send(routing, target, client.ip, head, body);
            backend.filters.edit_request(head, wanted.prefix())
        };
        let mut reply =
            self.pass(running, client, &mut Delivery::new(client.ip), request, edit).await;
        backend.filters.edit_response(reply.headers_mut());
        reply
    }

    /// Forwards a request. `edit` runs last, so that a client cannot undo its changes by listing headers in
    /// `Connection`.
    pub async fn pass(
        &self,
        running: &Running,
        client: &Client,
        delivery: &mut Delivery,
        mut request: Request<Upload>,
        edit: impl FnOnce(&mut Parts, &mut Upload) -> http::Result<()>,
    ) -> Reply {
        // Take the upgrade here, or the connection would wait for it.
        let is_upgrade = request.headers().contains_key(UPGRADE);
        let theirs = is_upgrade.then(|| hyper::upgrade::on(&mut request));
        let (mut head, mut upload) = request.into_parts();
        let upgrade = headers::upgrade(&head);
        headers::prepare_request(&mut head, client, upgrade.clone());
        if edit(&mut head, &mut upload).is_err() {
            return text_reply(
                StatusCode::URI_TOO_LONG,
                "the path is too long once it is rewritten",
            );
        }
        let request = Request::from_parts(head, upload);
        let mut forwarding = Forwarding::new(delivery, running, client);
        let forwarded = forward(&self.core.pool, running, forwarding.delivery, request).await;
        let mut response = match forwarded {
            Ok(response) => response,
            Err(failure) => return failed(&failure),
        };
        if !response.status().is_server_error() {
            forwarding.succeed();
        }
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            let (Some(theirs), Some(_)) = (theirs, upgrade) else {
                return text_reply(
                    StatusCode::BAD_GATEWAY,
                    "the application switched protocols without an upgrade request",
                );
            };
            let to = response.headers().get(UPGRADE).cloned();
            let application = hyper::upgrade::on(&mut response);
            let (mut head, _) = response.into_parts();
            head.extensions.insert(Tunnel { client: theirs, application });
            headers::prepare_response(&mut head);
            head.headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
            head.headers.extend(to.map(|to| (UPGRADE, to)));
            return Response::from_parts(head, ResponseBody::Whole(None));
        }
        let (mut head, body) = response.into_parts();
        headers::prepare_response(&mut head);
        Response::from_parts(head, body)
    }
}

/// Responds to an ACME challenge for a host with an automatic certificate, unless its own namespace may do that.
fn challenge(table: &Table, host: &str, path: &str, found: Option<&Found>) -> Option<Reply> {
    let token = path.strip_prefix(CHALLENGE_PATH)?;
    let host = table.acme_host(host)?;
    if let Some(response) = host.responses.get(token) {
        return Some(Response::new(ResponseBody::Whole(Some(response.clone().into()))));
    }
    let canary = match found? {
        Found::Ingress(route) => route.annotated.and_then(|index| table.annotated[index].canary),
        Found::Gateway(_) => None,
    };
    let receivers = found?.owner().into_iter().chain(canary.map(|route| route.ingress));
    let is_foreign = receivers
        .flat_map(|index| table.owners().nth(index))
        .any(|(namespace, _)| *namespace != host.namespace);
    is_foreign.then(|| text_reply(StatusCode::NOT_FOUND, "the challenge is unknown"))
}

/// Replaces the request's path if the application could read it differently than the proxy did.
fn normalize(uri: &mut Uri, rule_len: usize) -> http::Result<()> {
    let Some(mut target) = normalized(uri.path(), rule_len) else { return Ok(()) };
    target.extend(uri.query().into_iter().flat_map(|query| ["?", query]));
    set_target(uri, target)
}

/// Replaces the path and query of a URI.
pub fn set_target(uri: &mut Uri, target: String) -> http::Result<()> {
    let mut parts = uri.clone().into_parts();
    parts.path_and_query = Some(target.try_into()?);
    *uri = Uri::from_parts(parts)?;
    Ok(())
}

/// Returns 504 if the response does not begin in time, and aborts a body that does not end in time.
async fn within(time: Option<Duration>, response: impl Future<Output = Reply>) -> Reply {
    let Some(end) = time.map(|time| tokio::time::Instant::now() + time) else {
        return response.await;
    };
    match tokio::time::timeout_at(end, response).await {
        Ok(reply) => reply.map(|body| body.until(end)),
        Err(_) => {
            text_reply(StatusCode::GATEWAY_TIMEOUT, "the application did not respond in time")
        }
    }
}

/// The response for a blocked Ingress. Clients are unauthenticated, so it does not name the annotation.
pub fn blocked() -> Box<Reply> {
    let text =
        "the Ingress requires access control that this proxy does not support; see `rkubectl why`";
    Box::new(text_reply(StatusCode::SERVICE_UNAVAILABLE, text))
}

/// The response for a site that has used up its share. Its clients must not keep the proxy's connections either.
fn overloaded(version: Version) -> Reply {
    let mut reply =
        text_reply(StatusCode::SERVICE_UNAVAILABLE, "the site has too many requests in progress");
    reply.headers_mut().insert(RETRY_AFTER, HeaderValue::from_static("1"));
    if version < Version::HTTP_2 {
        reply.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    }
    reply
}

fn misdirected() -> Reply {
    text_reply(StatusCode::MISDIRECTED_REQUEST, "this host needs a separate connection")
}

pub fn empty(status: StatusCode) -> Reply {
    let mut reply = Response::new(ResponseBody::Whole(None));
    *reply.status_mut() = status;
    reply
}

/// The details are only for the log, because clients are unauthenticated.
fn failed(failure: &ForwardError) -> Reply {
    let (text, details) = match failure {
        ForwardError::NoEndpoints => {
            let text = "the application has no instance that is ready";
            return text_reply(StatusCode::SERVICE_UNAVAILABLE, text);
        }
        ForwardError::Unreachable(why) => ("no instance of the application can be reached", why),
        ForwardError::Broken(why) => {
            ("the application closed the connection before it responded", why)
        }
    };
    let mut reply = text_reply(StatusCode::BAD_GATEWAY, text);
    reply.extensions_mut().insert(Cause(format!("{text} ({details})")));
    reply
}

/// A plain-text response that the proxy itself generates.
pub fn text_reply(status: StatusCode, text: &str) -> Reply {
    let mut reply = Response::new(ResponseBody::Whole(Some(Bytes::from(format!("{text}\n")))));
    *reply.status_mut() = status;
    let kind = HeaderValue::from_static("text/plain; charset=utf-8");
    reply.headers_mut().insert(CONTENT_TYPE, kind);
    if status.is_server_error() {
        reply.extensions_mut().insert(Cause(text.to_owned()));
    }
    reply
}
