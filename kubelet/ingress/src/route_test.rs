//! Tests a route from within the proxy, as [`rkube_wire::routes`] describes.

use crate::body::Upload;
use crate::client::Client;
use crate::forward::{Delivery, ForwardError, forward};
use crate::headers;
use crate::listeners::Socket;
use crate::routing::{Found, Routing, Running};
use crate::service::Core;
use crate::table::{Backend, Port};
use http::header::USER_AGENT;
use http::{HeaderValue, Request, StatusCode};
use rkube_wire::routes::{RESPONSE_TIMEOUT, RouteOutcome, RouteTest};
use std::net::Ipv4Addr;
use std::sync::Arc;
use tokio::runtime::Handle;

/// Tests the routes of a running proxy.
#[derive(Clone)]
pub struct RouteTester {
    pub(crate) core: Arc<Core>,
    /// The thread that owns the connections of `core`.
    pub(crate) thread: Handle,
}

impl RouteTester {
    /// Tests a route of an Ingress in `namespace`.
    pub async fn test(self, namespace: String, test: RouteTest) -> RouteOutcome {
        let thread = self.thread.clone();
        let outcome = thread.spawn(async move { self.run(&namespace, &test).await }).await;
        // The thread ends with the last route.
        outcome.unwrap_or(RouteOutcome::NotRouted)
    }

    async fn run(&self, namespace: &str, test: &RouteTest) -> RouteOutcome {
        let sockets = self.core.settings.sockets();
        let Some(socket) = sockets.into_iter().find(|s| s.is_secure == test.is_secure) else {
            return RouteOutcome::PortClosed { cause: "the port is disabled".into() };
        };
        let routing = self.core.routing.read().clone();
        if routing.fallback(socket, &test.host).is_some() {
            let cause =
                format!("port {}: a load balancer gets the hosts that no rule names", socket.port);
            return RouteOutcome::PortClosed { cause };
        }
        match backend(&routing, socket, namespace, test) {
            Ok(running) => self.request(running, test).await,
            Err(outcome) => outcome,
        }
    }

    async fn request(&self, running: &Running, test: &RouteTest) -> RouteOutcome {
        let mut client = Client::peer(Ipv4Addr::LOCALHOST.into(), test.is_secure);
        let Ok(host) = HeaderValue::from_str(&test.host) else { return RouteOutcome::NotRouted };
        client.host = host;
        let request = Request::options("/").header(USER_AGENT, "rkube-probe").body(Upload::none());
        let (mut head, body) = request.expect("the request is constant").into_parts();
        headers::prepare_request(&mut head, &client, None);
        let mut delivery = Delivery::new(client.ip);
        let response =
            forward(&self.core.pool, running, &mut delivery, Request::from_parts(head, body));
        match tokio::time::timeout(RESPONSE_TIMEOUT, response).await {
            Ok(Ok(response)) => served(response.status()),
            Ok(Err(ForwardError::NoEndpoints)) => RouteOutcome::NoEndpoints,
            Ok(Err(ForwardError::Unreachable(cause) | ForwardError::Broken(cause))) => {
                RouteOutcome::Unanswered { cause }
            }
            Err(_) => RouteOutcome::Unanswered {
                cause: format!("no response within {} s", RESPONSE_TIMEOUT.as_secs()),
            },
        }
    }
}

fn served(status: StatusCode) -> RouteOutcome {
    RouteOutcome::Served { status: status.as_u16(), firewall: None }
}

/// The endpoints to which the routing sends the URL, if that is the backend that the test expects. The error is the
/// outcome of a test that needs no request.
fn backend<'r>(
    routing: &'r Routing,
    socket: Socket,
    namespace: &str,
    test: &RouteTest,
) -> Result<&'r Running, RouteOutcome> {
    let request = Request::get(&test.path).body(()).map_err(|_| RouteOutcome::NotRouted)?;
    let (head, ()) = request.into_parts();
    let server = test.is_secure.then_some(test.host.as_str());
    let route = match routing.find(socket, server, &test.host, &head) {
        None => return Err(RouteOutcome::NotRouted),
        Some(Found::Gateway(_)) => return Err(RouteOutcome::Taken),
        Some(Found::Ingress(route)) => route,
    };
    let (owner_namespace, owner) = &routing.table.ingresses[route.ingress];
    if owner_namespace != namespace {
        return Err(RouteOutcome::Taken);
    }
    let index = route.backend.ok_or(RouteOutcome::NotRouted)?;
    let has_expected_backend = match &routing.table.backends[index] {
        Backend::Service((_, service), port)
        | Backend::Https((_, service), port)
        | Backend::Grpc((_, service), port) => {
            *service == test.service && *port == Port::Number(test.port)
        }
        Backend::Grpcs(..) | Backend::Other => false,
    };
    if *owner != test.ingress || !has_expected_backend {
        return Err(RouteOutcome::NotRouted);
    }
    match routing.table.options[route.ingress].redirects.of_all_requests() {
        Some((_, status)) => Err(served(status)),
        None => Ok(&routing.running[index]),
    }
}
