//! Captures request and response bodies as they stream, and decodes them for audit events.

use crate::http::negotiate::{self, Encoding};
use flate2::read::GzDecoder;
use http::{HeaderMap, header};
use rkube_api::schema::{self, protobuf};
use serde_json::Value;
use std::io::Read;

/// Larger bodies are omitted from audit events.
const MAX_BODY_BYTES: usize = 4 << 20;

/// A copy of the bytes of a body seen so far.
pub struct BodyCopy {
    /// `None` once the body exceeds the limit.
    bytes: Option<Vec<u8>>,
    encoding: Encoding,
    gzipped: bool,
}

impl BodyCopy {
    pub fn of_request(headers: &HeaderMap) -> Self {
        let content_type = headers.get(header::CONTENT_TYPE).and_then(|v| v.to_str().ok());
        let encoding = match negotiate::media_type(content_type) {
            patch if patch.ends_with("+yaml") => Encoding::Yaml,
            other => Encoding::of(other).unwrap_or(Encoding::Json),
        };
        // The server never decompresses requests, whatever their `Content-Encoding`.
        BodyCopy { bytes: Some(Vec::new()), encoding, gzipped: false }
    }

    pub fn of_response(headers: &HeaderMap) -> Self {
        let gzipped = headers.get(header::CONTENT_ENCODING).is_some_and(|v| v == "gzip");
        BodyCopy { gzipped, ..Self::of_request(headers) }
    }

    /// Appends the next chunk.
    pub fn add(&mut self, piece: &[u8]) {
        match &mut self.bytes {
            Some(bytes) if bytes.len() + piece.len() <= MAX_BODY_BYTES => {
                bytes.extend_from_slice(piece)
            }
            _ => self.bytes = None,
        }
    }

    /// The decoded object or patch: null for an empty body, `None` if it is too large or invalid.
    pub fn object(&self) -> Option<Value> {
        let mut bytes = self.bytes.as_ref()?;
        if bytes.is_empty() {
            return Some(Value::Null);
        }
        let mut unpacked = Vec::new();
        if self.gzipped {
            let mut reader = GzDecoder::new(&bytes[..]).take(MAX_BODY_BYTES as u64 + 1);
            reader.read_to_end(&mut unpacked).ok().filter(|length| *length <= MAX_BODY_BYTES)?;
            bytes = &unpacked;
        }
        match self.encoding {
            Encoding::Json => serde_json::from_slice(bytes).ok(),
            Encoding::Yaml => rkube_api::yaml::parse_value(str::from_utf8(bytes).ok()?).ok(),
            Encoding::Protobuf => from_protobuf(bytes),
        }
    }
}

fn from_protobuf(bytes: &[u8]) -> Option<Value> {
    let schema = schema::builtin();
    let gvk = protobuf::peek_kind(bytes).ok()?;
    let id = schema.id_of_kind(&gvk.group, &gvk.version, &gvk.kind);
    let id = id.or_else(|| schema.id(&format!("meta.v1.{}", gvk.kind)))?;
    Some(protobuf::decode(schema, id, bytes).ok()?.value)
}

/// Removes `managedFields` from an object, from the items of a list and from the rows of a table.
pub fn omit_managed_fields(object: &mut Value) {
    if let Some(Value::Object(metadata)) = object.get_mut("metadata") {
        metadata.remove("managedFields");
    }
    if let Some(Value::Array(items)) = object.get_mut("items") {
        items.iter_mut().for_each(omit_managed_fields);
    }
    if let Some(Value::Array(rows)) = object.get_mut("rows") {
        rows.iter_mut().filter_map(|row| row.get_mut("object")).for_each(omit_managed_fields);
    }
}
