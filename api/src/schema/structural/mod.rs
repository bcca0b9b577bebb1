//! The structural schema of a CustomResourceDefinition, parsed once and used for pruning, defaulting and validation.
//!
//! For decoding, patches and apply, the same schema is converted to the form of the built-in types
//! ([`types::schema_of`]).

mod check;
mod default;
mod format;
mod lists;
mod prune;
pub mod types;

pub use check::NIL_PATH;
pub use default::{apply_defaults, drop_nulls};
pub use format::{is_known as is_known_format, matches as matches_format};
pub use prune::{prune, unknown};

use super::ListKind;
use crate::error::FieldError;
use crate::regexp::Pattern;
use serde_json::Value;
use std::collections::BTreeMap;

/// The `type` of a schema.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Type {
    /// Not specified.
    #[default]
    Any,
    Object,
    Array,
    String,
    Integer,
    Number,
    Boolean,
}

/// A node of a structural schema.
#[derive(Clone, Debug, Default)]
pub struct Node {
    pub ty: Type,
    /// Whether `null` is allowed.
    pub nullable: bool,
    /// `x-kubernetes-preserve-unknown-fields`
    pub preserve: bool,
    /// `x-kubernetes-embedded-resource`: a whole object with its apiVersion, kind and metadata.
    pub embedded: bool,
    /// `x-kubernetes-int-or-string`
    pub int_or_string: bool,
    /// Fields by name.
    pub properties: BTreeMap<Box<str>, Node>,
    /// `additionalProperties`: the schema of a map's values.
    pub additional: Option<Box<Node>>,
    /// The schema of a list's items.
    pub items: Option<Box<Node>>,
    /// `x-kubernetes-list-type` and `x-kubernetes-list-map-keys`
    pub list: ListShape,
    /// `x-kubernetes-map-type: atomic`
    pub atomic: bool,
    /// `default`
    pub default: Option<Value>,
    /// The value validations.
    pub checks: Checks,
}

/// How the items of a list are identified.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ListShape(Option<ListKind>);

impl ListShape {
    /// The list type; atomic if unspecified.
    pub fn kind(&self) -> ListKind {
        self.0.clone().unwrap_or(ListKind::Atomic)
    }
}

/// The validations of a value besides its type.
#[derive(Clone, Debug, Default)]
pub struct Checks {
    /// `format`
    pub format: String,
    /// `enum`
    pub one_of_values: Vec<Value>,
    /// `pattern`
    pub pattern: Option<Pattern>,
    /// `minLength`, `maxLength`, in characters.
    pub length: Bounds,
    /// `minItems`, `maxItems`
    pub items: Bounds,
    /// `minProperties`, `maxProperties`
    pub properties: Bounds,
    /// `minimum` and `exclusiveMinimum`.
    pub minimum: Option<(f64, bool)>,
    /// `maximum` and `exclusiveMaximum`.
    pub maximum: Option<(f64, bool)>,
    /// `multipleOf`
    pub multiple_of: Option<f64>,
    /// `required`
    pub required: Vec<String>,
    /// `allOf`
    pub all_of: Vec<Node>,
    /// `anyOf`
    pub any_of: Vec<Node>,
    /// `oneOf`
    pub one_of: Vec<Node>,
    /// `not`
    pub not: Option<Box<Node>>,
}

/// A minimum and a maximum.
#[derive(Clone, Copy, Debug, Default)]
pub struct Bounds {
    /// Inclusive.
    pub min: Option<u64>,
    /// Inclusive.
    pub max: Option<u64>,
}

impl Node {
    /// Parses a validated schema. Invalid parts are ignored.
    pub fn parse(schema: &Value) -> Node {
        let flag = |key: &str| schema.get(key).and_then(Value::as_bool).unwrap_or(false);
        let text = |key: &str| schema.get(key).and_then(Value::as_str).unwrap_or("");
        let boxed = |value: &Value| Box::new(Node::parse(value));
        let preserve = flag("x-kubernetes-preserve-unknown-fields");
        let mut items = schema.get("items").filter(|v| v.is_object()).map(boxed);
        if preserve {
            // A list preserves the unknown fields of its items, including those of nested lists.
            items.iter_mut().for_each(|item| item.keep_unknown());
        }
        Node {
            ty: Type::parse(text("type")),
            nullable: flag("nullable"),
            preserve,
            embedded: flag("x-kubernetes-embedded-resource"),
            int_or_string: flag("x-kubernetes-int-or-string"),
            properties: properties(schema),
            additional: match schema.get("additionalProperties") {
                Some(Value::Bool(true)) => Some(Box::default()),
                Some(value) if value.is_object() => Some(boxed(value)),
                _ => None,
            },
            items,
            list: list_shape(schema, text("x-kubernetes-list-type")),
            atomic: text("x-kubernetes-map-type") == "atomic",
            default: schema.get("default").filter(|v| !v.is_null()).cloned(),
            checks: Checks::parse(schema),
        }
    }

    fn keep_unknown(&mut self) {
        self.preserve = true;
        if let Some(item) = &mut self.items {
            item.keep_unknown();
        }
    }

    /// Whether filling defaults can change any value.
    pub fn has_defaults(&self) -> bool {
        let below = |node: &Node| node.default.is_some() || node.has_defaults();
        self.properties.values().any(below)
            || self.additional.as_deref().is_some_and(below)
            || self.items.as_deref().is_some_and(below)
    }

    /// Validates an object. Parts that are unchanged from `old` are skipped.
    pub fn validate(&self, object: &Value, old: Option<&Value>) -> Vec<FieldError> {
        let mut errors = check::validate(self, object, old);
        lists::duplicates(self, object, old, &mut errors);
        errors
    }
}

fn properties(schema: &Value) -> BTreeMap<Box<str>, Node> {
    let all = schema.get("properties").and_then(Value::as_object).into_iter().flatten();
    all.map(|(name, value)| (name.as_str().into(), Node::parse(value))).collect()
}

fn list_shape(schema: &Value, kind: &str) -> ListShape {
    ListShape(match kind {
        "set" => Some(ListKind::Set),
        "map" => Some(ListKind::Map(texts(schema, "x-kubernetes-list-map-keys"))),
        "atomic" => Some(ListKind::Atomic),
        _ => None,
    })
}

fn texts(schema: &Value, key: &str) -> Vec<String> {
    let list = schema.get(key).and_then(Value::as_array).into_iter().flatten();
    list.filter_map(Value::as_str).map(str::to_owned).collect()
}

impl Type {
    /// Parses the value of `type`.
    pub fn parse(name: &str) -> Type {
        match name {
            "object" => Type::Object,
            "array" => Type::Array,
            "string" => Type::String,
            "integer" => Type::Integer,
            "number" => Type::Number,
            "boolean" => Type::Boolean,
            _ => Type::Any,
        }
    }

    /// The type's name; empty if unspecified.
    pub fn name(self) -> &'static str {
        match self {
            Type::Any => "",
            Type::Object => "object",
            Type::Array => "array",
            Type::String => "string",
            Type::Integer => "integer",
            Type::Number => "number",
            Type::Boolean => "boolean",
        }
    }
}

impl Checks {
    fn parse(schema: &Value) -> Checks {
        let nodes = |key: &str| {
            let list = schema.get(key).and_then(Value::as_array).into_iter().flatten();
            list.map(Node::parse).collect()
        };
        let float = |key: &str| schema.get(key).and_then(Value::as_f64);
        let flag = |key: &str| schema.get(key).and_then(Value::as_bool).unwrap_or(false);
        let bounds = |what: &str| {
            let count = |side: &str| schema.get(format!("{side}{what}")).and_then(Value::as_u64);
            Bounds { min: count("min"), max: count("max") }
        };
        Checks {
            format: schema.get("format").and_then(Value::as_str).unwrap_or("").into(),
            one_of_values: schema
                .get("enum")
                .and_then(Value::as_array)
                .cloned()
                .unwrap_or_default(),
            pattern: schema
                .get("pattern")
                .and_then(Value::as_str)
                .filter(|p| !p.is_empty())
                .and_then(|p| Pattern::new(p).ok()),
            length: bounds("Length"),
            items: bounds("Items"),
            properties: bounds("Properties"),
            minimum: float("minimum").map(|n| (n, flag("exclusiveMinimum"))),
            maximum: float("maximum").map(|n| (n, flag("exclusiveMaximum"))),
            multiple_of: float("multipleOf"),
            required: texts(schema, "required"),
            all_of: nodes("allOf"),
            any_of: nodes("anyOf"),
            one_of: nodes("oneOf"),
            not: schema.get("not").filter(|v| v.is_object()).map(|v| Box::new(Node::parse(v))),
        }
    }
}

#[cfg(test)]
mod tests;
