//! The keys and values of a ConfigMap or a Secret.

use crate::icons;
use crate::route::Route;
use crate::ui;
use maud::{Html, html};
use rkube_api::object::text;
use rkube_api::text::shortened;
use rkube_why::object::counted;
use serde_json::Value;

pub const PAGE_KEYS: usize = 20;
/// The YAML has the rest of a longer value.
const MAX_CONFIG_BYTES: usize = 8 << 10;

pub fn config_map(route: &Route, object: &Value) -> Html {
    let of = |field| object[field].as_object().into_iter().flatten();
    let texts = of("data").map(|(key, value)| (key, text(value), false));
    let all =
        Vec::from_iter(texts.chain(of("binaryData").map(|(key, value)| (key, text(value), true))));
    let (range, paging) = ui::paging(route, all.len(), PAGE_KEYS);
    let entries = all[range].iter().map(|(key, content, is_binary)| {
        let note =
            if *is_binary { "binary, in base64".into() } else { counted(content.len(), "byte") };
        entry(key, &note, html! {}, value(key, content, MAX_CONFIG_BYTES))
    });
    panel(entries.collect(), paging)
}

pub fn panel(entries: Vec<Html>, paging: Html) -> Html {
    ui::panel("Data", || {
        Ok(html! {
            @if entries.is_empty() { p.muted { "No keys." } } @else {
                ul.flush.entries { @for entry in entries { (entry) } }
                (paging)
            }
        })
    })
}

pub fn entry(key: &str, note: &str, button: Html, value: Html) -> Html {
    html! {
        li.stack.tight data-key=(key) {
            div.row { strong.mono { (key) } span.muted.grow { (note) } (button) }
            (value)
        }
    }
}

/// The text, with a button that copies it if the copy would be exact. HTML has no carriage returns.
pub fn value(key: &str, content: &str, max_bytes: usize) -> Html {
    let is_whole = content.len() <= max_bytes;
    html! {
        div.copyable {
            // The parser would drop a line break that directly follows `<pre>`.
            pre tabindex="0" { code { (shortened(content, max_bytes)) } }
            @if is_whole && !content.contains(['\r', '\0']) {
                button.quiet type="button" data-copy aria-label={ "Copy " (key) } { (icons::COPY) }
            }
        }
        @if !is_whole { p.muted { "Only the first " (max_bytes >> 10) " KiB are shown." } }
    }
}
