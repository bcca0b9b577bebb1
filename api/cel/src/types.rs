//! Types of expressions, and what is declared of an object's fields.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::sync::Arc;

/// The type of an expression.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Type {
    /// Known only when evaluated.
    Dyn,
    /// `null`
    Null,
    /// true or false
    Bool,
    /// 64 bits, signed.
    Int,
    /// 64 bits, unsigned.
    Uint,
    /// A double.
    Double,
    /// Text.
    String,
    /// Bytes.
    Bytes,
    /// A point in time.
    Timestamp,
    /// A length of time.
    Duration,
    /// A list.
    List(Arc<Type>),
    /// A map.
    Map(Arc<Type>, Arc<Type>),
    /// A structure; [`ObjectTypes`] knows its fields.
    Object(Arc<str>),
    /// A library's type, as `optional_type(int)`.
    Opaque(Arc<str>, Arc<[Type]>),
    /// The type of a type.
    Type(Arc<Type>),
    /// A parameter of a function's declaration, or a variable of inference.
    Param(u32),
}

/// `optional_type`
pub const OPTIONAL: &str = "optional_type";

impl Type {
    /// A list of these.
    pub fn list(item: Type) -> Type {
        Type::List(Arc::new(item))
    }

    /// A map with these keys and values.
    pub fn map(key: Type, value: Type) -> Type {
        Type::Map(Arc::new(key), Arc::new(value))
    }

    /// An optional one of these.
    pub fn optional(inner: Type) -> Type {
        Type::Opaque(OPTIONAL.into(), [inner].into())
    }

    /// A structure with this name.
    pub fn object(name: &str) -> Type {
        Type::Object(name.into())
    }

    /// What an optional holds.
    pub fn optional_inner(&self) -> Option<&Type> {
        match self {
            Type::Opaque(name, params) if &**name == OPTIONAL => params.first(),
            _ => None,
        }
    }

    /// The value has one size: it can't be long.
    pub fn is_scalar(&self) -> bool {
        let number = matches!(self, Type::Int | Type::Uint | Type::Double);
        let fixed = matches!(self, Type::Bool | Type::Timestamp | Type::Duration);
        number || fixed || self.optional_inner().is_some_and(Type::is_scalar)
    }
}

impl fmt::Display for Type {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Type::Dyn => f.write_str("dyn"),
            Type::Null => f.write_str("null"),
            Type::Bool => f.write_str("bool"),
            Type::Int => f.write_str("int"),
            Type::Uint => f.write_str("uint"),
            Type::Double => f.write_str("double"),
            Type::String => f.write_str("string"),
            Type::Bytes => f.write_str("bytes"),
            Type::Timestamp => f.write_str("timestamp"),
            Type::Duration => f.write_str("duration"),
            Type::List(item) => write!(f, "list({item})"),
            Type::Map(key, value) => write!(f, "map({key}, {value})"),
            Type::Object(name) => f.write_str(name),
            Type::Opaque(name, params) if params.is_empty() => f.write_str(name),
            Type::Opaque(name, params) => {
                let shown: Vec<String> = params.iter().map(ToString::to_string).collect();
                write!(f, "{name}({})", shown.join(", "))
            }
            Type::Type(inner) => write!(f, "type({inner})"),
            Type::Param(number) => write!(f, "_var{number}"),
        }
    }
}

/// What is known of structures.
pub trait ObjectTypes: Send + Sync {
    /// Whether there is such a structure.
    fn known(&self, object: &str) -> bool;
    /// The type of a structure's field.
    fn field(&self, object: &str, field: &str) -> Option<Type>;
}

/// Structures with their fields.
#[derive(Clone, Debug, Default)]
pub struct ObjectTable(pub HashMap<Arc<str>, BTreeMap<String, Type>>);

impl ObjectTypes for ObjectTable {
    fn known(&self, object: &str) -> bool {
        self.0.contains_key(object)
    }

    fn field(&self, object: &str, field: &str) -> Option<Type> {
        self.0.get(object)?.get(field).cloned()
    }
}

/// What values are declared to be: a type, and how large they can get. Costs are estimated by it.
#[derive(Clone, Debug)]
pub struct Declared {
    /// Their type.
    pub ty: Type,
    /// The most bytes, items or entries one can have.
    pub max_elements: u64,
    /// The fewest bytes one takes as JSON.
    pub min_size: u64,
    /// What a list or map holds.
    pub element: Option<Arc<Declared>>,
    /// What a structure holds, by escaped name.
    pub fields: BTreeMap<String, Arc<Declared>>,
}

impl Declared {
    /// A value without parts.
    pub fn simple(ty: Type, max_elements: u64, min_size: u64) -> Self {
        Declared { ty, max_elements, min_size, element: None, fields: BTreeMap::new() }
    }
}
