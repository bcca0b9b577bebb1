//! The markup of the list of changes and events.

use super::entries::Entry;
use super::range::Window;
use crate::action::{self, Action, Target};
use crate::events::Event;
use crate::page::Page;
use crate::ui::{self, Tone};
use crate::{diff, icons};
use jiff::Timestamp;
use maud::{Html, html};
use rkube_api::terminal::escape;
use rkube_api::text::shortened;
use rkube_why::object::counted;
use rkube_wire::history::{Change, Operation, Origin};

/// The text of one change's differences. `rkubectl history` shows the rest.
const MAX_DIFF_BYTES: usize = 3_000;
/// A page can have hundreds of events.
const MAX_MESSAGE_BYTES: usize = 400;

pub struct List<'a> {
    pub page: &'a Page,
    pub window: Window,
    pub now: Timestamp,
    pub shows_namespaces: bool,
}

impl List<'_> {
    pub fn entry(&self, entry: &Entry) -> Html {
        match entry {
            Entry::Change { change, can_undo } => self.change(change, *can_undo),
            Entry::Events(events) => self.events(events),
            Entry::Gap(gap) => boundary(
                Tone::Warning,
                gap.from,
                html! {
                    strong { "Gap in the history" } " until " (ui::clock(gap.to)) ": " (gap.reason) "."
                },
            ),
            Entry::Start(time, history) => boundary(
                Tone::Neutral,
                *time,
                html! {
                    "The history of member " (history.member) " starts here"
                    @if !history.start_reason.is_empty() { "; before that, " (history.start_reason) }
                    "."
                },
            ),
            Entry::Limit(time, what) => {
                // The next second is included, unless the link would lead to this range again.
                let end = (time.as_second() + 1).min(self.window.end.as_second() - 1);
                let end = end.min(self.now.as_second() - 1);
                let url = Window::link(&self.page.route, end, self.window.seconds(), self.now);
                let text = html! {
                    "Earlier " (what) " are not listed. " a href=(url) { "Continue from here" }
                };
                boundary(Tone::Neutral, *time, text)
            }
        }
    }

    fn change(&self, change: &Change, can_undo: bool) -> Html {
        let Change { object, author, revision, .. } = change;
        let (tone, icon) = match (change.origin, change.operation) {
            (Origin::Controller, _) => (Tone::Neutral, icons::RESTART),
            (Origin::Autoscaler, _) => (Tone::Progress, icons::SCALE),
            (_, Operation::Create) => (Tone::Ok, icons::ADD),
            (_, Operation::Update) => (Tone::Progress, icons::EDIT),
            (_, Operation::Terminate | Operation::Delete) => (Tone::Error, icons::DELETE),
        };
        let resource = match object.group.as_str() {
            "" => object.resource.clone(),
            group => format!("{}.{group}", object.resource),
        };
        let link = self.object(&object.namespace, &resource, &object.name, object.to_string());
        let target =
            Target { namespace: object.namespace.clone(), resource, name: object.name.clone() };
        let fields = diff::fields_within(&change.diff, MAX_DIFF_BYTES);
        let effects = Vec::from_iter(change.effects.iter().map(ToString::to_string));
        html! {
            li.entry.change.(tone.class()) data-key={ (revision) " " (object.uid) } {
                (ui::clock(change.time))
                span.entry-icon { (icon) }
                div.entry-body {
                    div.entry-head {
                        div.grow {
                            strong { (escape(&author.to_string())) } " "
                            (change.operation.past_tense()) " " (link)
                            div.entry-detail {
                                @if !matches!(&*author.client, "" | "unknown") { (escape(&author.client)) " · " }
                                "revision " (revision)
                            }
                        }
                        @if can_undo { (action::small_button(self.page, &Action::Undo { target, revision: *revision })) }
                    }
                    @if change.origin == Origin::Controller && !change.diff.is_empty() {
                        details {
                            summary { (counted(change.diff.fields.len() + change.diff.omitted, "field")) }
                            (fields)
                        }
                    } @else {
                        (fields)
                    }
                    @if !effects.is_empty() {
                        div.entry-effects { "Then controllers " (effects.join(", ")) "." }
                    }
                }
            }
        }
    }

    fn events(&self, events: &[&Event]) -> Html {
        let first = events[0];
        let last = events[events.len() - 1];
        let (tone, icon) = if first.is_warning {
            (Tone::Warning, icons::WARNING)
        } else {
            (Tone::Neutral, icons::EVENT)
        };
        let mut reasons = Vec::from_iter(events.iter().map(|event| event.reason.as_str()));
        reasons.sort_unstable();
        reasons.dedup();
        html! {
            li.entry.event.(tone.class()) data-key={ (last.object) " " (last.reason) } {
                (ui::clock(first.time))
                span.entry-icon { (icon) }
                div.entry-body {
                    @if let [event] = events {
                        div { (self.event(event)) }
                    } @else {
                        details {
                            summary { (counted(events.len(), "event")) ": " (reasons.join(", ")) }
                            ol.entry-run {
                                @for event in events { li { (ui::clock(event.time)) div { (self.event(event)) } } }
                            }
                        }
                    }
                }
            }
        }
    }

    fn event(&self, event: &Event) -> Html {
        let object = &event.object;
        html! {
            @if event.is_warning { span.visually-hidden { "Warning: " } }
            strong.toned[event.is_warning] { (escape(&event.reason)) } " "
            (self.object(&object.namespace, &object.type_name(), &object.name, object.to_string()))
            @if event.count > 1 { span.muted { " · " (event.count) " times" } }
            div.entry-message { (shortened(&event.message, MAX_MESSAGE_BYTES)) }
        }
    }

    /// Links to the object's timeline, which exists for a deleted object too.
    fn object(&self, namespace: &str, resource: &str, name: &str, label: String) -> Html {
        html! {
            a href=(super::link_by_name(&self.page.route, namespace, resource, name)) { (escape(&label)) }
            @if self.shows_namespaces && !namespace.is_empty() { span.muted { " in " (namespace) } }
        }
    }
}

fn boundary(tone: Tone, time: Timestamp, text: Html) -> Html {
    html! {
        li.entry.boundary.(tone.class()) {
            (ui::clock(time))
            span.entry-icon { (icons::CLOCK) }
            div.entry-body { div { (text) } }
        }
    }
}
