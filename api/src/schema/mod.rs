//! The schema engine: one representation of every type of every kind, which drives decoding, pruning, defaulting, type
//! validation, patches, OpenAPI and protobuf.
//!
//! The built-in types come from a compiled-in table ([`builtin`]). A CustomResourceDefinition's structural schema is
//! converted to the same representation at run time.

pub mod decode;
pub mod default;
pub mod gnostic;
pub mod malformed;
pub mod openapi;
pub mod protobuf;
mod scalar;
pub mod structural;
pub mod table;
mod transcode;
pub mod validate;
mod wire;

pub use decode::{
    CheckError, Decoded, FieldValidation, check, check_value, decode, decode_yaml, read_any,
};
pub use default::{apply_defaults, make_explicit};
pub use transcode::Transcoder;
pub use validate::validate;

use serde_json::{Value, json};
use std::collections::HashMap;
use std::sync::LazyLock;

/// An index into a [`Schema`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct TypeId(pub u32);

/// A closed set of types that refer to each other.
#[derive(Clone, Debug, Default)]
pub struct Schema {
    types: Vec<TypeDef>,
    names: HashMap<String, TypeId>,
}

/// A struct type.
#[derive(Clone, Debug)]
pub struct TypeDef {
    /// The first label of the group, the version and the type name, as in `core.v1.PodSpec` or `meta.v1.ObjectMeta`.
    pub name: String,
    pub fields: Fields,
    /// `x-kubernetes-map-type: atomic`: apply and patch treat the struct as one value.
    pub atomic: bool,
    /// Whether the type has a protobuf encoding.
    pub has_protobuf: bool,
    /// Whether the type comes from a CustomResourceDefinition. Mismatched values and nulls are then kept for validation
    /// to report, and no field is embedded by value.
    pub custom: bool,
    /// Unknown fields are kept (`x-kubernetes-preserve-unknown-fields`).
    pub preserve: bool,
    /// The protobuf layouts: first the message itself, then the nested messages whose fields JSON inlines.
    pub(crate) layouts: Vec<Layout>,
}

/// The fields of a struct, sorted by JSON name.
#[derive(Clone, Debug, Default)]
pub struct Fields(Box<[Field]>);

/// One protobuf message's fields, sorted by number.
pub(crate) type Layout = Box<[(u32, Slot)]>;

/// The target of a protobuf field number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Slot {
    /// The field with this position in [`Fields`].
    Field(u32),
    /// A message that JSON inlines, with this position in the type's layouts.
    Inlined(u32),
}

/// A field of a struct.
#[derive(Clone, Debug)]
pub struct Field {
    /// The JSON name.
    pub name: Box<str>,
    pub ty: FieldType,
    /// An object without this field is rejected.
    pub required: bool,
    /// Whether a zero value (`""`, 0, false, an empty list) is distinct from an absent field.
    pub keep_zero: bool,
    /// The Go field is a pointer, so unset differs from zero.
    pub pointer: bool,
    /// `x-kubernetes-patch-strategy` contains `merge`.
    pub patch_merge: bool,
    /// `x-kubernetes-patch-strategy` contains `retainKeys`.
    pub patch_retain_keys: bool,
    /// `x-kubernetes-patch-strategy` is `replace`.
    pub patch_replace: bool,
    /// For apply, whether the value is granular, if that overrides its type.
    pub granular: Option<bool>,
    /// `x-kubernetes-patch-merge-key`.
    pub patch_merge_key: Option<String>,
    /// A static default.
    pub default: Option<Value>,
    /// Whether the map's quantities are rounded up to milli units.
    pub milli: bool,
    /// The protobuf field number; 0 if the field has none.
    pub number: u32,
    /// The name of the scalar's Go type in errors (`v1.PullPolicy`), if it is a named type.
    pub go_name: Option<Box<str>>,
}

/// The type of a field, a list item or a map value.
#[derive(Clone, Debug, PartialEq)]
pub enum FieldType {
    Scalar(Scalar),
    Struct(TypeId),
    List {
        /// The item type.
        item: Box<FieldType>,
        /// How apply and patch identify items.
        kind: ListKind,
    },
    /// A map with string keys.
    Map {
        /// The value type.
        value: Box<FieldType>,
        /// Apply treats the map as one value instead of one per key.
        atomic: bool,
    },
    /// Arbitrary JSON (`RawExtension`, `JSON`, `FieldsV1`).
    Any,
    /// A struct or another type, distinguished by the JSON type (`JSONSchemaPropsOrBool`). Unknown fields of the struct
    /// are dropped silently, as upstream, which uses a separate decoder there.
    Either(Box<(FieldType, FieldType)>),
}

/// A scalar type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scalar {
    String,
    Int32,
    Int64,
    Double,
    Bool,
    /// Base64 in JSON.
    Bytes,
    /// RFC 3339, to the second.
    Time,
    /// RFC 3339, to the microsecond.
    MicroTime,
    /// `metav1.Duration`: Go's duration text.
    Duration,
    /// `resource.Quantity`: text or a number.
    Quantity,
    /// `intstr.IntOrString`.
    IntOrString,
}

/// `x-kubernetes-list-type`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ListKind {
    /// Replaced as a whole.
    Atomic,
    /// Items are unique scalars.
    Set,
    /// Items are identified by these fields.
    Map(Vec<String>),
}

/// The built-in types.
pub fn builtin() -> &'static Schema {
    static BUILTIN: LazyLock<Schema> = LazyLock::new(|| {
        // The table is compiled in and a test parses it, so this cannot fail in a tested build.
        table::parse(include_str!("types.tbl")).expect("the compiled-in type table is well formed")
    });
    &BUILTIN
}

impl Schema {
    /// Looks up a type's ID by name.
    pub fn id(&self, name: &str) -> Option<TypeId> {
        self.names.get(name).copied()
    }

    /// The definition of a type. `id` must belong to this schema.
    pub fn get(&self, id: TypeId) -> &TypeDef {
        &self.types[id.0 as usize]
    }

    /// Looks up a type's definition by name.
    pub fn type_def(&self, name: &str) -> Option<&TypeDef> {
        self.id(name).map(|id| self.get(id))
    }

    /// The type of a kind. Type names use the group's first label (`rbac.v1.Role` for `rbac.authorization.k8s.io`).
    pub fn id_of_kind(&self, group: &str, version: &str, kind: &str) -> Option<TypeId> {
        let label = match group.split('.').next() {
            None | Some("") => "core",
            Some(label) => label,
        };
        self.id(&format!("{label}.{version}.{kind}"))
    }

    /// Whether a value of this type comes from a CustomResourceDefinition's schema; the types that
    /// it borrows (metadata, apiVersion, kind) don't.
    pub(crate) fn is_custom(&self, ty: &FieldType) -> bool {
        match ty {
            FieldType::Struct(id) => self.get(*id).custom,
            FieldType::Scalar(_) => false,
            _ => true,
        }
    }

    /// All types, in the order of their names.
    pub fn iter(&self) -> impl Iterator<Item = (TypeId, &TypeDef)> {
        self.types.iter().enumerate().map(|(i, def)| (TypeId(i as u32), def))
    }
}

impl TypeDef {
    /// The name without group and version, such as `PodSpec`.
    pub fn short_name(&self) -> &str {
        self.name.rsplit('.').next().unwrap_or(&self.name)
    }

    /// `v1.PodSpec`, as Go prints it.
    pub fn go_name(&self) -> &str {
        self.name.split_once('.').map_or(&self.name, |(_, rest)| rest)
    }
}

impl Fields {
    /// Sorts `fields` by name. If two have the same name, the last one wins.
    pub fn new(mut fields: Vec<Field>) -> Self {
        fields.reverse();
        fields.sort_by(|a, b| a.name.cmp(&b.name));
        fields.dedup_by(|a, b| a.name == b.name);
        Fields(fields.into())
    }

    /// The field with this JSON name.
    pub fn get(&self, name: &str) -> Option<&Field> {
        self.position(name).map(|i| &self.0[i])
    }

    /// The position of the field with this JSON name.
    pub(crate) fn position(&self, name: &str) -> Option<usize> {
        // Compare byte by byte: most names differ in the first byte, which is cheaper than calling `memcmp`.
        self.0.binary_search_by(|f| f.name.bytes().cmp(name.bytes())).ok()
    }

    /// Like [`Self::position`], but faster for a name at `first` or shortly after it, as in a stored object.
    pub(crate) fn position_from(&self, first: usize, name: &str) -> Option<usize> {
        let offset = self.0[first..].iter().position(|field| *field.name == *name);
        offset.map(|offset| first + offset).or_else(|| self.position(name))
    }

    /// The field at a position.
    pub(crate) fn at(&self, position: usize) -> &Field {
        &self.0[position]
    }

    /// Whether there is a field with this JSON name.
    pub fn contains_key(&self, name: &str) -> bool {
        self.position(name).is_some()
    }

    /// All fields by JSON name, sorted.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &Field)> {
        self.0.iter().map(|f| (&*f.name, f))
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl Field {
    /// Whether the Go value is never absent, so that protobuf encodes it even if unset.
    pub(crate) fn is_always_there(&self) -> bool {
        let has_zero = match self.ty {
            FieldType::Scalar(scalar) => scalar != Scalar::Bytes,
            FieldType::Struct(_) => true,
            _ => false,
        };
        has_zero && !self.pointer
    }

    /// The value that Go serializes for this field if nothing sets it. None if Go omits the field.
    pub(crate) fn implicit(&self) -> Option<&'static Value> {
        static VALUES: LazyLock<[Value; 5]> =
            LazyLock::new(|| [json!({}), json!(""), json!(0), json!(false), json!("0")]);
        let [structure, text, number, flag, quantity] = &*VALUES;
        Some(match self.ty {
            // A `divisor` in a pod template that was stored without one would start a rollout.
            _ if self.pointer || matches!(&*self.name, "divisor" | "creationTimestamp") => {
                return None;
            }
            // `omitempty` has no effect on the types that are structs in Go.
            FieldType::Struct(_) => structure,
            FieldType::Scalar(Scalar::Quantity) => quantity,
            FieldType::Scalar(Scalar::IntOrString) => number,
            FieldType::Scalar(Scalar::Time | Scalar::MicroTime) | FieldType::Any => &Value::Null,
            _ if !self.keep_zero => return None,
            FieldType::Scalar(Scalar::String) => text,
            FieldType::Scalar(Scalar::Int32 | Scalar::Int64 | Scalar::Double) => number,
            FieldType::Scalar(Scalar::Bool) => flag,
            _ => &Value::Null,
        })
    }

    /// Whether null is kept: it encodes Go's zero time in a field without `omitempty`.
    pub(crate) fn keeps_null(&self) -> bool {
        let is_time = matches!(self.ty, FieldType::Scalar(Scalar::Time | Scalar::MicroTime));
        is_time && self.keep_zero && !self.pointer
    }
}

impl Scalar {
    /// The type's name in Go's errors.
    pub fn go_name(self) -> &'static str {
        match self {
            Scalar::String | Scalar::Quantity | Scalar::Time | Scalar::MicroTime => "string",
            Scalar::Duration => "string",
            Scalar::Int32 | Scalar::IntOrString => "int32",
            Scalar::Int64 => "int64",
            Scalar::Double => "float64",
            Scalar::Bool => "bool",
            Scalar::Bytes => "[]uint8",
        }
    }
}

/// Whether Go would omit the value from a field with `omitempty`.
pub(crate) fn is_zero(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(b) => !b,
        Value::Number(n) => n.as_f64() == Some(0.0),
        Value::String(s) => s.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(map) => map.is_empty(),
    }
}

/// Whether a decoded field value is kept. As in a Go round trip, zero values are dropped unless the field distinguishes
/// zero from unset. Structs are kept even if empty.
pub(crate) fn is_kept(field: &Field, value: &Value) -> bool {
    match field.ty {
        _ if value.is_null() => field.keeps_null(),
        FieldType::Struct(_) | FieldType::Any | FieldType::Either(_) => true,
        _ => field.keep_zero || !is_zero(value),
    }
}
