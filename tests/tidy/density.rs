//! Rejects two ways of putting several facts into one statement. Clippy's `match_bool` rejects a third.

use crate::{all_sources, root};
use proc_macro2::{Delimiter, Spacing, TokenStream, TokenTree};
use std::collections::BTreeSet;

/// Returns the code of a violation that begins with the first of the given tokens.
type Detector = fn(&[TokenTree]) -> Option<String>;

/// Detects `let (a, b) = (x, y);`, unless separate statements would shadow a name too early.
fn tuple_assignment(tokens: &[TokenTree]) -> Option<String> {
    if !is_word(tokens.first()?, "let") {
        return None;
    }
    let patterns = parenthesized(tokens.get(1)?)?;
    let semicolon = tokens.iter().position(|token| is_punct(token, ';'))?;
    let statement = &tokens[..semicolon];
    let equals = statement.iter().position(|token| is_punct(token, '='))?;
    // The block of `if let` or `let … else` would be a further token.
    let [initializer] = &statement[equals + 1..] else { return None };
    let values = parenthesized(initializer)?;
    let patterns = elements(&patterns);
    let values = elements(&values);
    if values.len() < 2 || shadows_later_value(&patterns, &values) {
        return None;
    }
    Some(source_of(statement))
}

/// Whether a pattern binds a name that a later value uses, as in the swap `let (a, b) = (b, a);`.
///
/// A comma between closure parameters or type arguments also ends an element here. That moves tokens only to later
/// elements, so the check can accept too much but never requests a wrong split.
fn shadows_later_value(patterns: &[&[TokenTree]], values: &[&[TokenTree]]) -> bool {
    let mut bound_names = BTreeSet::new();
    for (index, value) in values.iter().enumerate() {
        if !bound_names.is_disjoint(&names(value)) {
            return true;
        }
        if let Some(pattern) = patterns.get(index) {
            bound_names.extend(names(pattern));
        }
    }
    false
}

/// The names that may be variables, including those in format strings. Fields and methods are left out.
fn names(tokens: &[TokenTree]) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for (index, token) in tokens.iter().enumerate() {
        match token {
            TokenTree::Group(group) => found.extend(names(&Vec::from_iter(group.stream()))),
            TokenTree::Literal(literal) => found.extend(placeholder_names(&literal.to_string())),
            TokenTree::Ident(name) if name != "mut" && !ends_with_member_dot(&tokens[..index]) => {
                found.insert(name.to_string());
            }
            _ => {}
        }
    }
    found
}

/// The words between braces, such as `name` and `width` in `"{name:width$}"`.
fn placeholder_names(literal: &str) -> Vec<String> {
    let is_separator = |letter: char| !letter.is_alphanumeric() && letter != '_';
    let after_braces = literal.split('{').skip(1);
    let placeholders = after_braces.filter_map(|text| text.split('}').next());
    placeholders.flat_map(|text| text.split(is_separator)).map(String::from).collect()
}

/// Whether the last token is the dot before a field or method, and not the end of `..`.
fn ends_with_member_dot(tokens: &[TokenTree]) -> bool {
    let [.., previous, last] = tokens else { return false };
    let is_range = matches!(previous, TokenTree::Punct(punct)
        if punct.as_char() == '.' && punct.spacing() == Spacing::Joint);
    is_punct(last, '.') && !is_range
}

/// Detects `.filter(|_| condition)`.
fn filter_as_condition(tokens: &[TokenTree]) -> Option<String> {
    let [dot, method, arguments, ..] = tokens else { return None };
    if !is_punct(dot, '.') || !is_word(method, "filter") {
        return None;
    }
    let closure = parenthesized(arguments)?;
    let closure_parts = Vec::from_iter(closure.split(|token| is_punct(token, '|')));
    let [_, [parameter], ..] = closure_parts[..] else { return None };
    is_word(parameter, "_").then(|| source_of(&tokens[..3]))
}

fn is_word(token: &TokenTree, word: &str) -> bool {
    matches!(token, TokenTree::Ident(name) if name == word)
}

fn is_punct(token: &TokenTree, character: char) -> bool {
    matches!(token, TokenTree::Punct(punct) if punct.as_char() == character)
}

/// The tokens between a pair of parentheses.
fn parenthesized(token: &TokenTree) -> Option<Vec<TokenTree>> {
    let TokenTree::Group(group) = token else { return None };
    let has_parentheses = group.delimiter() == Delimiter::Parenthesis;
    has_parentheses.then(|| Vec::from_iter(group.stream()))
}

/// The parts of a comma-separated list.
fn elements(tokens: &[TokenTree]) -> Vec<&[TokenTree]> {
    let parts = tokens.split(|token| is_punct(token, ','));
    parts.filter(|part| !part.is_empty()).collect()
}

fn source_of(tokens: &[TokenTree]) -> String {
    TokenStream::from_iter(tokens.iter().cloned()).to_string()
}

/// Applies a detector at every token, also inside macros.
fn violations(code: TokenStream, detector: Detector) -> Vec<String> {
    let tokens = Vec::from_iter(code);
    let mut found = Vec::new();
    for (index, token) in tokens.iter().enumerate() {
        found.extend(detector(&tokens[index..]));
        if let TokenTree::Group(group) = token {
            found.extend(violations(group.stream(), detector));
        }
    }
    found
}

fn violations_in_repository(detector: Detector) -> Vec<String> {
    let mut found = Vec::new();
    for path in all_sources() {
        let code = std::fs::read_to_string(&path).unwrap();
        let relative_path = path.strip_prefix(root()).unwrap();
        for violation in violations(code.parse().unwrap(), detector) {
            found.push(format!("{}: {violation}", relative_path.display()));
        }
    }
    found
}

fn is_rejected(code: &str, detector: Detector) -> bool {
    !violations(code.parse().unwrap(), detector).is_empty()
}

#[test]
fn independent_values_have_separate_let_statements() {
    let found = violations_in_repository(tuple_assignment);
    assert!(found.is_empty(), "write one `let` for each value:\n{}", found.join("\n"));
}

#[test]
fn tuple_assignment_is_rejected_unless_it_shadows() {
    for code in [
        "fn f() { let (a, b) = (x, y); }",
        "let (mut a, b): (u8, Vec<u8>) = (0, take(&mut y),);",
        "let ((a, _), b) = (pair(), y);",
        "let (a, b) = (a.clone(), b.clone());",
        "let (name, b) = (x.name, y.name);",
        r#"let (name, b) = (x, y["name"]);"#,
    ] {
        assert!(is_rejected(code, tuple_assignment), "{code}");
    }
    for code in [
        "let (a, b) = (b, a);",
        "let (a, b) = (x, 0..a);",
        r#"let (a, b) = (x, format!("{a:?}"));"#,
        "let (a, b) = pair();",
        "let (a, b) = (x, y).into();",
        "let (Some(a), Some(b)) = (x, y) else { return };",
        "if let (Some(a), Some(b)) = (x, y) { f(a, b) } g();",
    ] {
        assert!(!is_rejected(code, tuple_assignment), "{code}");
    }
}

#[test]
fn filters_use_their_argument() {
    let found = violations_in_repository(filter_as_condition);
    assert!(found.is_empty(), "write the condition as an `if`:\n{}", found.join("\n"));
}

#[test]
fn filter_that_ignores_its_argument_is_rejected() {
    for code in ["name.filter(|_| is_ready)", "assert!(name.filter(move |_| a || b).is_some())"] {
        assert!(is_rejected(code, filter_as_condition), "{code}");
    }
    for code in [
        "name.filter(|name| name.is_empty())",
        "pairs.filter(|(_, value)| *value)",
        "name.filter(is_valid)",
        "name.map(|_| 1)",
    ] {
        assert!(!is_rejected(code, filter_as_condition), "{code}");
    }
}
