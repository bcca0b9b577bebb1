//! Converts objects between the store's bytes, JSON values and response encodings.

use crate::authn::join_token;
use crate::certificates;
use crate::http::codec;
use bytes::Bytes;
use jiff::Timestamp;
use rkube_api::ApiError;
use rkube_api::json_scan::{self, Scanner};
use rkube_api::patch::managed;
use rkube_api::registry::{self, Kind, index_terms};
use rkube_api::schema::Transcoder;
use rkube_store::{Header, Key, NewObject, Object};
use serde_json::{Value, json};
use std::time::Duration;

/// The slot of the protobuf message among an object's cached encodings.
const PROTOBUF_SLOT: usize = 0;
/// The slot of the cached metadata-only encoding.
const METADATA_SLOT: usize = 2;

/// Returns the store key of an object.
pub fn key_of(kind: &Kind, namespace: &str, name: &str) -> Key {
    let namespace = if kind.namespaced { namespace } else { "" };
    Key::new(kind.store_resource().as_str(), namespace, name)
}

/// Decodes a stored object as the kind.
///
/// # Errors
///
/// 500 if the stored object is not valid JSON.
pub fn value_of(kind: &Kind, object: &Object) -> Result<Value, ApiError> {
    read(kind, object, |json| serde_json::from_slice(json))
}

/// Like [`value_of`], but keeps the managed fields packed, for an object that will be written back.
pub fn packed_of(kind: &Kind, object: &Object) -> Result<Value, ApiError> {
    read(kind, object, managed::parse)
}

/// Like [`packed_of`], and also returns the metadata as it is stored.
pub fn packed_with_metadata(kind: &Kind, object: &Object) -> Result<(Value, String), ApiError> {
    let mut metadata = String::new();
    let value = read(kind, object, |json| {
        metadata.push_str(metadata_text(json));
        managed::parse(json)
    })?;
    Ok((value, metadata))
}

fn read(
    kind: &Kind,
    object: &Object,
    parse: impl FnOnce(&[u8]) -> serde_json::Result<Value>,
) -> Result<Value, ApiError> {
    let value = parse(&object.json())
        .map_err(|e| ApiError::internal(format!("failed to decode {:?}: {e}", object.key)))?;
    Ok(match &kind.stored_as {
        Some(conversion) => (conversion.from_stored)(value),
        None => value,
    })
}

/// Encodes an object for the store. Its managed fields may be packed. A custom object must already be in its storage
/// version.
///
/// # Errors
///
/// 400 if it is nested too deeply, 500 if it cannot be encoded.
pub fn encode(
    kind: &Kind,
    value: &Value,
    now: Timestamp,
    event_ttl: Duration,
) -> Result<NewObject, ApiError> {
    let converted;
    let (stored_kind, value) = match &kind.stored_as {
        None => (kind, value),
        Some(conversion) => {
            converted = (conversion.to_stored)(value.clone());
            let stored =
                registry::builtin().resource(&conversion.group, &conversion.version, &kind.plural);
            (stored.map_or(kind, |k| k.as_ref()), &converted)
        }
    };
    let header = header(stored_kind, value, now, event_ttl);
    let object = NewObject::encode(value, header).map_err(ApiError::internal)?;
    // Checked in the text, because `managedFields` are packed in the value.
    if json_scan::is_deeper_than(&object.json, MAX_DEPTH) {
        return Err(ApiError::bad_request(format!(
            "exceeded max depth: an object, with its managedFields, may nest at most {MAX_DEPTH} levels"
        )));
    }
    Ok(object)
}

/// serde_json reads 127 levels, and a list or a table adds up to three. Neither this server nor any component
/// could read a deeper object again.
const MAX_DEPTH: u32 = 124;

/// The metadata that the store can use without parsing the object.
fn header(kind: &Kind, value: &Value, now: Timestamp, event_ttl: Duration) -> Header {
    let metadata = &value["metadata"];
    let selectable = match &kind.custom {
        Some(custom) => custom.stored_selectable_values(value),
        None => kind.strategy.selectable_values(value),
    };
    let expires_at = expires_at(kind, value, now, event_ttl);
    Header {
        uid: metadata["uid"].as_str().unwrap_or("").into(),
        labels: labels(value),
        fields: boxed(selectable),
        index: boxed(index_terms(kind, value)),
        expires_at,
        terminating: metadata["deletionTimestamp"].is_string(),
    }
}

/// An object's labels, sorted.
pub fn labels(value: &Value) -> Box<[(Box<str>, Box<str>)]> {
    let labels = value["metadata"]["labels"].as_object().into_iter().flatten();
    let mut labels: Vec<(Box<str>, Box<str>)> =
        labels.map(|(k, v)| (k.as_str().into(), v.as_str().unwrap_or("").into())).collect();
    labels.sort();
    labels.into()
}

/// Converts strings to the representation used in a header.
pub fn boxed(list: Vec<String>) -> Box<[Box<str>]> {
    list.into_iter().map(String::into_boxed_str).collect()
}

/// When an object expires: an Event some time after its last write, a join token at its expiration, and a
/// CertificateSigningRequest some time after it finished or has been pending too long.
fn expires_at(kind: &Kind, value: &Value, now: Timestamp, event_ttl: Duration) -> Option<i64> {
    match kind.store_resource().as_str() {
        "events" => Some(now.as_second().saturating_add(event_ttl.as_secs() as i64)),
        "certificatesigningrequests.certificates.k8s.io" => certificates::state::expiry(value),
        "secrets" if value["type"] == join_token::TOKEN_TYPE => join_token::token_expiry(value),
        _ => None,
    }
}

/// Returns the JSON of a stored object as it is served for `kind`.
pub fn json_of(kind: &Kind, object: &Object) -> Result<Bytes, ApiError> {
    match &kind.stored_as {
        None => Ok(object.json()),
        Some(_) => Ok(value_of(kind, object)?.to_string().into()),
    }
}

/// The protobuf message of a stored object, which is cached with it.
///
/// # Errors
///
/// 406 if the kind has no protobuf encoding.
pub fn message_of(kind: &Kind, object: &Object) -> Result<Bytes, ApiError> {
    message_with(&mut Transcoder::new(kind.schema()), kind, object)
}

/// Like [`message_of`], for one of several objects that share a transcoder for the kind's schema.
pub fn message_with(
    transcoder: &mut Transcoder<'_>,
    kind: &Kind,
    object: &Object,
) -> Result<Bytes, ApiError> {
    let schema = kind.schema();
    if kind.stored_as.is_some() {
        return codec::message(schema, kind, &packed_of(kind, object)?);
    }
    let mut make = || {
        let message = transcoder.transcode(codec::type_of(schema, kind)?, &object.json())?;
        Ok(Bytes::copy_from_slice(message))
    };
    let mut failure = None;
    let message = object.encoding(PROTOBUF_SLOT, || {
        make().unwrap_or_else(|error| {
            failure = Some(error);
            Bytes::new()
        })
    });
    match (failure, message.is_empty()) {
        (Some(error), _) => Err(error),
        // An object with metadata never encodes to an empty message, so an earlier attempt failed.
        (None, true) => make(),
        (None, false) => Ok(message.clone()),
    }
}

/// The metadata of a stored object as JSON, which is cached with it.
pub fn partial_of(kind: &Kind, object: &Object, meta_version: &str) -> Result<Bytes, ApiError> {
    if meta_version != "v1" {
        return Ok(partial(&value_of(kind, object)?, meta_version).to_string().into());
    }
    // Metadata is the same in both forms of a kind that is stored as another.
    let made = object.encoding(METADATA_SLOT, || {
        let json = object.json();
        let head = r#"{"apiVersion":"meta.k8s.io/v1","kind":"PartialObjectMetadata","metadata":"#;
        [head, metadata_text(&json), "}"].concat().into()
    });
    Ok(made.clone())
}

fn metadata_text(object: &[u8]) -> &str {
    let text = || Scanner::from_bytes(object).ok()?.enter("metadata")?.raw().ok();
    text().unwrap_or("null")
}

/// Converts an object to `PartialObjectMetadata`.
pub fn partial(value: &Value, meta_version: &str) -> Value {
    json!({
        "kind": "PartialObjectMetadata",
        "apiVersion": format!("meta.k8s.io/{meta_version}"),
        "metadata": value["metadata"],
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pending_certificate_signing_request_expires_after_a_day() {
        let kinds = registry::builtin();
        let kind = kinds.resource("certificates.k8s.io", "v1", certificates::PLURAL).unwrap();
        let request = json!({"metadata": {"creationTimestamp": "1970-01-01T00:00:00Z"}});
        let expiry = expires_at(kind, &request, Timestamp::UNIX_EPOCH, Duration::ZERO);
        assert_eq!(expiry, Some(24 * 3600));
    }
}
