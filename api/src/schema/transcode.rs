//! Transcodes an object's JSON directly to its protobuf message. The bytes are the same as via a `Value` tree, but
//! building that tree would take most of the time.

use super::decode::Key;
use super::protobuf::{check_form, walk_layout, write_field, write_item};
use super::wire::Writer;
use super::{FieldType, Scalar, Schema, TypeDef, TypeId};
use crate::error::ApiError;
use crate::patch::managed;
use serde::de::value::{MapAccessDeserializer, SeqAccessDeserializer};
use serde::de::{
    Deserialize, DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor,
};
use serde_json::Value;
use serde_json::value::RawValue;
use std::fmt;

/// Produces the same message as [`super::protobuf::encode_message`], from JSON bytes.
///
/// # Errors
/// 406 if the type has no protobuf form, 500 if the input is not a JSON object.
pub fn transcode(schema: &Schema, id: TypeId, json: &[u8]) -> Result<Vec<u8>, ApiError> {
    let def = schema.get(id);
    check_form(def)?;
    // Validates UTF-8 once, not for each string.
    let json = str::from_utf8(json).map_err(ApiError::internal)?;
    let mut w = Writer::after(Vec::with_capacity(json.len()));
    let mut source = serde_json::Deserializer::from_str(json);
    source.deserialize_map(Structure { schema, def, w: &mut w }).map_err(ApiError::internal)?;
    Ok(w.finish())
}

/// Writes the fields of a struct.
struct Structure<'a> {
    schema: &'a Schema,
    def: &'a TypeDef,
    w: &'a mut Writer,
}

impl<'de> Visitor<'de> for Structure<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    /// Fields are written in input order and then sorted by number.
    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        let Structure { schema, def, w } = self;
        let start = w.len();
        let mut spans = vec![0..0; def.fields.len()];
        while let Some(position) = map.next_key_seed(Key { fields: &def.fields })? {
            let Ok(position) = position else {
                map.next_value::<IgnoredAny>()?;
                continue;
            };
            let (field, from) = (def.fields.at(position), w.len() - start);
            let (number, ty) = (field.number, &field.ty);
            if *field.name != *managed::FIELDS {
                map.next_value_seed(ValueWriter { schema, number, ty, is_field: true, w })?;
            } else if let Some(fields) = map.next_value::<Option<&RawValue>>()? {
                w.message(number, |w| w.string(1, fields.get()));
            }
            spans[position] = from..w.len() - start;
        }
        let written = w.split_off(start);
        walk_layout(def, 0, w, &mut |position, number, w| {
            let (field, bytes) = (def.fields.at(position), &written[spans[position].clone()]);
            if bytes.is_empty() && field.is_always_there() {
                write_field(schema, number, &field.ty, &Value::Null, w);
            } else {
                w.append(bytes);
            }
        });
        Ok(())
    }
}

/// Writes a struct field, or an item of a list or map. Values other than strings, structs and a field's list or map are
/// small or rare, and go through a `Value`.
struct ValueWriter<'a> {
    schema: &'a Schema,
    number: u32,
    ty: &'a FieldType,
    is_field: bool,
    w: &'a mut Writer,
}

impl ValueWriter<'_> {
    fn write(self, value: impl Into<Value>) {
        match (value.into(), self.is_field) {
            (Value::Null, true) => {}
            (value, true) => write_field(self.schema, self.number, self.ty, &value, self.w),
            (value, false) => write_item(self.schema, self.number, self.ty, &value, self.w),
        }
    }
}

impl<'de> DeserializeSeed<'de> for ValueWriter<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, source: D) -> Result<(), D::Error> {
        source.deserialize_any(self)
    }
}

macro_rules! as_values {
    ($($visit:ident: $scalar:ty),*) => {$(
        fn $visit<E: Error>(self, scalar: $scalar) -> Result<(), E> {
            self.write(scalar);
            Ok(())
        }
    )*};
}

impl<'de> Visitor<'de> for ValueWriter<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    as_values!(visit_bool: bool, visit_i64: i64, visit_u64: u64, visit_f64: f64);

    fn visit_unit<E: Error>(self) -> Result<(), E> {
        self.write(());
        Ok(())
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<(), E> {
        match self.ty {
            FieldType::Scalar(Scalar::String) => self.w.string(self.number, text),
            _ => self.write(text),
        }
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        let (FieldType::List { item: ty, .. }, true) = (self.ty, self.is_field) else {
            return Value::deserialize(SeqAccessDeserializer::new(items)).map(|v| self.write(v));
        };
        let ValueWriter { schema, number, w, .. } = self;
        while items
            .next_element_seed(ValueWriter { schema, number, ty, is_field: false, w })?
            .is_some()
        {}
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        let ValueWriter { schema, number, .. } = self;
        match self.ty {
            FieldType::Struct(id) => {
                let def = schema.get(*id);
                self.w.message(number, |w| Structure { schema, def, w }.visit_map(map))
            }
            FieldType::Map { value: ty, .. } if self.is_field => {
                while let Some(key) = map.next_key::<String>()? {
                    self.w.message(number, |w| {
                        w.string(1, &key);
                        map.next_value_seed(ValueWriter {
                            schema,
                            number: 2,
                            ty,
                            is_field: false,
                            w,
                        })
                    })?;
                }
                Ok(())
            }
            _ => Value::deserialize(MapAccessDeserializer::new(map)).map(|v| self.write(v)),
        }
    }
}
