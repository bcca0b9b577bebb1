//! Translates the newest WebSocket streaming protocols for kubelets and runtimes that support only SPDY.
//!
//! As in upstream (KEP-4006), the client's WebSocket is terminated here and the backend connection uses SPDY. Older
//! WebSocket protocols are left to the node.

use crate::context::Cx;
use crate::http::body::Body;
use crate::http::forward::{self, Stream};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, header};
use hyper::upgrade::OnUpgrade;
use rkube_api::ApiError;
use rkube_streaming::session::STREAM_PROTOCOL;
use rkube_streaming::spdy::{self, StreamOptions};
use rkube_streaming::websocket;
use tokio_util::sync::CancellationToken;

const WEBSOCKET_HEADERS: [HeaderName; 4] = [
    header::SEC_WEBSOCKET_KEY,
    header::SEC_WEBSOCKET_VERSION,
    header::SEC_WEBSOCKET_PROTOCOL,
    header::SEC_WEBSOCKET_EXTENSIONS,
];
/// The stream protocol that a SPDY port-forward client requests.
const PORT_FORWARD_OVER_SPDY: &str = "portforward.k8s.io";

/// The WebSocket protocol negotiated with the client.
pub struct Translation {
    protocol: &'static str,
    accept: HeaderValue,
}

impl Translation {
    /// The translation that a request for a pod's subresource needs, if any.
    pub fn of(headers: &HeaderMap, subresource: &str) -> Option<Self> {
        let protocol = match subresource {
            "exec" | "attach" => websocket::V5,
            "portforward" => websocket::PORT_FORWARD,
            _ => return None,
        };
        let is_websocket =
            headers.get(header::UPGRADE)?.as_bytes().eq_ignore_ascii_case(b"websocket");
        let offered = headers.get_all(header::SEC_WEBSOCKET_PROTOCOL).iter();
        let mut offered = offered.filter_map(|v| v.to_str().ok()).flat_map(|v| v.split(','));
        if !is_websocket || !offered.any(|p| p.trim() == protocol) {
            return None;
        }
        let key = headers.get(header::SEC_WEBSOCKET_KEY)?;
        let accept = websocket::derive_accept_key(key.as_bytes());
        Some(Translation { protocol, accept: HeaderValue::try_from(accept).ok()? })
    }

    /// Converts the request to the kubelet into a SPDY upgrade request.
    pub fn request_spdy<T>(&self, request: &mut Request<T>) {
        *request.method_mut() = Method::POST;
        let headers = request.headers_mut();
        for name in WEBSOCKET_HEADERS {
            headers.remove(name);
        }
        let inner = match self.protocol {
            websocket::V5 => spdy::PROTOCOL,
            _ => PORT_FORWARD_OVER_SPDY,
        };
        headers.insert(STREAM_PROTOCOL, HeaderValue::from_static(inner));
        headers.insert(header::UPGRADE, HeaderValue::from_static(spdy::UPGRADE));
    }

    /// Completes the client's WebSocket handshake and joins it to the kubelet's SPDY connection.
    ///
    /// # Errors
    ///
    /// 400 if the client's connection cannot be upgraded.
    pub fn switch(
        self,
        stopping: &CancellationToken,
        cx: &Cx,
        on_upgrade: Option<OnUpgrade>,
        mut backend: Response<hyper::body::Incoming>,
    ) -> Result<Response<Body>, ApiError> {
        let flag = |name: &str| cx.query.flag(name) == Some(true);
        let streams = StreamOptions {
            stdin: flag("stdin"),
            stdout: flag("stdout"),
            stderr: flag("stderr"),
            tty: flag("tty"),
        };
        let is_process = self.protocol == websocket::V5;
        let joined = move |client: Stream, kubelet: Stream| async move {
            if is_process {
                websocket::serve_process(client, spdy::open(kubelet, streams)).await
            } else {
                websocket::tunnel(client, kubelet).await
            }
        };
        forward::upgrade(stopping, on_upgrade, &mut backend, joined)?;
        let mut response = Response::new(Body::Empty);
        *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
        let headers = response.headers_mut();
        headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
        headers.insert(header::UPGRADE, HeaderValue::from_static("websocket"));
        headers.insert(header::SEC_WEBSOCKET_ACCEPT, self.accept);
        headers.insert(header::SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(self.protocol));
        Ok(response)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(protocols: &str) -> HeaderMap {
        let pairs = [
            (header::UPGRADE, "WebSocket"),
            (header::SEC_WEBSOCKET_KEY, "dGhlIHNhbXBsZSBub25jZQ=="),
            (header::SEC_WEBSOCKET_PROTOCOL, protocols),
        ];
        pairs.into_iter().map(|(name, v)| (name, HeaderValue::from_str(v).unwrap())).collect()
    }

    #[test]
    fn only_the_newest_protocols_are_translated() {
        let v5 = Translation::of(&headers("v4.channel.k8s.io, v5.channel.k8s.io"), "exec").unwrap();
        // The example of RFC 6455, section 1.3.
        assert_eq!(v5.accept, "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=");
        assert!(Translation::of(&headers("v4.channel.k8s.io"), "exec").is_none());
        assert!(Translation::of(&headers("v5.channel.k8s.io"), "portforward").is_none());
        assert!(Translation::of(&headers("v5.channel.k8s.io"), "log").is_none());
        let tunnel = Translation::of(&headers(websocket::PORT_FORWARD), "portforward").unwrap();
        let mut request = Request::new(());
        *request.headers_mut() = headers(websocket::PORT_FORWARD);
        tunnel.request_spdy(&mut request);
        assert_eq!(request.method(), Method::POST);
        assert_eq!(request.headers()[STREAM_PROTOCOL], "portforward.k8s.io");
        assert!(!request.headers().contains_key(header::SEC_WEBSOCKET_KEY));
    }
}
