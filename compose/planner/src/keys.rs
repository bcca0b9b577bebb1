//! The table of keys (`keys.tbl`), and the comparison of a project with it.

use crate::report::Key;
use serde_json::Value;
use std::sync::LazyLock;

/// The section of the top-level keys.
const ROOT: &str = "project";

/// The sections of the table, in its order.
pub(crate) static SECTIONS: LazyLock<Vec<Section>> =
    LazyLock::new(|| parse(include_str!("keys.tbl")));

/// The keys of one kind of mapping.
pub(crate) struct Section {
    pub path: &'static str,
    pub rows: Vec<Row>,
}

/// Keys that are handled alike.
pub(crate) struct Row {
    pub handling: Handling,
    pub keys: Vec<&'static str>,
    pub text: &'static str,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Handling {
    Implemented,
    Ignored,
    Rejected,
}

fn parse(table: &'static str) -> Vec<Section> {
    let mut sections = Vec::new();
    for line in table.lines().filter(|line| !line.starts_with('#')) {
        let Some(row) = line.strip_prefix(' ') else {
            sections.push(Section { path: line, rows: Vec::new() });
            continue;
        };
        let (head, text) = row.split_once(": ").expect("a row has a text");
        let mut words = head.split(' ');
        let handling = match words.next() {
            Some("does") => Handling::Implemented,
            Some("ignores") => Handling::Ignored,
            Some("rejects") => Handling::Rejected,
            other => panic!("unknown handling {other:?}"),
        };
        let section = sections.last_mut().expect("a row is in a section");
        section.rows.push(Row { handling, keys: words.collect(), text });
    }
    sections
}

fn section(path: &str) -> Option<&'static Section> {
    SECTIONS.iter().find(|section| section.path == path)
}

/// Reports each key of a project that is unknown, rejected or ignored.
pub(crate) fn check(project: &Value, root: &Key) {
    check_value(ROOT, project, root);
}

fn check_value(path: &str, value: &Value, key: &Key) {
    let named = format!("{path}.*");
    match (value, section(path)) {
        (Value::Array(items), _) => {
            let path = format!("{path}[]");
            items.iter().zip(0..).for_each(|(item, i)| check_value(&path, item, &key.at(i)));
        }
        (Value::Object(entries), Some(section)) => {
            for (name, value) in entries.iter().filter(|(name, _)| !name.starts_with("x-")) {
                check_entry(section, name, value, &key.at(name));
            }
        }
        (Value::Object(entries), None) if section(&named).is_some() => {
            entries.iter().for_each(|(name, value)| check_value(&named, value, &key.at(name)));
        }
        _ => {}
    }
}

fn check_entry(section: &Section, name: &str, value: &Value, key: &Key) {
    let Some(row) = section.rows.iter().find(|row| row.keys.contains(&name)) else {
        return key.reject("unknown key; correct its spelling, or start it with `x-`");
    };
    // The normalized form has empty mappings for some keys that the file does not have.
    let is_empty = value.is_null() || value.as_object().is_some_and(|entries| entries.is_empty());
    match row.handling {
        _ if is_empty => {}
        Handling::Implemented if section.path == ROOT => check_value(name, value, key),
        Handling::Implemented => check_value(&format!("{}.{name}", section.path), value, key),
        Handling::Ignored => key.warn(format!("ignored: {}", row.text)),
        Handling::Rejected => key.reject(row.text),
    }
}
