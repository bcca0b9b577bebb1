//! The masked fields of a Secret, which are revealed one by one.
//!
//! A request is a message and not part of the URL, so a link reveals nothing, and leaving the page masks the values
//! again.

use super::{Subject, data};
use crate::page::Page;
use crate::{secret, ui};
use base64::prelude::{BASE64_STANDARD, Engine};
use maud::{Html, html};
use rkube_api::object::text;
use rkube_why::object::counted;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeSet;

const MAX_VALUE_BYTES: usize = 64 << 10;

/// Each has the path of a field, such as `data.password`.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
enum Message {
    Reveal(String),
    Hide(String),
}

/// The only markup of this view that is made from a Secret without masks.
pub fn panel(page: &Page, subject: &Subject, original: &Value) -> Html {
    // With the UID, a request does not apply to a later Secret of the same name.
    let source = format!("secret {}", subject.uid());
    let revealed = page.source::<BTreeSet<String>>(&source, async |feed| {
        feed.set(BTreeSet::new());
        loop {
            match feed.receive().await {
                Message::Reveal(field) => feed.update(|fields| _ = fields.insert(field)),
                Message::Hide(field) => feed.update(|fields| _ = fields.remove(&field)),
            }
        }
    });
    let all = secret::masked_fields(original);
    let (range, paging) = ui::paging(&page.route, all.len(), data::PAGE_KEYS);
    let entries = all[range].iter().map(|(path, stored)| {
        let is_revealed = revealed.as_ref().is_ok_and(|fields| fields.contains(&path.join(".")));
        entry(&source, path, text(stored), is_revealed)
    });
    data::panel(entries.collect(), paging)
}

fn entry(source: &str, path: &[&str], stored: &str, is_revealed: bool) -> Html {
    let key = path[path.len() - 1];
    let (note, content) = match path[0] {
        "data" => {
            let bytes = BASE64_STANDARD.decode(stored).unwrap_or_else(|_| stored.into());
            let size = counted(bytes.len(), "byte");
            match String::from_utf8(bytes).ok().filter(|text| !text.contains('\0')) {
                Some(text) => (size, text),
                None => (format!("{size}, binary, in base64"), stored.to_owned()),
            }
        }
        _ => ("annotation".into(), stored.into()),
    };
    let (label, message) = if is_revealed {
        ("Hide", Message::Hide(path.join(".")))
    } else {
        ("Reveal", Message::Reveal(path.join(".")))
    };
    let button = html! {
        button.small type="button" data-to=(source) data-message=(json!(message)) aria-label={ (label) " " (key) } {
            (label)
        }
    };
    let value = html! { @if is_revealed { (data::value(key, &content, MAX_VALUE_BYTES)) } };
    data::entry(key, &note, button, value)
}
