//! Compresses responses with gzip while they are streamed.

use crate::body::{AnyError, ResponseBody};
use crate::headers::words;
use crate::service::Reply;
use crate::shares::{Cost, Reservation, Site};
use bytes::Bytes;
use flate2::{Compression, write::GzEncoder};
use http::header::{
    ACCEPT_ENCODING, ACCEPT_RANGES, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_RANGE,
    CONTENT_TYPE, ETAG, IF_MATCH, IF_NONE_MATCH, VARY,
};
use http::{HeaderMap, HeaderValue, Method, Request};
use http_body::{Body, Frame};
use http_body_util::BodyExt;
use std::io::Write;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

/// A shorter body gains less than the header of gzip costs.
const MIN_BYTES: u64 = 1024;
/// Higher levels gain little for the time that they take from the other connections of the thread.
const LEVEL: Compression = Compression::new(4);
/// Replaces the closing quote of a strong ETag, which stands for the exact bytes. A weak tag would never satisfy `If-Match`.
const GZIP_TAG_END: &str = "-rkube-gzip\"";

/// Gives a response the ETag of its compressed form.
pub fn mark_tag(headers: &mut HeaderMap) {
    if let Some(tag) = headers.get_mut(ETAG)
        && !tag.as_bytes().starts_with(b"W/")
        && let Some(start) = tag.as_bytes().strip_suffix(b"\"")
        && let Ok(marked) = HeaderValue::from_bytes(&[start, GZIP_TAG_END.as_bytes()].concat())
    {
        *tag = marked;
    }
}

/// Gives the conditions of a request the application's own ETags. Returns whether one was marked.
pub fn restore_tags(headers: &mut HeaderMap) -> bool {
    let mut has_marked = false;
    for (name, tags) in headers.iter_mut() {
        if [IF_MATCH, IF_NONE_MATCH].contains(name)
            && let Ok(text) = tags.to_str()
            && text.contains(GZIP_TAG_END)
            && let Ok(restored) = text.replace(GZIP_TAG_END, "\"").parse()
        {
            *tags = restored;
            has_marked = true;
        }
    }
    has_marked
}

/// Whether the response to a request may have a body in gzip.
pub fn is_accepted<B>(request: &Request<B>) -> bool {
    let permits_gzip = |word: &str| {
        let (coding, parameter) = word.split_once(';').unwrap_or((word, ""));
        let weight =
            parameter.trim().strip_prefix("q=").and_then(|weight| weight.parse::<f32>().ok());
        coding.trim().eq_ignore_ascii_case("gzip") && weight != Some(0.0)
    };
    request.method() != Method::HEAD && words(request.headers(), ACCEPT_ENCODING).any(permits_gzip)
}

/// Compresses a response if that is worthwhile, the client accepts it, and the site's share has memory for it.
pub fn apply(mut reply: Reply, is_accepted: bool, site: &Arc<Site>) -> Reply {
    let is_short = reply.body().size_hint().upper().is_some_and(|size| size < MIN_BYTES);
    if is_short || !is_compressible(reply.headers()) {
        return reply;
    }
    let headers = reply.headers_mut();
    if !words(headers, VARY).any(|name| name.eq_ignore_ascii_case(ACCEPT_ENCODING.as_str())) {
        headers.append(VARY, ACCEPT_ENCODING.into());
    }
    if !is_accepted {
        return reply;
    }
    let Some(reservation) = site.reserve_spare(Cost::ENCODER) else { return reply };
    headers.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    headers.remove(CONTENT_LENGTH);
    headers.remove(ACCEPT_RANGES);
    mark_tag(headers);
    reply.map(|body| {
        let encoder = Some(GzEncoder::new(Vec::new(), LEVEL));
        ResponseBody::Boxed(
            Compressed {
                body,
                encoder,
                needs_flush: false,
                trailers: None,
                _reservation: reservation,
            }
            .boxed_unsync(),
        )
    })
}

fn is_compressible(headers: &HeaderMap) -> bool {
    let content_type =
        headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let media_type = content_type.split(';').next().unwrap_or_default().trim().to_ascii_lowercase();
    let is_text = media_type.starts_with("text/")
        || ["json", "xml", "javascript", "wasm"].iter().any(|end| media_type.ends_with(end));
    // A stream of events would hold the memory of an encoder for hours.
    let is_stream = media_type == "text/event-stream" || media_type.starts_with("application/grpc");
    let must_stay = headers.contains_key(CONTENT_ENCODING)
        || headers.contains_key(CONTENT_RANGE)
        || words(headers, CACHE_CONTROL).any(|word| word.eq_ignore_ascii_case("no-transform"));
    is_text && !is_stream && !must_stay
}

struct Compressed {
    body: ResponseBody,
    /// `None` once the data has ended.
    encoder: Option<GzEncoder<Vec<u8>>>,
    /// Whether the encoder may hold data that the client has not received.
    needs_flush: bool,
    trailers: Option<Frame<Bytes>>,
    _reservation: Reservation,
}

impl Body for Compressed {
    type Data = Bytes;
    type Error = AnyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, AnyError>>> {
        let this = &mut *self;
        while let Some(encoder) = &mut this.encoder {
            let mut has_ended = false;
            match Pin::new(&mut this.body).poll_frame(cx)? {
                Poll::Ready(Some(frame)) if frame.is_data() => {
                    encoder.write_all(&frame.into_data().unwrap_or_default())?;
                    this.needs_flush = true;
                }
                Poll::Ready(trailers) => {
                    encoder.try_finish()?;
                    this.trailers = trailers;
                    has_ended = true;
                }
                // The application may stream its response, and the client must not wait for a full block.
                Poll::Pending if this.needs_flush => {
                    encoder.flush()?;
                    this.needs_flush = false;
                }
                Poll::Pending => return Poll::Pending,
            }
            let output = std::mem::take(encoder.get_mut());
            if has_ended {
                this.encoder = None;
            }
            if !output.is_empty() {
                return Poll::Ready(Some(Ok(Frame::data(output.into()))));
            }
        }
        Poll::Ready(this.trailers.take().map(Ok))
    }
}
