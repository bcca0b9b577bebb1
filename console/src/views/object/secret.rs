//! Masks a Secret, and reveals single values on request.
//!
//! A request is a message and not part of the URL, so a link reveals nothing, and leaving the page masks the values
//! again. Annotations are masked too, because tools such as `kubectl apply` copy the whole object into one.

use super::{Subject, data};
use crate::page::Page;
use crate::ui;
use base64::prelude::{BASE64_STANDARD, Engine};
use maud::{Markup, html};
use rkube_kubectl::discovery::ApiResource;
use rkube_why::object::{counted, text};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// Not valid in base64, so that the API server rejects a masked Secret.
const MASK: &str = "<masked>";
const MAX_VALUE_BYTES: usize = 64 << 10;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
enum Field {
    Data(String),
    Annotation(String),
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
enum Message {
    Reveal(Field),
    Hide(Field),
}

pub fn is_secret(resource: &ApiResource) -> bool {
    resource.group.is_empty() && resource.plural == "secrets"
}

pub fn masked(secret: &Value) -> Value {
    let mut secret = secret.clone();
    for pointer in ["/data", "/stringData", "/metadata/annotations"] {
        if let Some(Value::Object(map)) = secret.pointer_mut(pointer) {
            map.values_mut().for_each(|value| *value = MASK.into());
        }
    }
    secret
}

/// The only markup that is made from a Secret without masks.
pub(super) fn panel(page: &Page, subject: &Subject, secret: &Value) -> Markup {
    // With the UID, a request does not apply to a later Secret of the same name.
    let source = format!("secret {}", subject.uid());
    let revealed = page.source::<BTreeSet<Field>>(&source, async |feed| {
        feed.set(BTreeSet::new());
        loop {
            match feed.receive().await {
                Message::Reveal(field) => feed.update(|fields| _ = fields.insert(field)),
                Message::Hide(field) => feed.update(|fields| _ = fields.remove(&field)),
            }
        }
    });
    let of = |pointer| secret.pointer(pointer).and_then(Value::as_object).into_iter().flatten();
    let values = of("/data").map(|(key, value)| (Field::Data(key.clone()), text(value)));
    let annotations = of("/metadata/annotations")
        .map(|(key, value)| (Field::Annotation(key.clone()), text(value)));
    let all = Vec::from_iter(values.chain(annotations));
    let (range, paging) = ui::paging(&page.route, all.len(), data::PAGE_KEYS);
    let entries = all[range].iter().map(|(field, stored)| {
        entry(&source, field, stored, revealed.as_ref().is_ok_and(|fields| fields.contains(field)))
    });
    data::panel(entries.collect(), paging)
}

fn entry(source: &str, field: &Field, stored: &str, is_revealed: bool) -> Markup {
    let (key, note, content) = match field {
        Field::Annotation(key) => (key, "annotation".into(), stored.into()),
        Field::Data(key) => {
            let bytes = BASE64_STANDARD.decode(stored).unwrap_or_else(|_| stored.into());
            let size = counted(bytes.len(), "byte");
            match String::from_utf8(bytes).ok().filter(|text| !text.contains('\0')) {
                Some(text) => (key, size, text),
                None => (key, format!("{size}, binary, in base64"), stored.to_owned()),
            }
        }
    };
    let (label, message) = match is_revealed {
        true => ("Hide", Message::Hide(field.clone())),
        false => ("Reveal", Message::Reveal(field.clone())),
    };
    let button = html! {
        button.small type="button" data-to=(source) data-message=(json!(message)) aria-label={ (label) " " (key) } {
            (label)
        }
    };
    let value = html! { @if is_revealed { (data::value(key, &content, MAX_VALUE_BYTES)) } };
    data::entry(key, &note, button, value)
}
