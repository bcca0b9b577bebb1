//! Flattens the configuration file of another program, in YAML or TOML, into settings that resemble labels.

use crate::context::Context;
use crate::error::{Error, Location};
use crate::files::Memory;
use crate::tree::{Kind, Node, child_path};
use crate::yaml;
use serde_json::Value;
use std::ops::Range;
use std::path::Path;
use toml_edit::{Document, Item, TableLike};

const MAX_SETTINGS: usize = 10_000;
/// The settings are counted after the parser, which needs a hundred times as much memory.
const MAX_MIB: usize = 1;

/// A value of a configuration file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Setting {
    /// The keys that lead to it, such as `tls.certificates[0].certFile`.
    pub name: String,
    /// A list of scalars is joined with commas. An empty list or mapping has an empty value.
    pub value: String,
    pub at: Location,
}

/// The syntax of a configuration file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Syntax {
    Toml,
    Yaml,
}

/// The settings of a file, without those that are null. `name` appears in locations.
///
/// # Errors
/// If the text is invalid or too large, or has several documents or too many settings.
pub fn parse_settings(name: &str, text: &str, syntax: Syntax) -> Result<Vec<Setting>, Error> {
    let start = Location { file: name.into(), line: 1 };
    if text.len() > MAX_MIB << 20 {
        return Err(start.error(format!("the file is larger than {MAX_MIB} MiB")));
    }
    let documents = if syntax == Syntax::Toml {
        let line_ends = text.match_indices('\n').map(|(offset, _)| offset).collect();
        vec![Toml { start, line_ends }.parse(text)?]
    } else {
        yaml::parse(&mut Context::new(&Memory::default(), Path::new("")), start, text)?
    };
    if let Some(second) = documents.get(1) {
        return Err(second.error("expected only one document"));
    }
    let mut settings = Vec::new();
    documents.iter().for_each(|document| flatten("", document, &mut settings));
    match settings.get(MAX_SETTINGS) {
        Some(excess) => {
            Err(excess.at.error(format!("the file has more than {MAX_SETTINGS} settings")))
        }
        None => Ok(settings),
    }
}

fn flatten(name: &str, node: &Node, settings: &mut Vec<Setting>) {
    let mut add = |value| settings.push(Setting { name: name.into(), value, at: node.at.clone() });
    match &node.kind {
        Kind::Null => {}
        Kind::Map(entries) if entries.is_empty() && !name.is_empty() => add(String::new()),
        Kind::Map(entries) => {
            for (key, child) in entries {
                flatten(&child_path(name, key), child, settings);
            }
        }
        Kind::List(items) if node.depth() > 1 => {
            for (index, item) in items.iter().enumerate() {
                flatten(&format!("{name}[{index}]"), item, settings);
            }
        }
        Kind::List(items) => add(Vec::from_iter(items.iter().map(scalar_text)).join(",")),
        _ => add(scalar_text(node)),
    }
}

fn scalar_text(node: &Node) -> String {
    match node.to_json() {
        Value::Null => String::new(),
        Value::String(text) => text,
        other => other.to_string(),
    }
}

/// Builds the tree of a TOML text.
struct Toml {
    start: Location,
    /// The offsets of the text's line breaks.
    line_ends: Vec<usize>,
}

impl Toml {
    fn parse(&self, text: &str) -> Result<Node, Error> {
        // The full message would quote the line, which may hold credentials.
        let document = Document::parse(text)
            .map_err(|error| self.locate(error.span()).error(error.message()))?;
        Ok(self.table(document.as_table(), &self.start))
    }

    fn locate(&self, span: Option<Range<usize>>) -> Location {
        let offset = span.unwrap_or_default().start;
        self.start.on_line(1 + self.line_ends.partition_point(|end| *end < offset))
    }

    fn table(&self, table: &dyn TableLike, at: &Location) -> Node {
        let entries = table.iter().map(|(key, item)| {
            let at = self.locate(table.key(key).and_then(toml_edit::Key::span));
            (key.to_owned(), self.item(item, &at))
        });
        Node::new(Kind::Map(entries.collect()), at)
    }

    fn item(&self, item: &Item, at: &Location) -> Node {
        match item {
            Item::None => Node::new(Kind::Null, at),
            Item::Value(value) => self.value(value, at),
            Item::Table(table) => self.table(table, at),
            Item::ArrayOfTables(tables) => Node::new(
                Kind::List(tables.iter().map(|table| self.table(table, at)).collect()),
                at,
            ),
        }
    }

    fn value(&self, value: &toml_edit::Value, at: &Location) -> Node {
        use toml_edit::Value::{Array, Boolean, Datetime, Float, InlineTable, Integer, String};
        let kind = match value {
            String(text) => Kind::String(text.value().clone()),
            Integer(number) => Kind::Int(*number.value()),
            Float(number) => Kind::Float(*number.value()),
            Boolean(flag) => Kind::Bool(*flag.value()),
            Datetime(time) => Kind::String(time.value().to_string()),
            Array(items) => Kind::List(items.iter().map(|item| self.value(item, at)).collect()),
            InlineTable(table) => return self.table(table, at),
        };
        Node::new(kind, at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(name: &str, text: &str) -> Result<Vec<Setting>, Error> {
        parse_settings(
            name,
            text,
            if name.ends_with(".toml") { Syntax::Toml } else { Syntax::Yaml },
        )
    }

    fn lines(name: &str, text: &str) -> Vec<String> {
        let settings = parse(name, text).unwrap().into_iter();
        settings.map(|Setting { name, value, at }| format!("{}: {name}={value}", at.line)).collect()
    }

    #[test]
    fn yaml_and_toml_give_the_same_settings() {
        let expected = ["2: a.empty=", "3: a.list=x,1,true", "5: b[0].header=off"];
        let yaml = "a:\n  empty: {}\n  list: [x, 1, true]\nb:\n  - header: off\nc:\n";
        let toml = "[a]\nempty = {}\nlist = ['x', 1, true]\n[[b]]\nheader = 'off'\n";
        assert_eq!(lines("a.yml", yaml), expected);
        assert_eq!(lines("a.toml", toml), expected);
        assert_eq!(lines("empty.toml", ""), [""; 0]);
    }

    #[test]
    fn error_names_the_line_without_quoting_it() {
        let error = |name, text: &str| parse(name, text).unwrap_err().to_string();
        let of_toml = error("a.toml", "a = 1\nb = secret words");
        assert!(of_toml.starts_with("a.toml:2: ") && !of_toml.contains("secret"), "{of_toml}");
        assert!(error("a.yml", "a: 1\na: 2").starts_with("a.yml:2: key \"a\" is already defined"));
        assert!(error("a.yml", "a: 1\n---\nb: 2").ends_with("expected only one document"));
        let long = String::from_iter((0..=MAX_SETTINGS).map(|index| format!("a{index} = 1\n")));
        assert!(error("a.toml", &long).ends_with("more than 10000 settings"));
        assert!(error("a.toml", &"[[a]]\n".repeat(200_000)).ends_with("larger than 1 MiB"));
    }
}
