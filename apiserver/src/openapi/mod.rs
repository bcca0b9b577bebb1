//! Serves `/openapi/v2` and `/openapi/v3`.
//!
//! The documents are large and rarely requested, so each is built on demand and evicted a minute after its last use.

pub mod swagger;

use crate::crd::served::Snapshot;
use crate::http::body::Body;
use crate::http::negotiate::{clauses, not_acceptable};
use crate::http::query::Query;
use crate::http::{gzip, response};
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Response, StatusCode, header};
use parking_lot::Mutex;
use rkube_api::ApiError;
use rkube_api::schema::gnostic::{v2, v3};
use rkube_api::schema::{Schema, openapi};
use serde_json::Value;
use std::collections::HashMap;
use std::time::{Duration, Instant};
use swagger::Swagger;

const CACHE_TTL: Duration = Duration::from_secs(60);

/// The cache of OpenAPI documents.
pub struct OpenApi {
    cache: Mutex<HashMap<String, (Bytes, Instant)>>,
}

impl OpenApi {
    pub fn new() -> Self {
        OpenApi { cache: Mutex::default() }
    }

    /// Evicts the documents that were not used recently.
    pub fn evict_unused(&self) {
        self.cache.lock().retain(|_, (_, used)| used.elapsed() < CACHE_TTL);
    }

    /// Handles a GET under `/openapi`. `parts` are the aggregated servers' v2 documents.
    ///
    /// # Errors
    ///
    /// 404 for an unknown document, 406 for an unsupported format.
    pub fn response(
        &self,
        (snapshot, schema): (&Snapshot, &Schema),
        path: &str,
        query: &Query,
        headers: &HeaderMap,
        parts: &[Swagger],
    ) -> Result<Response<Body>, ApiError> {
        let kinds = &snapshot.registry.kinds;
        let forever = query.text("hash").is_some();
        let (tag, content_type, body) = match path.strip_prefix("/openapi/").unwrap_or("") {
            "v2" => {
                let make = || {
                    let mut document = openapi::v2(schema, kinds);
                    swagger::merge(&mut document, parts);
                    document
                };
                let tag = swagger::tag(openapi::hash(kinds), parts);
                self.in_form(headers, &V2, "v2", tag, make)?
            }
            "v3" => {
                acceptable(headers, None)?;
                let body = openapi::v3_index(kinds).to_string();
                (openapi::hash(kinds), "application/json", body.into())
            }
            other => {
                let place = other.strip_prefix("v3/").ok_or_else(ApiError::no_route)?;
                let tag = openapi::v3_hash(kinds, place).ok_or_else(ApiError::no_route)?;
                if query.text("hash").is_some_and(|requested| requested != tag) {
                    return Ok(moved(place, &tag));
                }
                let make = || openapi::v3(schema, kinds, place).unwrap_or_default();
                self.in_form(headers, &V3, other, tag, make)?
            }
        };
        Ok(document(headers, &tag, content_type, body, forever))
    }

    /// A document's ETag, content type and bytes, in the format that the client prefers.
    fn in_form(
        &self,
        headers: &HeaderMap,
        gnostic: &Gnostic,
        name: &str,
        tag: String,
        make: impl FnOnce() -> Value,
    ) -> Result<(String, &'static str, Bytes), ApiError> {
        acceptable(headers, Some(gnostic))?;
        if !gnostic.is_wanted(headers) {
            let body = self.cached(&tag, name, || make().to_string().into());
            return Ok((tag, "application/json", body));
        }
        let tag = format!("{tag}-pb");
        let body = self.cached(&tag, name, || (gnostic.encode)(&make()).into());
        Ok((tag, gnostic.content_type, body))
    }

    /// Returns a cached document by its ETag and name, building it if necessary.
    fn cached(&self, tag: &str, name: &str, make: impl FnOnce() -> Bytes) -> Bytes {
        let key = format!("{tag} {name}");
        if let Some((body, used)) = self.cache.lock().get_mut(&key) {
            *used = Instant::now();
            return body.clone();
        }
        // Two concurrent requests may both build the document. That is cheaper than making one wait under the lock.
        let body = make();
        self.cache.lock().insert(key, (body.clone(), Instant::now()));
        body
    }
}

/// The protobuf (gnostic) encoding of the documents of one OpenAPI version.
struct Gnostic {
    accept: &'static str,
    content_type: &'static str,
    encode: fn(&Value) -> Vec<u8>,
}

const V2: Gnostic =
    Gnostic { accept: v2::ACCEPT, content_type: v2::CONTENT_TYPE, encode: v2::encode };
const V3: Gnostic =
    Gnostic { accept: v3::ACCEPT, content_type: v3::CONTENT_TYPE, encode: v3::encode };

impl Gnostic {
    /// Whether the client prefers this format to JSON.
    fn is_wanted(&self, headers: &HeaderMap) -> bool {
        clauses(accepted(headers)).first().is_some_and(|c| self.is(c.media_type))
    }

    fn is(&self, media_type: &str) -> bool {
        media_type == self.accept || media_type == self.content_type
    }
}

/// Rejects a client that accepts neither JSON nor the document's protobuf format.
fn acceptable(headers: &HeaderMap, gnostic: Option<&Gnostic>) -> Result<(), ApiError> {
    let served = |media_type: &str| {
        ["application/json", "application/*", "*/*"].contains(&media_type)
            || gnostic.is_some_and(|form| form.is(media_type))
    };
    let accept = accepted(headers);
    let taken = accept.trim().is_empty() || clauses(accept).iter().any(|c| served(c.media_type));
    taken.then_some(()).ok_or_else(not_acceptable)
}

fn accepted(headers: &HeaderMap) -> &str {
    headers.get(header::ACCEPT).and_then(|v| v.to_str().ok()).unwrap_or("")
}

/// Redirects a request with a stale hash to the current URL.
fn moved(place: &str, tag: &str) -> Response<Body> {
    let mut response = response::text(StatusCode::MOVED_PERMANENTLY, "");
    if let Ok(value) = HeaderValue::from_str(&format!("/openapi/v3/{place}?hash={tag}")) {
        response.headers_mut().insert(header::LOCATION, value);
    }
    response
}

fn document(
    headers: &HeaderMap,
    tag: &str,
    content_type: &'static str,
    body: Bytes,
    forever: bool,
) -> Response<Body> {
    let quoted = format!("\"{tag}\"");
    let known = headers
        .get(header::IF_NONE_MATCH)
        .and_then(|v| v.to_str().ok())
        .is_some_and(|tags| tags.contains(&quoted));
    let accept = headers.get(header::ACCEPT_ENCODING).and_then(|v| v.to_str().ok()).unwrap_or("");
    let zip = !known && body.len() > gzip::THRESHOLD_BYTES && gzip::is_accepted(accept);
    let mut response = if known {
        let mut response = Response::new(Body::Empty);
        *response.status_mut() = StatusCode::NOT_MODIFIED;
        response
    } else if zip {
        let pieces = gzip::Gzipped::new(std::iter::once(Ok(body)));
        Response::new(Body::stream(futures::stream::iter(pieces)))
    } else {
        Response::new(Body::from(body))
    };
    let out = response.headers_mut();
    out.insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    out.insert(header::VARY, HeaderValue::from_static("Accept, Accept-Encoding"));
    if zip {
        out.insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    }
    if let Ok(value) = HeaderValue::from_str(&quoted) {
        out.insert(header::ETAG, value);
    }
    if forever {
        out.insert(header::CACHE_CONTROL, HeaderValue::from_static("public, immutable"));
    }
    response
}
