//! What all have in common that hand requests on to another server.

use crate::http::body::{Body, BoxError};
use crate::http::pretty::AsItIs;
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

/// 502 for a redirect, worded as upstream. What stands behind this server doesn't send its clients
/// elsewhere: they would follow with whatever they show here (CVE-2022-3172).
pub fn refused_redirect<B>(answer: &Response<B>) -> Option<Response<Body>> {
    let redirects =
        answer.status().is_redirection() && answer.headers().contains_key(header::LOCATION);
    let why = "the backend attempted to redirect this request, which is not permitted";
    redirects.then(|| response::text(StatusCode::BAD_GATEWAY, why))
}

/// An answer as it comes.
pub fn pass_back<S: Send + 'static>(answer: Response<Incoming>, sender: S) -> Response<Body> {
    let (mut head, incoming) = answer.into_parts();
    strip_hop_headers(&mut head.headers);
    head.extensions.insert(AsItIs);
    Response::from_parts(head, Body::stream(pieces(incoming, sender)))
}

/// What a body consists of. The connection lives as long as the body: the sender goes with it.
pub fn pieces<S: Send + 'static>(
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

/// Takes away what is meant for one connection only.
pub fn strip_hop_headers(headers: &mut HeaderMap) {
    const HOP: [HeaderName; 7] = [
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
    for name in HOP.into_iter().chain(named) {
        headers.remove(name);
    }
    headers.remove("keep-alive");
    headers.remove("proxy-connection");
}

/// Answers 101 and joins the two connections.
///
/// # Errors
/// 400 if the client's connection can't be upgraded.
pub fn switch(
    stopping: &CancellationToken,
    on_upgrade: Option<OnUpgrade>,
    mut answer: Response<Incoming>,
) -> Result<Response<Body>, ApiError> {
    upgrade(stopping, on_upgrade, &mut answer, rkube_streaming::join)?;
    let (head, _) = answer.into_parts();
    Ok(Response::from_parts(head, Body::Empty))
}

/// A connection after its upgrade.
pub type Stream = TokioIo<Upgraded>;

/// Has `joined` carry what both sides say, once both are upgraded, until it or the server ends.
///
/// # Errors
/// 400 if the client's connection can't be upgraded.
pub fn upgrade<F>(
    stopping: &CancellationToken,
    on_upgrade: Option<OnUpgrade>,
    answer: &mut Response<Incoming>,
    joined: impl FnOnce(Stream, Stream) -> F + Send + 'static,
) -> Result<(), ApiError>
where
    F: Future<Output = ()> + Send,
{
    let on_upgrade =
        on_upgrade.ok_or_else(|| ApiError::bad_request("the connection cannot be upgraded"))?;
    let kubelet_side = hyper::upgrade::on(answer);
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
