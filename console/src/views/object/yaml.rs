//! An object's YAML, highlighted.

use super::{Subject, secret};
use crate::page::Page;
use crate::{icons, ui};
use maud::{Markup, html};
use rkube_api::yaml_text;
use serde_json::Value;

const PAGE_LINES: usize = 800;
const MAX_VALUE_BYTES: usize = 16 << 10;

/// The parts of a line. Their concatenation is the line.
#[derive(Debug, Default, PartialEq)]
struct Line<'a> {
    /// Spaces, and the dashes of list items.
    indent: &'a str,
    /// With its colon.
    key: &'a str,
    value: &'a str,
    /// Whether the value is anything but a string.
    is_literal: bool,
}

pub fn panel(page: &Page, subject: &Subject) -> Markup {
    let mut object = subject.object.clone();
    if let Some(Value::Object(metadata)) = object.get_mut("metadata") {
        metadata.remove("managedFields");
    }
    let text = yaml_text::to_string(&object);
    let lines = lines(&text);
    let (range, paging) = ui::paging(&page.route, lines.len(), PAGE_LINES);
    let is_whole =
        range.len() == lines.len() && lines.iter().all(|line| line.value.len() <= MAX_VALUE_BYTES);
    let is_masked = secret::is_secret(subject.resource);
    let note =
        html! { @if is_masked { span.muted { "Values are masked. Reveal them in the summary." } } };
    html! {
        (ui::panel_with("YAML", note, || Ok(html! {
            div.flush.copyable {
                pre.document.yaml tabindex="0" { @for line in &lines[range] { (render(line)) } }
                @if is_whole && !is_masked {
                    button.quiet type="button" data-copy aria-label="Copy the YAML" { (icons::COPY) }
                }
            }
            (paging)
        })))
        (ui::command(page, subject.command("get", &["-o", "yaml"])))
    }
}

fn render(line: &Line) -> Markup {
    let value = ui::shortened(line.value, MAX_VALUE_BYTES);
    html! {
        (line.indent)
        @if !line.key.is_empty() { span.key { (line.key) } }
        @if line.is_literal { span.literal { (value) } } @else { (value) }
        "\n"
    }
}

/// Splits the output of [`yaml_text`], which has no comments, and in which only block scalars span lines.
fn lines<'a>(text: &'a str) -> Vec<Line<'a>> {
    // The least indentation of the current block scalar.
    let mut block = None;
    let split = |line: &'a str| {
        let depth = line.len() - line.trim_start_matches(' ').len();
        if block.is_some_and(|least| depth >= least || line.is_empty()) {
            return Line { value: line, ..Line::default() };
        }
        let rest = line[depth..].trim_start_matches("- ");
        let indent = &line[..line.len() - rest.len()];
        let (key, value) = rest.split_at(key_length(rest));
        let scalar = value.trim_start();
        block =
            scalar.starts_with('|').then_some(indent.len() + if key.is_empty() { 0 } else { 2 });
        let is_word = matches!(scalar, "true" | "false" | "null" | "{}" | "[]");
        let is_number = scalar.parse::<serde_json::Number>().is_ok();
        Line { indent, key, value, is_literal: is_word || is_number }
    };
    text.lines().map(split).collect()
}

/// The length of the key and colon with which the text begins, or 0.
fn key_length(text: &str) -> usize {
    let quote = text.chars().next().filter(|first| matches!(first, '"' | '\''));
    let (mut is_quoted, mut is_escaped) = (false, false);
    for (at, c) in text.char_indices() {
        match c {
            _ if is_escaped => is_escaped = false,
            '\\' if quote == Some('"') => is_escaped = true,
            _ if quote == Some(c) => is_quoted = !is_quoted,
            ':' if !is_quoted && matches!(text.as_bytes().get(at + 1), None | Some(b' ')) => {
                return at + 1;
            }
            _ => {}
        }
    }
    0
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_keys_are_highlighted_as_keys() {
        let text = yaml_text::to_string(&json!({
            "a": "x: 1\n\n- y: 2\n",
            "b": ["c: d", "it's: e", "f\"\t: g", "h: 1\ni: 2", {"j": "k: 1\nl", "m": 5}, [true]],
            "it's: n": "nginx:1",
            "o": "7",
        }));
        let lines = lines(&text);
        let keys = lines.iter().map(|line| line.key).filter(|key| !key.is_empty());
        assert_eq!(Vec::from_iter(keys), ["a:", "b:", "j:", "m:", "'it''s: n':", "o:"], "{text}");
        let literals = lines.iter().filter(|line| line.is_literal).map(|line| line.value);
        assert_eq!(Vec::from_iter(literals), [" 5", "true"]);
        let joined = lines.iter().flat_map(|line| [line.indent, line.key, line.value, "\n"]);
        assert_eq!(String::from_iter(joined), text);
    }
}
