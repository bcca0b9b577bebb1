//! A misspelled key in a lookup such as `pod["spec"]` reads as null, so each key must be a known one.

use crate::{product_sources, root};
use std::collections::BTreeSet;
use std::path::Path;

#[test]
fn json_keys_are_in_the_type_table_or_listed() {
    let table = std::fs::read_to_string(root().join("api/src/schema/types.tbl")).unwrap();
    let fields = table.lines().filter_map(|line| line.strip_prefix(' ')?.split(' ').next());
    let fields = BTreeSet::from_iter(fields);
    let others = include_str!("keys.txt").lines().filter(|line| !line.starts_with('#'));
    let others = BTreeSet::from_iter(others.flat_map(str::split_whitespace));
    let mut unused = others.clone();
    let mut unknown = BTreeSet::new();
    // Compose files have their own schema.
    let reads_objects =
        |path: &Path| !path.starts_with("compose/loader") && !path.starts_with("compose/planner");
    for (path, code) in product_sources().filter(|(path, _)| reads_objects(path)) {
        let lines = code.lines().filter(|line| !line.trim_start().starts_with("//"));
        for key in lines.flat_map(looked_up).filter(|key| !fields.contains(key)) {
            unused.remove(key);
            if !others.contains(key) {
                unknown.insert(format!("{}: {key}", path.display()));
            }
        }
    }
    assert!(
        unknown.is_empty(),
        "correct these keys, or add them to tests/tidy/keys.txt: {unknown:#?}"
    );
    assert!(unused.is_empty(), "remove these keys from tests/tidy/keys.txt: {unused:?}");
}

/// The words that index an expression. An array of one string follows a space or an operator instead.
fn looked_up(code: &str) -> impl Iterator<Item = &str> {
    code.match_indices("[\"").filter_map(|(at, _)| {
        let is_index = code[..at].ends_with(|c: char| c.is_alphanumeric() || "_])?".contains(c));
        let rest = &code[at + 2..];
        let end = rest.find(|c: char| !c.is_ascii_alphabetic())?;
        (is_index && end > 0 && rest[end..].starts_with("\"]")).then(|| &rest[..end])
    })
}

#[test]
fn lookups_differ_from_arrays() {
    let code = r#"f(pod["spec"]["nodeName"], ["word"], vec!["word"], labels["a.b/c"])"#;
    assert_eq!(Vec::from_iter(looked_up(code)), ["spec", "nodeName"]);
}
