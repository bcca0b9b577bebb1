//! The HTTP server. It serves static files and accepts WebSockets, and never forwards a request.

use crate::console::Console;
use crate::login::Logins;
use crate::tab::{self, Socket};
use crate::{assets, peer};
use bytes::Bytes;
use futures::{SinkExt, StreamExt};
use http::header::{ALLOW, CONTENT_TYPE, HOST, ORIGIN};
use http::{HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::{TokioIo, TokioTimer};
use serde_json::json;
use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use tokio_tungstenite::tungstenite::handshake::server::create_response_with_body;
use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{self, Message};

const MAX_CONNECTIONS: usize = 128;
const MAX_MESSAGE_BYTES: usize = 8 << 20;
/// How long a client may take to send a request, or its credentials.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
/// How often an open tab's session is compared with the wall clock.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(10);

const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
    base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types page";

/// The headers of every response.
const HEADERS: [(&str, &str); 6] = [
    ("cache-control", "no-store"),
    ("content-security-policy", POLICY),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("referrer-policy", "no-referrer"),
    ("x-content-type-options", "nosniff"),
];

pub struct Server {
    pub console: Rc<Console>,
    pub address: SocketAddr,
    pub logins: RefCell<Logins>,
}

impl Server {
    pub async fn accept(self: Rc<Self>, listener: TcpListener) -> ! {
        let permits = Arc::new(Semaphore::new(MAX_CONNECTIONS));
        loop {
            let permit = Arc::clone(&permits).acquire_owned().await;
            // A failure is temporary: the client has reset the connection, or no file descriptor is free.
            let Ok((stream, client)) = listener.accept().await else {
                sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            };
            let server = Rc::clone(&self);
            tokio::task::spawn_local(async move {
                // A connection's error concerns only its client, which reconnects.
                let _ = server.serve(stream, client).await;
                drop(permit);
            });
        }
    }

    async fn serve(
        &self,
        stream: TcpStream,
        client: SocketAddr,
    ) -> Result<(), Box<dyn std::error::Error>> {
        stream.set_nodelay(true)?;
        let upgrade: Cell<Option<OnUpgrade>> = Cell::new(None);
        let service = hyper::service::service_fn(|mut request: Request<Incoming>| {
            let pending = hyper::upgrade::on(&mut request);
            let response = respond(&request);
            if response.status() == StatusCode::SWITCHING_PROTOCOLS {
                upgrade.set(Some(pending));
            }
            std::future::ready(Ok::<_, !>(response))
        });
        let mut http = hyper::server::conn::http1::Builder::new();
        http.timer(TokioTimer::new()).header_read_timeout(REQUEST_TIMEOUT);
        http.serve_connection(TokioIo::new(stream), service).with_upgrades().await?;
        let Some(upgrade) = upgrade.take() else { return Ok(()) };
        let config = WebSocketConfig::default().max_message_size(Some(MAX_MESSAGE_BYTES));
        let config = config.max_frame_size(Some(MAX_MESSAGE_BYTES));
        let socket =
            Socket::from_raw_socket(TokioIo::new(upgrade.await?), Role::Server, Some(config));
        Ok(self.serve_socket(socket.await, client).await?)
    }

    async fn serve_socket(
        &self,
        mut socket: Socket,
        client: SocketAddr,
    ) -> tungstenite::Result<()> {
        let Ok(Some(first)) = timeout(REQUEST_TIMEOUT, socket.next()).await else { return Ok(()) };
        let credentials = serde_json::from_slice(&first?.into_data()).unwrap_or_default();
        let is_owner = || peer::is_owner(client, self.address);
        let session =
            self.logins.borrow_mut().authenticate(credentials, is_owner, SystemTime::now());
        match session {
            Err(reason) => {
                socket.send(Message::text(json!({"rejected": reason}).to_string())).await?
            }
            Ok(session) => {
                socket.send(Message::text(json!({"token": session.token}).to_string())).await?;
                let expiry = async {
                    while SystemTime::now() < session.expires {
                        sleep(EXPIRY_INTERVAL).await;
                    }
                };
                tokio::select! {
                    result = tab::serve(Rc::clone(&self.console), &mut socket) => result?,
                    () = expiry => {}
                }
            }
        }
        socket.close(None).await
    }
}

fn respond<B>(request: &Request<B>) -> Response<Full<Bytes>> {
    let mut response = dispatch(request).unwrap_or_else(|(status, message)| {
        let mut response = file("text/plain; charset=utf-8", message);
        *response.status_mut() = status;
        response.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
        response
    });
    for (name, value) in HEADERS {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

fn dispatch<B>(request: &Request<B>) -> Result<Response<Full<Bytes>>, (StatusCode, &'static str)> {
    let header = |name| request.headers().get(name).map(|value| value.to_str().unwrap_or_default());
    // A page on another domain can resolve its name to loopback (DNS rebinding). The port is not checked, because an SSH
    // tunnel may use another one.
    let host = header(HOST).unwrap_or_default();
    let name = host
        .rsplit_once(':')
        .filter(|(_, port)| port.parse::<u16>().is_ok())
        .map_or(host, |(name, _)| name);
    if !matches!(name, "127.0.0.1" | "localhost" | "[::1]") {
        return Err((
            StatusCode::FORBIDDEN,
            "The console accepts only the hosts 127.0.0.1 and localhost.\n",
        ));
    }
    let is_socket = request.uri().path() == "/socket";
    let is_same_origin = |origin: &str| origin.strip_prefix("http://") == Some(host);
    if !header(ORIGIN).map_or(!is_socket, is_same_origin) {
        return Err((
            StatusCode::FORBIDDEN,
            "The console accepts no requests from another origin.\n",
        ));
    }
    if !matches!(*request.method(), Method::GET | Method::HEAD) {
        return Err((StatusCode::METHOD_NOT_ALLOWED, "The method is not allowed.\n"));
    }
    if is_socket {
        let invalid = |_| (StatusCode::BAD_REQUEST, "This path requires a WebSocket.\n");
        return create_response_with_body(request, Full::default).map_err(invalid);
    }
    let missing = (StatusCode::NOT_FOUND, "The console has no page at this address.\n");
    let (content_type, content) = assets::find(request.uri().path()).ok_or(missing)?;
    Ok(file(content_type, content))
}

fn file(content_type: &'static str, content: &'static str) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::from(content));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(path: &str, host: &str, origin: Option<&str>) -> u16 {
        let mut request = Request::get(path)
            .header(HOST, host)
            .header("connection", "Upgrade")
            .header("upgrade", "websocket")
            .header("sec-websocket-version", "13")
            .header("sec-websocket-key", "AAAAAAAAAAAAAAAAAAAAAA==");
        if let Some(origin) = origin {
            request = request.header(ORIGIN, origin);
        }
        let response = respond(&request.body(()).unwrap());
        assert_eq!(response.headers()["content-security-policy"], POLICY);
        response.status().as_u16()
    }

    #[test]
    fn only_loopback_hosts_and_the_same_origin_are_accepted() {
        for (path, host, origin, expected) in [
            ("/", "127.0.0.1:81", None, 200),
            ("/apps/a/pod/b", "localhost", None, 200),
            ("/", "example.test:81", None, 403),
            ("/", "localhost.example.test", None, 403),
            ("/", "localhost:81@example.test", None, 403),
            ("/", "", None, 403),
            ("/socket", "localhost:81", Some("http://localhost:81"), 101),
            ("/socket", "localhost:81", Some("http://localhost"), 403),
            ("/socket", "localhost:81", Some("https://localhost:81"), 403),
            ("/socket", "localhost:81", Some("null"), 403),
            ("/socket", "localhost:81", None, 403),
            ("/socket", "example.test:81", Some("http://example.test:81"), 403),
            ("/assets/main.js", "localhost:81", Some("http://localhost"), 403),
            ("/api/v1/namespaces/a/pods/b/proxy/", "localhost:81", None, 404),
        ] {
            assert_eq!(status(path, host, origin), expected, "{path} {host} {origin:?}");
        }
    }
}
