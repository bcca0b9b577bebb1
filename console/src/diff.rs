//! The markup of the fields in which two versions of an object differ. diff.css styles it.

use maud::{Html, html};
use rkube_api::terminal::escape;
use rkube_why::object::counted;
use rkube_wire::diff::{Diff, FieldChange, HIDDEN};

/// Further fields are folded.
const MAX_OPEN_FIELDS: usize = 6;
/// The text after which [`fields`] only counts the remaining fields.
const MAX_BYTES: usize = 20_000;
/// Shorter values share a line with their path.
const MAX_INLINE_BYTES: usize = 60;

pub fn fields(diff: &Diff) -> Html {
    fields_within(diff, MAX_BYTES)
}

/// Like [`fields`], for a page with many differences. Fields after `max_bytes` of text are only counted.
pub fn fields_within(diff: &Diff, max_bytes: usize) -> Html {
    let mut bytes = 0;
    let fits = |field: &&FieldChange| {
        let fits = bytes < max_bytes;
        bytes += texts(field).map(str::len).sum::<usize>();
        fits
    };
    let shown = &diff.fields[..diff.fields.iter().take_while(fits).count()];
    let omitted = diff.omitted + diff.fields.len() - shown.len();
    let (open, folded) = shown.split_at(shown.len().min(MAX_OPEN_FIELDS));
    html! {
        @if !diff.is_empty() {
            div.diff {
                @for change in open { (field(change)) }
                @if !folded.is_empty() {
                    details {
                        summary { (counted(folded.len(), "more field")) }
                        @for change in folded { (field(change)) }
                    }
                }
                @if omitted > 0 { div.muted { (counted(omitted, "more field")) " not shown" } }
            }
        }
    }
}

/// The path, the values and the lines of a field.
pub fn texts(field: &FieldChange) -> impl Iterator<Item = &str> {
    [&field.path].into_iter().chain(&field.old).chain(&field.new).chain(&field.lines).map(|s| &**s)
}

fn field(field: &FieldChange) -> Html {
    let old = field.old.as_deref();
    let new = field.new.as_deref();
    let is_inline = field.lines.is_empty()
        && old.into_iter().chain(new).all(|value| value.len() <= MAX_INLINE_BYTES);
    html! {
        div.diff-field.diff-inline[is_inline] {
            span.diff-path { (escape(&field.path)) } " "
            @if old == Some(HIDDEN) && new == Some(HIDDEN) {
                span.muted { "changed " (HIDDEN) }
            } @else {
                @if let Some(old) = old { del { (escape(old)) } " " }
                @if let Some(new) = new { ins { (escape(new)) } }
            }
            @for line in &field.lines {
                @match line.split_at_checked(2) {
                    Some(("- ", text)) => { del { (escape(&text.replace('\t', "    "))) } }
                    Some(("+ ", text)) => { ins { (escape(&text.replace('\t', "    "))) } }
                    _ => { span.muted { (escape(line)) } }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::MARKUP;
    use serde_json::{Value, json};

    #[test]
    fn paths_values_and_lines_stay_text() {
        let old = json!({MARKUP: MARKUP, "file": format!("a\n{MARKUP}\n")});
        let new = json!({MARKUP: format!("{MARKUP}\u{202e}"), "file": format!("a\nb{MARKUP}\n")});
        let html = fields(&Diff::between(&old, &new)).into_string();
        assert!(!html.contains("<img") && !html.contains('\u{202e}'), "{html}");
        assert_eq!(html.matches("&lt;img").count(), 5, "{html}");
        assert_eq!((html.matches("<del>").count(), html.matches("<ins>").count()), (2, 2));
    }

    #[test]
    fn many_fields_are_folded_and_then_counted() {
        let many = Value::from_iter((100..250).map(|i| (format!("k{i}"), "value!")));
        let html = fields_within(&Diff::between(&json!({}), &many), 100).into_string();
        assert!(html.contains("<summary>4 more fields</summary>"), "{html}");
        assert!(html.contains("140 more fields not shown"), "{html}");
    }
}
