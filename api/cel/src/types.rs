//! CEL types and the declarations of object fields.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::sync::Arc;

/// The type of an expression.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Type {
    /// The type is only known at run time.
    Dyn,
    Null,
    Bool,
    Int,
    Uint,
    Double,
    String,
    Bytes,
    Timestamp,
    Duration,
    List(Arc<Type>),
    Map(Arc<Type>, Arc<Type>),
    /// An object type, whose fields [`ObjectTypes`] provides.
    Object(Arc<str>),
    /// A library type, such as `optional_type(int)`.
    Opaque(Arc<str>, Arc<[Type]>),
    /// The type of a type.
    Type(Arc<Type>),
    /// A type parameter of a function declaration, or an inference variable.
    Param(u32),
}

/// The name of the optional type.
pub const OPTIONAL: &str = "optional_type";

impl Type {
    pub fn list(item: Type) -> Type {
        Type::List(Arc::new(item))
    }

    pub fn map(key: Type, value: Type) -> Type {
        Type::Map(Arc::new(key), Arc::new(value))
    }

    pub fn optional(inner: Type) -> Type {
        Type::Opaque(OPTIONAL.into(), [inner].into())
    }

    pub fn object(name: &str) -> Type {
        Type::Object(name.into())
    }

    /// The inner type of an optional.
    pub fn optional_inner(&self) -> Option<&Type> {
        match self {
            Type::Opaque(name, params) if &**name == OPTIONAL => params.first(),
            _ => None,
        }
    }

    /// Whether values of this type have a fixed size.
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

/// Provides the fields of object types.
pub trait ObjectTypes: Send + Sync {
    /// Whether the object type exists.
    fn known(&self, object: &str) -> bool;
    /// The type of an object's field.
    fn field(&self, object: &str, field: &str) -> Option<Type>;
}

/// A table of object types and their fields.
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

/// A declared type with size bounds, used for cost estimation.
#[derive(Clone, Debug)]
pub struct Declared {
    pub ty: Type,
    /// The maximum number of bytes, items or entries of a value.
    pub max_elements: u64,
    /// The minimum size of a value in JSON, in bytes.
    pub min_size: u64,
    /// The declaration of a list's items or a map's values.
    pub element: Option<Arc<Declared>>,
    /// The fields of an object, by escaped name.
    pub fields: BTreeMap<String, Arc<Declared>>,
}

impl Declared {
    /// A declaration without elements or fields.
    pub fn simple(ty: Type, max_elements: u64, min_size: u64) -> Self {
        Declared { ty, max_elements, min_size, element: None, fields: BTreeMap::new() }
    }
}
