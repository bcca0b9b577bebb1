//! Encodes objects as responses in the negotiated format.

use super::table;
use crate::context::Cx;
use crate::http::body::Body;
use crate::http::negotiate::{self, Encoding, Shape};
use crate::http::{codec, response};
use crate::object::{json_of, message_of, partial, value_of};
use http::{Response, StatusCode};
use rkube_api::ApiError;
use rkube_api::registry::Kind;
use rkube_store::Object;
use serde_json::Value;

/// Responds with a stored object.
///
/// # Errors
///
/// 406 if it does not support the format.
pub fn respond(
    cx: &Cx,
    kind: &Kind,
    code: StatusCode,
    object: &Object,
) -> Result<Response<Body>, ApiError> {
    let accepted = cx.accepted;
    match (accepted.shape, accepted.encoding) {
        (Shape::Object, Encoding::Json) => {
            Ok(response::bytes(code, "application/json", json_of(kind, object)?))
        }
        (Shape::Object, Encoding::Protobuf) => {
            let message = message_of(kind, object)?;
            let body = codec::envelope(&kind.api_version(), &kind.kind, &message);
            Ok(response::bytes(code, Encoding::Protobuf.media_type(), body))
        }
        _ => respond_value(cx, kind, code, &value_of(kind, object)?),
    }
}

/// Responds with an object that is not stored.
///
/// # Errors
///
/// 406 if it does not support the format.
pub fn respond_value(
    cx: &Cx,
    kind: &Kind,
    code: StatusCode,
    value: &Value,
) -> Result<Response<Body>, ApiError> {
    let accepted = cx.accepted;
    let shaped = match accepted.shape {
        Shape::Object => {
            if accepted.encoding == Encoding::Protobuf {
                let message = codec::message(kind.schema(), kind, value)?;
                let body = codec::envelope(&kind.api_version(), &kind.kind, &message);
                return Ok(response::bytes(code, accepted.encoding.media_type(), body));
            }
            None
        }
        Shape::Metadata => Some(partial(value, accepted.meta_version)),
        Shape::MetadataList => {
            return Err(negotiate::shape_mismatch("PartialObjectMetadataList", &kind.kind, false));
        }
        Shape::Table => Some(table::of_one(cx, kind, value)?),
    };
    let value = shaped.as_ref().unwrap_or(value);
    Ok(response::encoded(code, value, accepted.encoding))
}
