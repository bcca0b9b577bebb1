//! Runtime values of expressions.

use crate::format::NamedFormat;
use crate::net::Cidr;
use crate::permission::AuthzValue;
use crate::semver::Semver;
use crate::text::{double_text, duration_text, timestamp_text};
use crate::types::Type;
use crate::url::Url;
use rkube_primitives::quantity::Quantity;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

/// A CEL value. Large payloads are shared, so clones are cheap.
#[derive(Clone, Debug)]
pub enum Value {
    Null,
    Bool(bool),
    Int(i64),
    Uint(u64),
    Double(f64),
    String(Arc<str>),
    Bytes(Arc<[u8]>),
    Timestamp(jiff::Timestamp),
    /// In nanoseconds.
    Duration(i64),
    List(Arc<List>),
    /// A map, or an object decoded from JSON.
    Map(Arc<Map>),
    /// An object that the expression constructed.
    Object(Arc<Object>),
    Type(Arc<Type>),
    Optional(Option<Arc<Value>>),
    /// `resource.Quantity`
    Quantity(Quantity),
    Url(Arc<Url>),
    Ip(IpAddr),
    Cidr(Cidr),
    Semver(Arc<Semver>),
    /// A named format, such as `dns1123Label`.
    Format(NamedFormat),
    /// The authorizer, a partly built check, or a decision.
    Authz(Arc<AuthzValue>),
}

/// A list, with the list type that determines equality and concatenation.
#[derive(Clone, Debug, Default)]
pub struct List {
    pub items: Vec<Value>,
    /// The list's `x-kubernetes-list-type`.
    pub kind: ListKind,
}

/// How the items of a list are identified.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum ListKind {
    /// By position.
    #[default]
    Atomic,
    /// By value. Order is insignificant.
    Set,
    /// By these key fields. Order is insignificant.
    Map(Arc<[String]>),
}

/// A map's entries, sorted.
pub type Map = BTreeMap<Key, Value>;

/// An object of a named type.
#[derive(Clone, Debug)]
pub struct Object {
    /// The type name, such as `Object.spec`.
    pub name: Arc<str>,
    /// The fields that are set.
    pub fields: BTreeMap<String, Value>,
}

/// A map's key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Key {
    Bool(bool),
    /// A numeric key. `1`, `1u` and `1.0` are the same key.
    Int(i64),
    /// A number above `i64::MAX`.
    Uint(u64),
    String(Arc<str>),
}

impl Key {
    /// Converts a value to a key, if its type allows that.
    pub fn of(value: &Value) -> Option<Key> {
        match value {
            Value::Bool(b) => Some(Key::Bool(*b)),
            Value::Int(i) => Some(Key::Int(*i)),
            Value::Uint(u) => Some(i64::try_from(*u).map_or(Key::Uint(*u), Key::Int)),
            Value::Double(d) if d.fract() == 0.0 && d.abs() < 9e18 => Some(Key::Int(*d as i64)),
            Value::String(s) => Some(Key::String(s.clone())),
            _ => None,
        }
    }

    /// Converts the key to a value.
    pub fn value(&self) -> Value {
        match self {
            Key::Bool(b) => Value::Bool(*b),
            Key::Int(i) => Value::Int(*i),
            Key::Uint(u) => Value::Uint(*u),
            Key::String(s) => Value::String(s.clone()),
        }
    }
}

impl From<&str> for Value {
    fn from(text: &str) -> Self {
        Value::String(text.into())
    }
}

impl From<String> for Value {
    fn from(text: String) -> Self {
        Value::String(text.into())
    }
}

impl From<bool> for Value {
    fn from(b: bool) -> Self {
        Value::Bool(b)
    }
}

impl From<i64> for Value {
    fn from(i: i64) -> Self {
        Value::Int(i)
    }
}

impl From<Vec<Value>> for Value {
    fn from(items: Vec<Value>) -> Self {
        Value::List(Arc::new(List { items, kind: ListKind::Atomic }))
    }
}

impl From<&serde_json::Value> for Value {
    /// Converts JSON without a schema: strings stay strings and integers become ints.
    fn from(json: &serde_json::Value) -> Self {
        match json {
            serde_json::Value::Null => Value::Null,
            serde_json::Value::Bool(b) => Value::Bool(*b),
            serde_json::Value::Number(n) => number(n),
            serde_json::Value::String(s) => Value::from(s.as_str()),
            serde_json::Value::Array(items) => {
                Value::from(items.iter().map(Value::from).collect::<Vec<_>>())
            }
            serde_json::Value::Object(map) => Value::Map(Arc::new(
                map.iter().map(|(k, v)| (Key::String(k.as_str().into()), v.into())).collect(),
            )),
        }
    }
}

/// Converts a JSON number, to an int if it is an integer.
pub fn number(n: &serde_json::Number) -> Value {
    match (n.as_i64(), n.as_u64(), n.as_f64()) {
        (Some(i), _, _) => Value::Int(i),
        (_, Some(u), _) => Value::Uint(u),
        (_, _, Some(d)) => Value::Double(d),
        _ => Value::Null,
    }
}

impl Value {
    /// The type that `type()` returns.
    pub fn type_of(&self) -> Type {
        let opaque = |name: &str| Type::Opaque(name.into(), Arc::new([]));
        match self {
            Value::Null => Type::Null,
            Value::Bool(_) => Type::Bool,
            Value::Int(_) => Type::Int,
            Value::Uint(_) => Type::Uint,
            Value::Double(_) => Type::Double,
            Value::String(_) => Type::String,
            Value::Bytes(_) => Type::Bytes,
            Value::Timestamp(_) => Type::Timestamp,
            Value::Duration(_) => Type::Duration,
            Value::List(_) => Type::list(Type::Dyn),
            Value::Map(_) => Type::map(Type::Dyn, Type::Dyn),
            Value::Object(o) => Type::Object(o.name.clone()),
            Value::Type(t) => Type::Type(t.clone()),
            Value::Optional(_) => Type::optional(Type::Dyn),
            Value::Quantity(_) => opaque("kubernetes.Quantity"),
            Value::Url(_) => opaque("kubernetes.URL"),
            Value::Ip(_) => opaque("net.IP"),
            Value::Cidr(_) => opaque("net.CIDR"),
            Value::Semver(_) => opaque("kubernetes.Semver"),
            Value::Format(_) => opaque("kubernetes.NamedFormat"),
            Value::Authz(a) => opaque(a.type_name()),
        }
    }

    /// The size for cost accounting: the number of characters, bytes, items or entries, otherwise 1.
    pub fn size(&self) -> u64 {
        match self {
            Value::String(s) => s.chars().count() as u64,
            Value::Bytes(b) => b.len() as u64,
            Value::List(l) => l.items.len() as u64,
            Value::Map(m) => m.len() as u64,
            Value::Ip(ip) => {
                if ip.is_ipv4() {
                    4
                } else {
                    16
                }
            }
            Value::Cidr(c) => {
                if c.address.is_ipv4() {
                    4
                } else {
                    16
                }
            }
            _ => 1,
        }
    }

    /// Converts to JSON, if the value has a JSON representation.
    pub fn to_json(&self) -> Option<serde_json::Value> {
        use serde_json::Value as Json;
        Some(match self {
            Value::Null => Json::Null,
            Value::Bool(b) => (*b).into(),
            Value::Int(i) => (*i).into(),
            Value::Uint(u) => (*u).into(),
            Value::Double(d) => Json::from(*d),
            Value::String(s) => (&**s).into(),
            Value::Bytes(b) => {
                use base64::Engine;
                base64::engine::general_purpose::STANDARD.encode(b).into()
            }
            Value::Timestamp(_) | Value::Duration(_) | Value::Quantity(_) => to_text(self)?.into(),
            Value::List(l) => {
                Json::Array(l.items.iter().map(Value::to_json).collect::<Option<_>>()?)
            }
            Value::Map(m) => Json::Object(
                m.iter()
                    .map(|(k, v)| match k {
                        Key::String(s) => Some((s.to_string(), v.to_json()?)),
                        _ => None,
                    })
                    .collect::<Option<_>>()?,
            ),
            Value::Object(o) => Json::Object(
                o.fields
                    .iter()
                    .map(|(k, v)| Some((crate::escape::unescape(k)?, v.to_json()?)))
                    .collect::<Option<_>>()?,
            ),
            _ => return None,
        })
    }
}

/// The result of `string()`.
pub fn to_text(value: &Value) -> Option<String> {
    Some(match value {
        Value::String(s) => s.to_string(),
        Value::Bool(b) => b.to_string(),
        Value::Int(i) => i.to_string(),
        Value::Uint(u) => u.to_string(),
        Value::Double(d) => double_text(*d),
        Value::Timestamp(t) => timestamp_text(*t),
        Value::Duration(d) => duration_text(*d),
        Value::Ip(ip) => ip.to_string(),
        Value::Cidr(cidr) => cidr.to_string(),
        Value::Quantity(q) => q.to_string(),
        _ => return None,
    })
}
