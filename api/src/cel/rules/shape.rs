//! Maps a structural schema to CEL types with size estimates, and converts JSON to values of those types.

use rkube_cel::escape::escape;
use rkube_cel::library::time::parse_timestamp;
use rkube_cel::types::{Declared, ObjectTable, Type};
use rkube_cel::value::{Key, List, ListKind, Value, number};
use serde_json::Value as Json;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The maximum request size, used to estimate unbounded sizes.
const MAX_REQUEST_BYTES: u64 = 3 * 1024 * 1024;

/// One node of a schema.
#[derive(Debug)]
pub struct Shape {
    kind: Kind,
    /// The CEL type and its size bounds.
    pub declared: Arc<Declared>,
    /// The schema's `type`, for errors.
    pub type_name: String,
}

#[derive(Debug)]
enum Kind {
    IntOrString,
    List {
        item: Arc<Shape>,
        kind: ListKind,
    },
    Map(Arc<Shape>),
    /// The properties by JSON name, each with its escaped name, if any, and its shape.
    Object(BTreeMap<String, (Option<String>, Arc<Shape>)>),
    Bytes,
    Duration,
    Date,
    DateTime,
    String,
    Bool,
    Double,
    Int,
}

/// The shape of a schema; `None` if its values are not accessible from CEL. `name` is the type's name. Object types are
/// added to `table`.
pub fn shape(schema: &Json, root: bool, name: &str, table: &mut ObjectTable) -> Option<Arc<Shape>> {
    if schema["x-kubernetes-int-or-string"] == true {
        let most = bytes_of(&schema["maxLength"]).unwrap_or(MAX_REQUEST_BYTES - 2);
        return simple(Kind::IntOrString, Type::Dyn, most, 1, "");
    }
    match schema["type"].as_str()? {
        "array" => list(schema, name, table),
        "object" if schema["additionalProperties"].is_object() => map(schema, name, table),
        "object" => object(schema, root, name, table),
        "string" => text(schema),
        "boolean" => simple(Kind::Bool, Type::Bool, 0, 4, "boolean"),
        "number" => simple(Kind::Double, Type::Double, 0, 1, "number"),
        "integer" => simple(Kind::Int, Type::Int, 0, 1, "integer"),
        _ => None,
    }
}

fn simple(kind: Kind, ty: Type, most: u64, least: u64, name: &str) -> Option<Arc<Shape>> {
    let declared = Arc::new(Declared::simple(ty, most, least));
    Some(Arc::new(Shape { kind, declared, type_name: name.into() }))
}

fn bound(value: &Json) -> Option<u64> {
    value.as_i64().map(|n| u64::try_from(n).unwrap_or(0))
}

/// The maximum UTF-8 size of a string with this many characters.
fn bytes_of(value: &Json) -> Option<u64> {
    bound(value).map(|n| n.saturating_mul(4))
}

fn text(schema: &Json) -> Option<Arc<Shape>> {
    match schema["format"].as_str().unwrap_or("") {
        "byte" => {
            let most = bound(&schema["maxLength"]).unwrap_or(MAX_REQUEST_BYTES - 2);
            simple(Kind::Bytes, Type::Bytes, most, 2, "string")
        }
        "duration" => simple(Kind::Duration, Type::Duration, 32, 3, "string"),
        "date" => simple(Kind::Date, Type::Timestamp, 12, 12, "string"),
        "date-time" => simple(Kind::DateTime, Type::Timestamp, 32, 21, "string"),
        _ => {
            let longest = |words: &Vec<Json>| {
                words.iter().filter_map(Json::as_str).map(str::len).max().unwrap_or(0) as u64
            };
            let words = schema["enum"].as_array().filter(|w| !w.is_empty()).map(longest);
            let most = bytes_of(&schema["maxLength"]).or(words).unwrap_or(MAX_REQUEST_BYTES - 2);
            simple(Kind::String, Type::String, most, 2, "string")
        }
    }
}

fn list(schema: &Json, name: &str, table: &mut ObjectTable) -> Option<Arc<Shape>> {
    let items = &schema["items"];
    let item = shape(items, embedded(items), &format!("{name}.@idx"), table)?;
    let least = item.declared.min_size;
    let most = bound(&schema["maxItems"]).unwrap_or((MAX_REQUEST_BYTES - 2) / (least + 1));
    let declared = Declared {
        element: Some(Arc::clone(&item.declared)),
        ..Declared::simple(Type::list(item.declared.ty.clone()), most, 2)
    };
    let kind = match schema["x-kubernetes-list-type"].as_str() {
        Some("set") => ListKind::Set,
        Some("map") => ListKind::Map(map_keys(schema).into()),
        _ => ListKind::Atomic,
    };
    let declared = Arc::new(declared);
    Some(Arc::new(Shape { kind: Kind::List { item, kind }, declared, type_name: "array".into() }))
}

/// `x-kubernetes-list-map-keys`
pub fn map_keys(schema: &Json) -> Vec<String> {
    let keys = schema["x-kubernetes-list-map-keys"].as_array().into_iter().flatten();
    keys.filter_map(|k| k.as_str().map(str::to_owned)).collect()
}

/// `x-kubernetes-embedded-resource`
pub fn embedded(schema: &Json) -> bool {
    schema["x-kubernetes-embedded-resource"] == true
}

fn map(schema: &Json, name: &str, table: &mut ObjectTable) -> Option<Arc<Shape>> {
    let values = &schema["additionalProperties"];
    let value = shape(values, embedded(values), &format!("{name}.@elem"), table)?;
    let least = value.declared.min_size;
    let most = bound(&schema["maxProperties"]).unwrap_or((MAX_REQUEST_BYTES - 2) / (least + 6));
    let ty = Type::map(Type::String, value.declared.ty.clone());
    let declared = Arc::new(Declared {
        element: Some(Arc::clone(&value.declared)),
        ..Declared::simple(ty, most, 2)
    });
    Some(Arc::new(Shape { kind: Kind::Map(value), declared, type_name: "object".into() }))
}

/// The properties of a schema. A resource root always has `apiVersion`, `kind`, `metadata.name` and
/// `metadata.generateName`.
fn properties(schema: &Json, root: bool) -> serde_json::Map<String, Json> {
    let mut all = schema["properties"].as_object().cloned().unwrap_or_default();
    if root {
        let text = serde_json::json!({"type": "string"});
        for name in ["apiVersion", "kind"] {
            all.insert(name.into(), text.clone());
        }
        let names = serde_json::json!({"name": text, "generateName": text});
        let metadata = serde_json::json!({"type": "object", "properties": names});
        all.insert("metadata".into(), metadata);
    }
    all
}

fn object(schema: &Json, root: bool, name: &str, table: &mut ObjectTable) -> Option<Arc<Shape>> {
    let required: BTreeSet<&str> =
        schema["required"].as_array().into_iter().flatten().filter_map(Json::as_str).collect();
    let mut types = BTreeMap::new();
    let mut fields = BTreeMap::new();
    let mut shapes = BTreeMap::new();
    let mut least = 2;
    for (property, schema) in &properties(schema, root) {
        let below = format!("{name}.{property}");
        let Some(shape) = shape(schema, embedded(schema), &below, table) else { continue };
        if required.contains(property.as_str()) && schema.get("default").is_none() {
            least += property.len() as u64 + shape.declared.min_size + 4;
        }
        let escaped = escape(property);
        if let Some(escaped) = &escaped {
            types.insert(escaped.clone(), shape.declared.ty.clone());
            fields.insert(escaped.clone(), Arc::clone(&shape.declared));
        }
        shapes.insert(property.clone(), (escaped, shape));
    }
    table.0.insert(name.into(), types);
    let declared = Declared { fields, ..Declared::simple(Type::object(name), 0, least) };
    let declared = Arc::new(declared);
    Some(Arc::new(Shape { kind: Kind::Object(shapes), declared, type_name: "object".into() }))
}

impl Shape {
    /// The shape of a list's items or a map's values.
    pub fn element(&self) -> Option<&Arc<Shape>> {
        match &self.kind {
            Kind::List { item, .. } => Some(item),
            Kind::Map(value) => Some(value),
            _ => None,
        }
    }

    /// An object's property.
    pub fn property(&self, name: &str) -> Option<&Arc<Shape>> {
        match &self.kind {
            Kind::Object(shapes) => shapes.get(name).map(|(_, shape)| shape),
            _ => None,
        }
    }

    /// Converts JSON to a CEL value. A value that does not match the schema is converted by its JSON type.
    pub fn value(&self, json: &Json) -> Value {
        match (&self.kind, json) {
            (Kind::List { item, kind }, Json::Array(items)) => {
                let items = items.iter().map(|i| item.value(i)).collect();
                Value::List(Arc::new(List { items, kind: kind.clone() }))
            }
            (Kind::Map(value), Json::Object(map)) => Value::Map(Arc::new(
                map.iter().map(|(k, v)| (Key::String(k.as_str().into()), value.value(v))).collect(),
            )),
            (Kind::Object(shapes), Json::Object(map)) => Value::Map(Arc::new(
                map.iter()
                    .map(|(k, v)| match shapes.get(k) {
                        Some((escaped, shape)) => {
                            let name = escaped.as_deref().unwrap_or(k);
                            (Key::String(name.into()), shape.value(v))
                        }
                        None => (Key::String(k.as_str().into()), v.into()),
                    })
                    .collect(),
            )),
            (Kind::Double, Json::Number(n)) => n.as_f64().map_or_else(|| number(n), Value::Double),
            (kind, Json::String(text)) => of_text(kind, text),
            _ => json.into(),
        }
    }
}

fn of_text(kind: &Kind, text: &str) -> Value {
    use base64::Engine;
    let made = match kind {
        Kind::Bytes => base64::engine::general_purpose::STANDARD
            .decode(text)
            .ok()
            .map(|bytes| Value::Bytes(bytes.into())),
        Kind::Duration => crate::duration::parse(text).map(Value::Duration),
        Kind::DateTime => parse_timestamp(text).ok(),
        Kind::Date => parse_timestamp(&format!("{text}T00:00:00Z")).ok(),
        _ => None,
    };
    made.unwrap_or_else(|| text.into())
}
