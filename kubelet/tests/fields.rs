//! Checks that no field of a pod's spec is silently ignored: `fields.tbl` lists the file that handles each.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

const TYPES: &str = include_str!("../../api/src/schema/types.tbl");
const FIELDS: &str = include_str!("fields.tbl");

/// Parses a table into its unindented lines, each with the indented lines below it.
fn blocks(table: &str) -> BTreeMap<&str, Vec<&str>> {
    let mut blocks: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    let mut open = "";
    for line in table.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        match line.strip_prefix(' ') {
            Some(inner) => blocks.get_mut(open).expect("a type first").push(inner),
            None => {
                open = line.split(' ').next().unwrap_or_default();
                blocks.insert(open, Vec::new());
            }
        }
    }
    blocks
}

/// How a field is handled, and by which file or for what reason.
type Handling<'a> = (&'a str, &'a str);

fn handlings() -> BTreeMap<(&'static str, &'static str), Handling<'static>> {
    let mut cares = BTreeMap::new();
    for (kind, lines) in blocks(FIELDS) {
        for line in lines {
            let (care, fields) = line.split_once(": ").expect("CARE: FIELD…");
            let care = care.split_once(' ').expect("a keyword, then a file or a reason");
            for field in fields.split(' ') {
                let twice = cares.insert((kind, field), care);
                assert_eq!(twice, None, "{kind}.{field} is listed twice");
            }
        }
    }
    cares
}

/// Every field that a pod's spec may have, descending only into fields that are implemented.
fn fields(cares: &BTreeMap<(&str, &str), Handling<'_>>) -> BTreeSet<(&'static str, &'static str)> {
    let types = blocks(TYPES);
    let mut fields = BTreeSet::new();
    let mut open = vec!["core.v1.PodSpec"];
    while let Some(kind) = open.pop() {
        for line in &types[kind] {
            let mut words = line.split(' ');
            let name = words.next().unwrap();
            let of = words.next().unwrap();
            let is_new = fields.insert((kind, name));
            let is_looked_into = cares.get(&(kind, name)).is_none_or(|care| care.0 == "does");
            let inner = of.trim_matches(['[', ']', '{', '}']);
            if is_new && is_looked_into && inner.starts_with("core.v1.") {
                open.push(inner);
            }
        }
    }
    fields
}

/// Converts an API name such as `hostUsers` to its Rust name.
fn snake_case(name: &str) -> String {
    let mut snake = String::new();
    let mut last_is_lower = false;
    for letter in name.chars() {
        if letter.is_uppercase() && last_is_lower {
            snake.push('_');
        }
        last_is_lower = letter.is_lowercase();
        snake.extend(letter.to_lowercase());
    }
    // k8s-openapi splits this word.
    snake.replace("selinux", "se_linux")
}

/// Whether the code mentions a field by its Rust name or its API name.
fn mentions(code: &str, field: &str) -> bool {
    let names = [snake_case(field), field.to_owned()];
    let code = code.split("#[cfg(test)]").next().unwrap_or_default();
    let mut words = code.split(|c: char| !(c.is_alphanumeric() || c == '_'));
    // Names that are Rust keywords have a trailing underscore.
    words.any(|word| names.iter().any(|name| word.trim_end_matches('_') == name))
}

#[test]
fn every_pod_field_is_listed_in_the_table() {
    let cares = handlings();
    let fields = fields(&cares);
    let forgotten: Vec<_> = fields.iter().filter(|field| !cares.contains_key(*field)).collect();
    assert_eq!(forgotten, Vec::<&(&str, &str)>::new(), "add these fields to fields.tbl");
    let stale: Vec<_> = cares.keys().filter(|field| !fields.contains(*field)).collect();
    assert_eq!(stale, Vec::<&(&str, &str)>::new(), "fields.tbl lists fields that no pod has");
}

#[test]
fn listed_file_mentions_its_fields() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let mut wrong = Vec::new();
    for ((kind, field), (care, who)) in handlings() {
        let expected = match care {
            "does" | "refuses" => true,
            // A field that is rejected as unknown must not be mentioned.
            "refuses-rest" => false,
            "moot" | "lacks" => continue,
            other => panic!("{kind}.{field}: what is {other:?}?"),
        };
        let code = std::fs::read_to_string(root.join(who)).expect(who);
        if mentions(&code, field) != expected {
            wrong.push(format!("{kind}.{field}: {who}"));
        }
    }
    assert_eq!(wrong, Vec::<String>::new());
}
