//! The vocabulary for describing the keys of a Compose file. [`keys`] has the description itself.

mod extension;
mod keys;

pub use keys::{INCLUDE, PROJECT, SERVICE};

use crate::context::Context;
use crate::error::Error;
use crate::tree::Node;
use serde_json::Value;

/// How a value is validated, merged and printed.
pub enum Type {
    /// Anything, as in `x-` keys.
    Any,
    String,
    /// A string that satisfies a predicate, and a description of such strings.
    Checked(fn(&str) -> bool, &'static str),
    Choice(&'static [&'static str]),
    /// Any scalar, converted to a string. Null becomes an empty string.
    Text,
    /// Like `Text`, but null is kept, because it stands for the variable of the same name.
    Variable,
    Bool,
    /// An integer with its minimum and maximum.
    Int(i64, i64),
    Float,
    Bytes,
    Duration,
    FileMode,
    /// A path on the client.
    Path,
    /// The path of another Compose file.
    ComposeFile,
    /// A path, a URL or `service:NAME`.
    BuildContext,
    /// A path in a container.
    MountTarget,
    /// Null, a list of words, or a string that is split into words. An override replaces it.
    Command,
    /// An integer, or else a value of the given type. An override replaces it.
    IntOr(&'static Type),
    List(&'static Type, Merge),
    /// A mapping with arbitrary keys.
    Map(&'static Type),
    /// A mapping whose keys are names of services or other resources.
    Named(&'static Type),
    /// A mapping with fixed keys, and `x-` keys.
    Object(&'static [Field]),
    /// An object whose `source` is a path on the client if its `type` is `bind`.
    Mount(&'static Type),
    Nullable(&'static Type),
    /// A type with a short syntax, and the function that rewrites it.
    Short(fn(Node, &mut Context) -> Result<Node, Error>, &'static Type),
    /// A type that Compose prints in another form than it reads, and the function that converts it.
    Printed(fn(Value) -> Value, &'static Type),
}

/// How a list combines with the list that it overrides.
#[derive(Clone, Copy)]
pub enum Merge {
    /// Items that are not present yet are appended.
    Append,
    Replace,
    /// An item replaces an earlier one with the same key, also within one file.
    Unique(fn(&Node) -> String),
    /// The list is replaced, but each item inherits from the old one with the same value under this key.
    Inherit(&'static str),
}

/// A key of an object.
pub struct Field(pub &'static str, pub Type, pub Presence);

/// Whether a key must be written, and when it is printed.
#[derive(Clone, Copy, PartialEq)]
pub enum Presence {
    /// Printed unless it is zero, false or empty.
    Optional,
    /// Like `Optional`, but it must be written.
    Required,
    /// Like `Explicit`, but it must be written.
    RequiredExplicit,
    /// Printed if it is set, because zero or false differs from the default.
    Explicit,
    /// Printed only if it is false.
    DefaultTrue,
    /// Printed even if it is not set.
    Always,
    /// Consumed by the loader and never printed.
    Hidden,
}

impl Type {
    /// The type without the wrappers that only affect reading and printing.
    pub fn core(&self) -> &Type {
        match self {
            Type::Mount(inner)
            | Type::Nullable(inner)
            | Type::Short(_, inner)
            | Type::Printed(_, inner) => inner.core(),
            _ => self,
        }
    }

    pub fn allows_null(&self) -> bool {
        match self {
            Type::Short(_, inner) | Type::Printed(_, inner) => inner.allows_null(),
            _ => matches!(self, Type::Any | Type::Variable | Type::Command | Type::Nullable(_)),
        }
    }

    /// The type of the value under a key of a mapping.
    pub fn child(&self, key: &str) -> &Type {
        match self.core() {
            Type::Map(inner) | Type::Named(inner) => inner,
            Type::Object(fields) => {
                fields.iter().find(|field| field.0 == key).map_or(&Type::Any, |field| &field.1)
            }
            _ => &Type::Any,
        }
    }
}
