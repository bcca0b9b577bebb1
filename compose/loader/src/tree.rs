//! A YAML value in which every node records where it was written.

use crate::error::{Error, Location};
use serde_json::Value;
use std::collections::BTreeMap;

/// The approximate memory use of a node without its text.
pub const NODE_SIZE: usize = 128;

pub type Map = BTreeMap<String, Node>;

#[derive(Clone, Debug)]
pub struct Node {
    pub kind: Kind,
    /// For a value in a mapping, the location of its key.
    pub at: Location,
    pub tag: Option<Tag>,
}

#[derive(Clone, Debug)]
pub enum Kind {
    Null,
    Bool(bool),
    Int(i64),
    Float(f64),
    String(String),
    List(Vec<Node>),
    Map(Map),
}

/// A tag that prevents a value from being merged with the one that it overrides.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Tag {
    /// `!reset` removes the key.
    Reset,
    /// `!override` replaces the value.
    Override,
}

impl From<&str> for Kind {
    fn from(text: &str) -> Self {
        Kind::String(text.into())
    }
}

impl From<String> for Kind {
    fn from(text: String) -> Self {
        Kind::String(text)
    }
}

impl Node {
    pub fn new(kind: impl Into<Kind>, at: &Location) -> Self {
        Node { kind: kind.into(), at: at.clone(), tag: None }
    }

    /// Creates a mapping whose entries all have one location.
    pub fn map<'a>(entries: impl IntoIterator<Item = (&'a str, Kind)>, at: &Location) -> Self {
        let entries = entries.into_iter().map(|(key, kind)| (key.into(), Node::new(kind, at)));
        Node::new(Kind::Map(entries.collect()), at)
    }

    pub fn error(&self, message: impl Into<String>) -> Error {
        self.at.error(message)
    }

    /// The error for a value of the wrong type.
    pub fn expected(&self, expected: &str) -> Error {
        let found = match self.kind {
            Kind::Null => "no value",
            Kind::Bool(_) => "a boolean",
            Kind::Int(_) | Kind::Float(_) => "a number",
            Kind::String(_) => "a string",
            Kind::List(_) => "a list",
            Kind::Map(_) => "a mapping",
        };
        self.error(format!("expected {expected}, found {found}"))
    }

    pub fn is_null(&self) -> bool {
        matches!(self.kind, Kind::Null)
    }

    pub fn as_str(&self) -> Option<&str> {
        if let Kind::String(text) = &self.kind { Some(text) } else { None }
    }

    pub fn as_int(&self) -> Option<i64> {
        if let Kind::Int(number) = self.kind { Some(number) } else { None }
    }

    /// The string, or an error for any other type.
    pub fn string(&self) -> Result<&str, Error> {
        self.as_str().ok_or_else(|| match self.kind {
            Kind::Bool(_) | Kind::Int(_) | Kind::Float(_) => self.expected("a string in quotes"),
            _ => self.expected("a string"),
        })
    }

    pub fn get(&self, key: &str) -> Option<&Node> {
        if let Kind::Map(map) = &self.kind { map.get(key) } else { None }
    }

    pub fn get_mut(&mut self, key: &str) -> Option<&mut Node> {
        if let Kind::Map(map) = &mut self.kind { map.get_mut(key) } else { None }
    }

    /// Follows a path of keys.
    pub fn find(&self, path: &[&str]) -> Option<&Node> {
        path.iter().try_fold(self, |node, key| node.get(key))
    }

    /// The string under a key, or an empty one.
    pub fn text(&self, key: &str) -> &str {
        self.get(key).and_then(Node::as_str).unwrap_or_default()
    }

    /// The boolean under a key.
    pub fn flag(&self, key: &str) -> Option<bool> {
        if let Kind::Bool(flag) = self.get(key)?.kind { Some(flag) } else { None }
    }

    /// The items of the list under a key, if there is one.
    pub fn items(&self, key: &str) -> &[Node] {
        if let Some(Node { kind: Kind::List(items), .. }) = self.get(key) { items } else { &[] }
    }

    pub fn items_mut(&mut self, key: &str) -> &mut [Node] {
        match self.get_mut(key) {
            Some(Node { kind: Kind::List(items), .. }) => items,
            _ => &mut [],
        }
    }

    /// The entries of the mapping under a key, if there is one.
    pub fn entries<'a>(&'a self, key: &str) -> impl Iterator<Item = (&'a str, &'a Node)> + use<'a> {
        let map = match self.get(key) {
            Some(Node { kind: Kind::Map(map), .. }) => Some(map),
            _ => None,
        };
        map.into_iter().flatten().map(|(key, node)| (key.as_str(), node))
    }

    pub fn entries_mut<'a>(
        &'a mut self,
        key: &str,
    ) -> impl Iterator<Item = (&'a str, &'a mut Node)> + use<'a> {
        let map = match self.get_mut(key) {
            Some(Node { kind: Kind::Map(map), .. }) => Some(map),
            _ => None,
        };
        map.into_iter().flatten().map(|(key, node)| (key.as_str(), node))
    }

    /// The entries of this node, which becomes an empty mapping if it is not one.
    pub fn fields(&mut self) -> &mut Map {
        if !matches!(self.kind, Kind::Map(_)) {
            self.kind = Kind::Map(Map::new());
        }
        let Kind::Map(map) = &mut self.kind else { unreachable!("the node is a mapping") };
        map
    }

    /// The entries of the mapping under a key, which is created if it is absent.
    pub fn section(&mut self, key: &str) -> &mut Map {
        self.set_default(key, Kind::Null).fields()
    }

    /// Sets a key unless it is present, and returns its value.
    pub fn set_default(&mut self, key: &str, kind: impl Into<Kind>) -> &mut Node {
        let default = Node::new(kind, &self.at);
        self.fields().entry(key.into()).or_insert(default)
    }

    pub fn take(&mut self, key: &str) -> Option<Node> {
        if let Kind::Map(map) = &mut self.kind { map.remove(key) } else { None }
    }

    /// The approximate memory use in bytes.
    pub fn size(&self) -> usize {
        let content = match &self.kind {
            Kind::String(text) => text.len(),
            Kind::List(items) => items.iter().map(Node::size).sum(),
            Kind::Map(map) => map.iter().map(|(key, node)| key.len() + node.size()).sum(),
            _ => 0,
        };
        NODE_SIZE + content
    }

    pub fn depth(&self) -> usize {
        match &self.kind {
            Kind::List(items) => 1 + items.iter().map(Node::depth).max().unwrap_or(0),
            Kind::Map(map) => 1 + map.values().map(Node::depth).max().unwrap_or(0),
            _ => 0,
        }
    }

    pub fn to_json(&self) -> Value {
        match &self.kind {
            Kind::Null => Value::Null,
            Kind::Bool(flag) => (*flag).into(),
            Kind::Int(number) => (*number).into(),
            // Go writes a whole number without a decimal point.
            Kind::Float(number) if (*number as i64) as f64 == *number => (*number as i64).into(),
            Kind::Float(number) => (*number).into(),
            Kind::String(text) => text.as_str().into(),
            Kind::List(items) => items.iter().map(Node::to_json).collect(),
            Kind::Map(map) => map.iter().map(|(key, node)| (key.clone(), node.to_json())).collect(),
        }
    }
}

/// Appends a key to a path such as `services.web`.
pub fn child_path(path: &str, key: &str) -> String {
    if path.is_empty() { key.into() } else { format!("{path}.{key}") }
}
