//! The events about one object.

use super::{Subject, table};
use crate::page::Page;
use crate::ui::{self, Tone};
use jiff::Timestamp;
use maud::{Markup, html};
use rkube_kubectl::client::query;
use rkube_why::kinds::EVENT;
use rkube_why::object::{last_seen, number, text};
use serde_json::Value;
use std::cmp::Reverse;

const PAGE_ROWS: usize = 20;
const MAX_MESSAGE_BYTES: usize = 1024;

#[derive(Clone, PartialEq)]
struct Event {
    last_seen: Option<Timestamp>,
    is_warning: bool,
    reason: String,
    message: String,
    count: i64,
}

impl Event {
    fn new(event: &Value) -> Self {
        Event {
            last_seen: last_seen(event),
            is_warning: event["type"] == "Warning",
            reason: text(&event["reason"]).into(),
            message: ui::shortened(text(&event["message"]).trim(), MAX_MESSAGE_BYTES),
            count: number(&event["count"]).max(number(&event["series"]["count"])),
        }
    }
}

pub fn panel(page: &Page, subject: &Subject) -> Markup {
    // A kubelet's events have the node's name in place of its UID.
    let selector = match subject.is("Node") {
        true => format!("involvedObject.kind=Node,involvedObject.name={}", subject.name),
        false => format!("involvedObject.uid={}", subject.uid()),
    };
    let path = EVENT.collection(subject.namespace) + &query(&[("fieldSelector", selector)]);
    ui::panel("Events", || {
        let events = page.watch(&path, |event: Value| Some(Event::new(&event)))?;
        let mut events = Vec::from_iter(events.items.iter().rev());
        events.sort_by_key(|(_, event)| Reverse(event.last_seen));
        let (range, paging) = ui::paging_by(&page.route, "events", events.len(), PAGE_ROWS);
        if events.is_empty() {
            return Ok(html! { p.muted { "No recent events." } });
        }
        let rows = html! { @for ((_, name), event) in &events[range] { (row(name, event)) } };
        Ok(
            html! { (table("Table of events", &["Last seen", "Type", "Reason", "Message"], rows)) (paging) },
        )
    })
}

fn row(name: &str, event: &Event) -> Markup {
    let (tone, label) =
        if event.is_warning { (Tone::Warning, "Warning") } else { (Tone::Neutral, "Normal") };
    html! {
        tr data-key=(name) {
            td { @if let Some(time) = event.last_seen { (ui::age(time)) " ago" } }
            td { (ui::badge(tone, label)) }
            td { (event.reason) @if event.count > 1 { span.muted { " ×" (event.count) } } }
            td.message { (event.message) }
        }
    }
}
