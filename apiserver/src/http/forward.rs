//! Helpers shared by the handlers that proxy requests to another server.

use crate::http::body::{Body, BoxError};
use crate::http::pretty::Verbatim;
use crate::http::response;
use bytes::Bytes;
use futures::Stream as Pieces;
use http::{HeaderMap, HeaderName, Response, StatusCode, header};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use rkube_api::ApiError;
use tokio_util::sync::CancellationToken;

/// Returns 502 with upstream's message if the backend responds with a redirect. Clients would follow it with their
/// credentials for this server (CVE-2022-3172).
pub fn reject_redirect<B>(backend: &Response<B>) -> Option<Response<Body>> {
    let redirects =
        backend.status().is_redirection() && backend.headers().contains_key(header::LOCATION);
    let why = "the backend attempted to redirect this request, which is not permitted";
    redirects.then(|| response::text(StatusCode::BAD_GATEWAY, why))
}

/// Streams a backend's response to the client.
pub fn stream_response<S: Send + 'static>(
    backend: Response<Incoming>,
    sender: S,
) -> Response<Body> {
    let (mut head, incoming) = backend.into_parts();
    strip_hop_headers(&mut head.headers);
    head.extensions.insert(Verbatim);
    Response::from_parts(head, Body::stream(chunks(incoming, sender)))
}

/// The chunks of a body. The stream owns `sender`, so the connection lives as long as the body.
pub fn chunks<S: Send + 'static>(
    incoming: Incoming,
    sender: S,
) -> impl Pieces<Item = Result<Bytes, BoxError>> + Send {
    futures::stream::unfold((incoming, sender), |(mut incoming, sender)| async move {
        loop {
            let frame = incoming.frame().await?;
            match frame {
                Ok(frame) => {
                    if let Ok(data) = frame.into_data() {
                        return Some((Ok(data), (incoming, sender)));
                    }
                }
                Err(error) => return Some((Err(error.into()), (incoming, sender))),
            }
        }
    })
}

/// Removes hop-by-hop headers.
pub fn strip_hop_headers(headers: &mut HeaderMap) {
    const HOP_BY_HOP_HEADERS: [HeaderName; 7] = [
        header::CONNECTION,
        header::PROXY_AUTHENTICATE,
        header::PROXY_AUTHORIZATION,
        header::TE,
        header::TRAILER,
        header::TRANSFER_ENCODING,
        header::UPGRADE,
    ];
    let named: Vec<HeaderName> = headers
        .get_all(header::CONNECTION)
        .iter()
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split(','))
        .filter_map(|name| name.trim().parse().ok())
        .collect();
    for name in HOP_BY_HOP_HEADERS.into_iter().chain(named) {
        headers.remove(name);
    }
    headers.remove("keep-alive");
    headers.remove("proxy-connection");
}

/// Responds with 101 and joins the client's connection to the backend's.
///
/// # Errors
///
/// 400 if the client's connection cannot be upgraded.
pub fn switch(
    stopping: &CancellationToken,
    on_upgrade: Option<OnUpgrade>,
    mut backend: Response<Incoming>,
) -> Result<Response<Body>, ApiError> {
    upgrade(stopping, on_upgrade, &mut backend, rkube_streaming::join)?;
    let (head, _) = backend.into_parts();
    Ok(Response::from_parts(head, Body::Empty))
}

/// An upgraded connection.
pub type Stream = TokioIo<Upgraded>;

/// Once both connections are upgraded, runs `joined` to relay between them until it ends or the server stops.
///
/// # Errors
///
/// 400 if the client's connection cannot be upgraded.
pub fn upgrade<F>(
    stopping: &CancellationToken,
    on_upgrade: Option<OnUpgrade>,
    backend: &mut Response<Incoming>,
    joined: impl FnOnce(Stream, Stream) -> F + Send + 'static,
) -> Result<(), ApiError>
where
    F: Future<Output = ()> + Send,
{
    let on_upgrade =
        on_upgrade.ok_or_else(|| ApiError::bad_request("the connection cannot be upgraded"))?;
    let kubelet_side = hyper::upgrade::on(backend);
    let stopping = stopping.clone();
    tokio::spawn(async move {
        let (client, kubelet) = match tokio::try_join!(on_upgrade, kubelet_side) {
            Ok(pair) => pair,
            Err(error) => {
                tracing::debug!(%error, "failed to upgrade connection");
                return;
            }
        };
        tokio::select! {
            () = joined(TokioIo::new(client), TokioIo::new(kubelet)) => {}
            () = stopping.cancelled() => {}
        }
    });
    Ok(())
}
