//! An object's YAML, which yaml.js colors.

use super::Subject;
use crate::page::Page;
use crate::{icons, secret, ui};
use maud::{Html, html};
use rkube_api::text::shortened;
use rkube_api::yaml_text;
use serde_json::Value;

const PAGE_LINES: usize = 1000;
const MAX_LINE_BYTES: usize = 16 << 10;

pub fn panel(page: &Page, subject: &Subject) -> Html {
    let mut object = subject.object.clone();
    if let Some(Value::Object(metadata)) = object.get_mut("metadata") {
        metadata.remove("managedFields");
    }
    let text = yaml_text::to_string(&object);
    let lines = Vec::from_iter(text.lines());
    let (range, paging) = ui::paging(&page.route, lines.len(), PAGE_LINES);
    let shown =
        String::from_iter(lines[range].iter().map(|line| shortened(line, MAX_LINE_BYTES) + "\n"));
    let is_masked = secret::is_secret(&object);
    let note =
        html! { @if is_masked { span.muted { "Values are hidden. Reveal them in the summary." } } };
    html! {
        (ui::panel_with("YAML", note, || Ok(html! {
            div.flush.copyable {
                pre.document tabindex="0" { yaml-text data-island="yaml" data-text=(shown) {} }
                @if shown == text && !is_masked {
                    button.quiet type="button" data-copy aria-label="Copy the YAML" { (icons::COPY) }
                }
            }
            (paging)
        })))
        (ui::command(page, subject.command("get", &["-o", "yaml"])))
    }
}
