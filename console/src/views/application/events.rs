//! The recent events of an application's objects. The timeline has those of pods that no longer exist.

use super::network::Network;
use crate::app::{App, AppType, Pod};
use crate::page::Page;
use crate::source::Missing;
use crate::ui::{self, Tone};
use jiff::Timestamp;
use maud::{Markup, html};
use rkube_why::object::{last_seen, number, text};
use rkube_why::{ObjectRef, kinds};
use serde_json::Value;
use std::cmp::Reverse;
use std::collections::HashSet;
use std::rc::Rc;

const MAX_ROWS: usize = 10;
const MAX_MESSAGE_CHARS: usize = 400;

#[derive(Clone, PartialEq)]
struct Event {
    kind: Box<str>,
    name: Box<str>,
    is_warning: bool,
    reason: Box<str>,
    message: Box<str>,
    count: i64,
    time: Option<Timestamp>,
    /// Orders the events of one second.
    revision: u64,
}

impl Event {
    fn new(event: &Value) -> Self {
        let mut message = text(&event["message"]).trim().chars();
        let mut kept = String::from_iter(message.by_ref().take(MAX_MESSAGE_CHARS));
        kept.extend(message.next().map(|_| '…'));
        Event {
            kind: text(&event["involvedObject"]["kind"]).into(),
            name: text(&event["involvedObject"]["name"]).into(),
            is_warning: event["type"] == "Warning",
            reason: text(&event["reason"]).into(),
            message: kept.into(),
            count: number(&event["count"]).max(number(&event["series"]["count"])),
            time: last_seen(event),
            revision: text(&event["metadata"]["resourceVersion"]).parse().unwrap_or_default(),
        }
    }
}

/// The kinds and names of the objects that make up an application.
fn members<'a>(
    app: &'a App,
    network: &'a Network,
    pods: &'a [Rc<Pod>],
) -> HashSet<(&'a str, &'a str)> {
    let objects = app.workloads.iter().map(|workload| &workload.object).chain(network.objects());
    let mut members =
        HashSet::from_iter(objects.map(|ObjectRef { kind, name, .. }| (&**kind, &**name)));
    for pod in pods {
        members.insert((kinds::POD.name, &*pod.name));
        members.extend(pod.claims.iter().map(|claim| (kinds::CLAIM.name, &**claim)));
        match (app.id.ty, &pod.owner) {
            (AppType::CronJob, _) => members.insert((kinds::JOB.name, &*pod.controller)),
            (AppType::Deployment | AppType::Compose, Some((AppType::Deployment, _))) => {
                members.insert((kinds::REPLICA_SET.name, &*pod.controller))
            }
            _ => false,
        };
    }
    members
}

pub fn render(
    page: &Page,
    app: &App,
    network: &Network,
    pods: &[Rc<Pod>],
) -> Result<Markup, Missing> {
    let path = kinds::EVENT.collection(&app.id.namespace);
    let all = page.watch(&path, |event: Value| Some(Event::new(&event)))?;
    let members = members(app, network, pods);
    let mut events = Vec::from_iter(all.iter().filter(|e| members.contains(&(&*e.kind, &*e.name))));
    events.sort_unstable_by_key(|event| Reverse((event.time, event.revision)));
    Ok(html! {
        @if events.is_empty() {
            p.muted { "No recent events." }
        } @else {
            ul.flush.app-events {
                @for event in events.into_iter().take(MAX_ROWS) {
                    li {
                        span.muted { @if let Some(time) = event.time { (ui::age(time)) } }
                        span {
                            @if event.is_warning { span.visually-hidden { "Warning: " } }
                            (ui::badge(if event.is_warning { Tone::Warning } else { Tone::Neutral }, &*event.reason))
                        }
                        span.muted { (event.kind.to_lowercase()) "/" (&*event.name) }
                        span { (&*event.message) @if event.count > 1 { span.muted { " ×" (event.count) } } }
                    }
                }
            }
        }
    })
}
