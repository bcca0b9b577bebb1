//! Builds HTTP responses.

use crate::http::body::Body;
use crate::http::negotiate::{Accepted, Encoding};
use bytes::Bytes;
use http::{HeaderValue, Response, StatusCode, header};
use rkube_api::{ApiError, Reason, json_text};
use serde_json::{Value, json};

/// 405 with upstream's message.
pub fn method_not_allowed() -> ApiError {
    ApiError::generic(
        Reason::MethodNotAllowed,
        "the server does not allow this method on the requested resource",
    )
}

/// Builds a response from bytes and a content type.
pub fn bytes(
    code: StatusCode,
    content_type: &'static str,
    body: impl Into<Bytes>,
) -> Response<Body> {
    let body: Bytes = body.into();
    let mut response = Response::new(Body::from(body));
    *response.status_mut() = code;
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

/// Builds a JSON response.
pub fn json(code: StatusCode, value: &Value) -> Response<Body> {
    bytes(code, "application/json", json_text::to_string(value))
}

/// Builds a plain text response.
pub fn text(code: StatusCode, body: impl Into<Bytes>) -> Response<Body> {
    bytes(code, "text/plain; charset=utf-8", body)
}

/// The `Status` response for an error.
pub fn error(error: &ApiError, accepted: Accepted) -> Response<Body> {
    let code = StatusCode::from_u16(error.code()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let mut response = encoded(code, &error.to_status(), accepted.encoding);
    let headers = response.headers_mut();
    if let Some(seconds) = error.retry_after_seconds {
        headers.insert(header::RETRY_AFTER, HeaderValue::from(seconds));
    }
    if error.lacks_leader {
        headers.insert(rkube_api::error::NO_LEADER_HEADER, HeaderValue::from_static("true"));
    }
    if error.reason == Reason::Unauthorized {
        headers
            .insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer realm=\"rkube\""));
    }
    response
}

/// A response with an object in the given encoding, or in JSON if it does not support that encoding.
pub fn encoded(code: StatusCode, object: &Value, encoding: Encoding) -> Response<Body> {
    match encode(object, encoding) {
        Some(body) => bytes(code, encoding.media_type(), body),
        None => json(code, object),
    }
}

/// Encodes an object. Returns `None` if it does not support the encoding.
pub fn encode(object: &Value, encoding: Encoding) -> Option<Bytes> {
    match encoding {
        Encoding::Json => Some(json_text::to_string(object).into()),
        Encoding::Yaml => Some(rkube_api::yaml_text::to_string(object).into()),
        Encoding::Protobuf => crate::http::codec::to_protobuf(object),
    }
}

/// Builds the `Status` of a completed deletion.
pub fn deleted(group: &str, resource: &str, name: &str, uid: &str) -> Value {
    let mut details = json!({"name": name, "kind": resource, "uid": uid});
    if !group.is_empty() {
        details["group"] = group.into();
    }
    json!({
        "kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success", "details": details,
    })
}

/// Adds deduplicated `Warning` headers, up to 4 KiB in total (as in upstream).
pub fn add_warnings(response: &mut Response<Body>, warnings: &[String]) {
    let mut remaining: usize = 4096;
    let mut seen: Vec<&str> = Vec::new();
    for text in warnings {
        if seen.contains(&text.as_str()) || text.len() > remaining {
            continue;
        }
        remaining -= text.len();
        seen.push(text);
        let quoted = text.replace('\\', "\\\\").replace('"', "\\\"").replace(['\r', '\n'], " ");
        let value = format!("299 - \"{quoted}\"");
        if let Ok(value) = HeaderValue::from_bytes(value.as_bytes()) {
            response.headers_mut().append(header::WARNING, value);
        }
    }
}
