//! Encodes and decodes bodies as JSON, YAML and protobuf.

use crate::http::negotiate::Encoding;
use bytes::Bytes;
use rkube_api::registry::Kind;
use rkube_api::schema::{self, Decoded, FieldValidation, Schema, TypeId, protobuf};
use rkube_api::{ApiError, GroupVersionKind};
use serde_json::Value;

/// Returns the schema type of a kind.
///
/// # Errors
/// 500 if the schema has no such type.
pub fn type_of(schema: &Schema, kind: &Kind) -> Result<TypeId, ApiError> {
    schema
        .id(&kind.type_name)
        .ok_or_else(|| ApiError::internal(format!("the schema has no type {}", kind.type_name)))
}

/// Looks up a schema type by name.
///
/// # Errors
/// 500 if the schema has no such type.
pub fn type_named(schema: &Schema, name: &str) -> Result<TypeId, ApiError> {
    schema.id(name).ok_or_else(|| ApiError::internal(format!("the schema has no type {name}")))
}

/// Decodes a body as the given type.
///
/// # Errors
///
/// 400 with upstream's message.
pub fn decode(
    schema: &Schema,
    id: TypeId,
    encoding: Encoding,
    body: &[u8],
    mode: FieldValidation,
) -> Result<Decoded, ApiError> {
    match encoding {
        Encoding::Json => schema::decode(schema, id, body, mode),
        Encoding::Yaml => schema::decode_yaml(schema, id, body, mode),
        Encoding::Protobuf => protobuf::decode(schema, id, body),
    }
}

/// Encodes an object as a protobuf message, without the envelope.
///
/// # Errors
/// 406 if the kind has no protobuf encoding.
pub fn message(schema: &Schema, kind: &Kind, value: &Value) -> Result<Bytes, ApiError> {
    Ok(protobuf::encode_message(schema, type_of(schema, kind)?, value)?.into())
}

/// Encodes only an object's metadata as a protobuf message.
///
/// # Errors
/// 406 if the schema has no such type.
pub fn partial_message(schema: &Schema, value: &Value) -> Result<Bytes, ApiError> {
    let id = type_named(schema, "meta.v1.PartialObjectMetadata")?;
    Ok(protobuf::encode_message(schema, id, value)?.into())
}

/// Wraps a message in the Kubernetes protobuf envelope.
pub fn envelope(api_version: &str, kind: &str, message: &[u8]) -> Bytes {
    protobuf::envelope(&GroupVersionKind::new(api_version, kind), message)
}

/// Appends one watch event as a protobuf frame.
pub fn watch_frame(chunk: &mut Vec<u8>, event_type: &str, object: &[u8]) {
    chunk.extend_from_slice(&protobuf::watch_frame(event_type, object));
}

/// Encodes a built-in object and its envelope, based on its `apiVersion` and `kind`. Returns `None` if it has no
/// protobuf encoding.
pub fn to_protobuf(value: &Value) -> Option<Bytes> {
    let schema = schema::builtin();
    let gvk = GroupVersionKind::new(value["apiVersion"].as_str()?, value["kind"].as_str()?);
    let id = match gvk.kind.as_str() {
        "Status" => schema.id("meta.v1.Status")?,
        "PartialObjectMetadata" => schema.id("meta.v1.PartialObjectMetadata")?,
        kind @ ("APIGroup" | "APIGroupList" | "APIResourceList" | "APIVersions") => {
            schema.id(&format!("meta.v1.{kind}"))?
        }
        kind => schema
            .id_of_kind(if gvk.group.is_empty() { "core" } else { &gvk.group }, &gvk.version, kind)
            .or_else(|| schema.id_of_kind(&gvk.group, &gvk.version, kind))?,
    };
    protobuf::encode(schema, &gvk, id, value).ok()
}
