//! Transcodes an object's JSON directly to its protobuf message. The bytes are the same as via a `Value` tree, but
//! building that tree would take most of the time.

use super::protobuf::{check_form, walk_layout, write_field, write_item};
use super::wire::Writer;
use super::{Field, FieldType, Scalar, Schema, TypeDef, TypeId};
use crate::error::ApiError;
use crate::json_scan::Scanner;
use crate::patch::managed;
use serde_json::{Result, Value};
use std::ops::Range;

/// Transcodes the objects of a list, one after the other. Neighbors are often replicas, so it remembers the last object
/// or array in each field, and copies the encoding if the same text follows.
pub struct Transcoder<'s> {
    schema: &'s Schema,
    message: Writer,
    /// For each struct that is being written, where the message has each of its fields.
    spans: Vec<Range<usize>>,
    /// By type and position of the field. Empty until the second object, because a single object gains nothing.
    recent: Vec<Vec<Recent>>,
}

/// The text of a field's value, and the encoded field.
#[derive(Clone, Default)]
struct Recent {
    json: String,
    encoded: Vec<u8>,
}

impl<'s> Transcoder<'s> {
    pub fn new(schema: &'s Schema) -> Self {
        Transcoder { schema, message: Writer::default(), spans: Vec::new(), recent: Vec::new() }
    }

    /// Produces the same message as [`super::protobuf::encode_message`], from the JSON of a stored object.
    ///
    /// # Errors
    /// 406 if the type has no protobuf form, 500 if the input is not a JSON object.
    pub fn transcode(&mut self, id: TypeId, json: &[u8]) -> std::result::Result<&[u8], ApiError> {
        check_form(self.schema.get(id))?;
        let mut buffer = std::mem::take(&mut self.message).finish();
        if !buffer.is_empty() {
            self.recent.resize(self.schema.types.len(), Vec::new());
        }
        buffer.clear();
        // Sorting a struct's fields copies them.
        buffer.reserve(2 * json.len());
        let mut w = Writer::after(buffer);
        let mut json = Scanner::from_bytes(json).map_err(ApiError::internal)?;
        self.structure(id, &mut json, &mut w).map_err(ApiError::internal)?;
        self.message = w;
        Ok(self.message.written())
    }

    /// Writes the fields of a struct in input order, and then sorts them by number.
    fn structure(&mut self, id: TypeId, json: &mut Scanner<'_>, w: &mut Writer) -> Result<()> {
        let def = self.schema.get(id);
        let start = w.len();
        let base = self.spans.len();
        self.spans.resize(base + def.fields.len(), 0..0);
        let mut next = 0;
        json.fields(|json, name| {
            let Some(position) = def.fields.position_from(next, &name) else {
                return json.raw().map(drop);
            };
            let from = w.len();
            self.recent_or_field((id, position), json, w)?;
            self.spans[base + position] = from..w.len();
            next = position + 1;
            Ok(())
        })?;
        let unsorted = start..w.len();
        self.copy_by_number(def, &self.spans[base..], w);
        w.remove(unsorted);
        self.spans.truncate(base);
        Ok(())
    }

    fn copy_by_number(&self, def: &TypeDef, spans: &[Range<usize>], w: &mut Writer) {
        walk_layout(def, 0, w, &mut |position, number, w| {
            let field = def.fields.at(position);
            if !spans[position].is_empty() {
                w.repeat(spans[position].clone());
            } else if field.is_always_there() {
                write_field(self.schema, number, &field.ty, &Value::Null, w);
            }
        });
    }

    fn recent_or_field(
        &mut self,
        (id, position): (TypeId, usize),
        json: &mut Scanner<'_>,
        w: &mut Writer,
    ) -> Result<()> {
        let fields = &self.schema.get(id).fields;
        let index = id.0 as usize;
        if self.recent.is_empty() || !matches!(json.peek(), Some(b'{' | b'[')) {
            return self.field(fields.at(position), json, w);
        }
        self.recent[index].resize_with(fields.len(), Recent::default);
        let recent = &self.recent[index][position];
        if json.skip_if(&recent.json) {
            w.append(&recent.encoded);
            return Ok(());
        }
        let before = json.clone();
        let from = w.len();
        self.field(fields.at(position), json, w)?;
        let recent = &mut self.recent[index][position];
        json.text_since(&before).clone_into(&mut recent.json);
        w.written()[from..].clone_into(&mut recent.encoded);
        Ok(())
    }

    fn field(&mut self, field: &Field, json: &mut Scanner<'_>, w: &mut Writer) -> Result<()> {
        let number = field.number;
        match (&field.ty, json.peek()) {
            (_, Some(b'n')) => json.raw().map(drop),
            (FieldType::List { item, .. }, Some(b'[')) => {
                json.items(|json| self.item(number, item, json, w))
            }
            (FieldType::Map { value, .. }, Some(b'{')) => json.fields(|json, key| {
                w.message(number, |w| {
                    w.string(1, &key);
                    self.item(2, value, json, w)
                })
            }),
            (FieldType::List { .. } | FieldType::Map { .. }, _) => json.raw().map(drop),
            _ if *field.name == *managed::FIELDS => {
                json.raw().map(|fields| w.message(number, |w| w.string(1, fields)))
            }
            (ty, _) => self.item(number, ty, json, w),
        }
    }

    /// Writes a single value. Values other than strings and structs are small or rare, and go through a `Value`.
    fn item(
        &mut self,
        number: u32,
        ty: &FieldType,
        json: &mut Scanner<'_>,
        w: &mut Writer,
    ) -> Result<()> {
        match (ty, json.peek()) {
            (FieldType::Scalar(Scalar::String), Some(b'"')) => w.string(number, &json.string()?),
            (FieldType::Struct(id), Some(b'{')) => {
                w.message(number, |w| self.structure(*id, json, w))?;
            }
            _ => write_item(self.schema, number, ty, &json.decode()?, w),
        }
        Ok(())
    }
}
