//! What the console keeps of an event, and the markup of a list of events.

use crate::ui::{self, Tone};
use jiff::Timestamp;
use maud::{Html, html};
use rkube_api::object::{number, text};
use rkube_api::text::shortened;
use rkube_why::ObjectRef;
use rkube_why::object::last_seen;
use serde_json::Value;
use std::cmp::Reverse;

const MAX_MESSAGE_BYTES: usize = 1024;

#[derive(Clone, Debug, PartialEq)]
pub struct Event {
    /// When it last occurred.
    pub time: Timestamp,
    pub object: ObjectRef,
    pub is_warning: bool,
    pub reason: String,
    pub message: String,
    pub count: i64,
    /// Orders the events of one second.
    pub revision: u64,
}

impl Event {
    /// The projection for a watch of events.
    pub fn new(event: Value) -> Option<Event> {
        let field = |name: &str| text(&event["involvedObject"][name]).to_owned();
        let [namespace, api_version, kind, name] =
            ["namespace", "apiVersion", "kind", "name"].map(field);
        Some(Event {
            time: last_seen(&event).unwrap_or_default(),
            object: ObjectRef { namespace, api_version, kind, name },
            is_warning: event["type"] == "Warning",
            reason: text(&event["reason"]).into(),
            message: shortened(text(&event["message"]).trim(), MAX_MESSAGE_BYTES),
            count: number(&event["count"]).max(number(&event["series"]["count"])),
            revision: text(&event["metadata"]["resourceVersion"]).parse().unwrap_or_default(),
        })
    }
}

pub fn newest_first<'a>(events: impl Iterator<Item = &'a Event>) -> Vec<&'a Event> {
    let mut events = Vec::from_iter(events);
    events.sort_by_key(|event| Reverse((event.time, event.revision)));
    events
}

/// The body of a panel. `with_objects` adds the object of each event.
pub fn list(events: &[&Event], with_objects: bool) -> Html {
    if events.is_empty() {
        return html! { p.muted { "No recent events." } };
    }
    html! {
        ul.flush.event-list.with-objects[with_objects] {
            @for event in events {
                li {
                    span.muted { (ui::age(event.time)) }
                    span {
                        @if event.is_warning { span.visually-hidden { "Warning: " } }
                        (ui::badge(if event.is_warning { Tone::Warning } else { Tone::Neutral }, &event.reason))
                    }
                    @if with_objects { span.muted { (event.object.kind.to_lowercase()) "/" (event.object.name) } }
                    span { (event.message) @if event.count > 1 { span.muted { " ×" (event.count) } } }
                }
            }
        }
    }
}
