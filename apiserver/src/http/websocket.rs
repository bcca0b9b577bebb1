//! Serves logs and watches over WebSocket, for clients such as browsers that cannot read a streaming response.
//!
//! As in upstream, a watch sends one text message per event, with whichever subprotocol the client offers first. A log
//! sends an empty message and then binary messages (`binary.k8s.io`, or no subprotocol) or base64 text messages
//! (`base64.binary.k8s.io`). Errors are returned as plain HTTP responses.

use crate::http::body::{Body, BoxError};
use crate::http::forward::Stream;
use crate::http::request_info::RequestInfo;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::{self, BoxStream};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode, header};
use http_body_util::BodyExt;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use rkube_streaming::websocket::{self, Piece};
use tokio_util::sync::CancellationToken;

const BINARY_SUBPROTOCOL: &str = "binary.k8s.io";
const BASE64_SUBPROTOCOL: &str = "base64.binary.k8s.io";
/// The subprotocol prefix that carries a browser's token and does not describe the stream.
const BEARER_SUBPROTOCOL_PREFIX: &str = "base64url.bearer.authorization.k8s.io.";
/// The handshake headers, which must not be forwarded to a kubelet.
const HANDSHAKE_HEADERS: [HeaderName; 6] = [
    header::UPGRADE,
    header::CONNECTION,
    header::SEC_WEBSOCKET_KEY,
    header::SEC_WEBSOCKET_VERSION,
    header::SEC_WEBSOCKET_PROTOCOL,
    header::SEC_WEBSOCKET_EXTENSIONS,
];

/// How a stream is split into messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Framing {
    /// One text message per line.
    Lines,
    /// One binary message per chunk.
    Bytes,
    /// One base64 text message per chunk.
    Base64,
}

/// A pending WebSocket upgrade for a log or watch.
pub struct Socket {
    accept: HeaderValue,
    protocol: Option<HeaderValue>,
    framing: Framing,
    on_upgrade: OnUpgrade,
}

impl Socket {
    /// Extracts the WebSocket handshake from a log or watch request, which then becomes a plain request.
    pub fn from_request(info: &RequestInfo, parts: &mut Parts) -> Option<Self> {
        let is_log = info.resource == "pods" && info.subresource == "log" && info.verb == "get";
        let is_watch = info.verb == "watch";
        if !is_log && !is_watch || !is_websocket(&parts.headers) {
            return None;
        }
        let (protocol, framing) = if is_log {
            log_protocol(&parts.headers)?
        } else {
            (offered(&parts.headers).next().map(str::to_owned), Framing::Lines)
        };
        let key = parts.headers.get(header::SEC_WEBSOCKET_KEY)?;
        let accept = websocket::derive_accept_key(key.as_bytes());
        let socket = Self {
            accept: HeaderValue::try_from(accept).ok()?,
            protocol: protocol.map(HeaderValue::try_from).transpose().ok()?,
            framing,
            on_upgrade: parts.extensions.remove::<OnUpgrade>()?,
        };
        for name in HANDSHAKE_HEADERS {
            parts.headers.remove(name);
        }
        Some(socket)
    }

    /// Responds with 101 and sends the response body over the socket. An error response is returned unchanged.
    pub fn serve(self, stopping: &CancellationToken, response: Response<Body>) -> Response<Body> {
        if response.status() != StatusCode::OK {
            return response;
        }
        let pieces = pieces(self.framing, response.into_body());
        let on_upgrade = self.on_upgrade;
        let stopping = stopping.clone();
        tokio::spawn(async move {
            let client: Stream = match on_upgrade.await {
                Ok(client) => TokioIo::new(client),
                Err(error) => return tracing::debug!(%error, "failed to upgrade connection"),
            };
            tokio::select! {
                () = websocket::serve_pieces(client, pieces) => {}
                () = stopping.cancelled() => {}
            }
        });
        let mut response = Response::new(Body::Empty);
        *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
        let headers = response.headers_mut();
        headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
        headers.insert(header::UPGRADE, HeaderValue::from_static("websocket"));
        headers.insert(header::SEC_WEBSOCKET_ACCEPT, self.accept);
        if let Some(protocol) = self.protocol {
            headers.insert(header::SEC_WEBSOCKET_PROTOCOL, protocol);
        }
        response
    }
}

fn is_websocket(headers: &HeaderMap) -> bool {
    let upgrade = headers.get(header::UPGRADE);
    upgrade.is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"websocket"))
}

/// The subprotocols that a client offers for the stream.
fn offered(headers: &HeaderMap) -> impl Iterator<Item = &str> {
    let offered = headers.get_all(header::SEC_WEBSOCKET_PROTOCOL).iter();
    let offered =
        offered.filter_map(|value| value.to_str().ok()).flat_map(|value| value.split(','));
    offered
        .map(str::trim)
        .filter(|name| !name.is_empty() && !name.starts_with(BEARER_SUBPROTOCOL_PREFIX))
}

/// The first offered subprotocol that is supported for logs, or `None` if only others are offered.
fn log_protocol(headers: &HeaderMap) -> Option<(Option<String>, Framing)> {
    let mut offered = offered(headers).peekable();
    if offered.peek().is_none() {
        return Some((None, Framing::Bytes));
    }
    let known = offered.find_map(|name| match name {
        BINARY_SUBPROTOCOL => Some((name, Framing::Bytes)),
        BASE64_SUBPROTOCOL => Some((name, Framing::Base64)),
        _ => None,
    });
    known.map(|(name, cut)| (Some(name.to_owned()), cut))
}

/// Splits a body into messages, stopping at the first error.
fn pieces(framing: Framing, body: Body) -> BoxStream<'static, Piece> {
    let data = body.into_data_stream();
    let data = data.take_while(|part: &Result<Bytes, BoxError>| {
        let good = part.is_ok();
        async move { good }
    });
    let data = data.filter_map(async |part| part.ok());
    match framing {
        Framing::Bytes => {
            let first = stream::iter([Piece::Binary(Vec::new())]);
            first.chain(data.map(|bytes| Piece::Binary(bytes.into()))).boxed()
        }
        Framing::Base64 => {
            let first = stream::iter([Piece::Text(String::new())]);
            first.chain(data.map(|bytes| Piece::Text(STANDARD.encode(bytes)))).boxed()
        }
        // The server produces these lines itself, so every chunk ends at an event boundary.
        Framing::Lines => data.flat_map(|bytes| stream::iter(lines(&bytes))).boxed(),
    }
}

fn lines(bytes: &[u8]) -> Vec<Piece> {
    let lines = bytes.split_inclusive(|byte| *byte == b'\n');
    lines.map(|line| Piece::Text(String::from_utf8_lossy(line).into_owned())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(protocols: &[&str]) -> HeaderMap {
        let pair =
            |value: &&str| (header::SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_str(value).unwrap());
        protocols.iter().map(pair).collect()
    }

    #[test]
    fn logs_are_streamed_as_binary_or_base64() {
        let cases = [
            (vec![], Some((None, Framing::Bytes))),
            (vec!["binary.k8s.io"], Some((Some(BINARY_SUBPROTOCOL), Framing::Bytes))),
            (vec!["x, base64.binary.k8s.io"], Some((Some(BASE64_SUBPROTOCOL), Framing::Base64))),
            (vec!["base64url.bearer.authorization.k8s.io.YQ, binary.k8s.io"], {
                Some((Some(BINARY_SUBPROTOCOL), Framing::Bytes))
            }),
            (vec!["v4.channel.k8s.io"], None),
        ];
        for (offered, wanted) in cases {
            let wanted = wanted.map(|(name, cut)| (name.map(str::to_owned), cut));
            assert_eq!(log_protocol(&headers(&offered)), wanted, "{offered:?}");
        }
    }

    #[tokio::test]
    async fn watch_is_framed_by_line_and_log_by_chunk() {
        let body = || {
            let parts = [Ok(Bytes::from("a\nb\n")), Err("broken off".into()), Ok("c\n".into())];
            Body::stream(stream::iter(parts))
        };
        let watched: Vec<Piece> = pieces(Framing::Lines, body()).collect().await;
        assert_eq!(watched, [Piece::Text("a\n".into()), Piece::Text("b\n".into())]);
        let log: Vec<Piece> = pieces(Framing::Bytes, body()).collect().await;
        assert_eq!(log, [Piece::Binary(vec![]), Piece::Binary(b"a\nb\n".to_vec())]);
        let log: Vec<Piece> = pieces(Framing::Base64, body()).collect().await;
        assert_eq!(log, [Piece::Text(String::new()), Piece::Text("YQpiCg==".into())]);
    }
}
