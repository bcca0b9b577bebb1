//! The failed and the slow requests of an Ingress or a route.

use super::Subject;
use crate::page::Page;
use crate::ui::{self, Tone};
use maud::{Html, html};
use rkube_wire::requests::{RequestLog, site_name};
use std::time::Duration;

/// Each read is a request to every node.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
const PAGE_ROWS: usize = 20;

/// Empty for other kinds.
pub fn panel(page: &Page, subject: &Subject) -> Html {
    let Some(site) = site_name(&subject.resource.kind, subject.name) else { return html! {} };
    let path = RequestLog::path(subject.namespace, &site);
    ui::panel("Failed and slow requests", || {
        let log = page.poll(&path.clone(), POLL_INTERVAL, async move |console| {
            console.http.get_typed::<RequestLog>(&path).await
        })?;
        Ok(table(page, &log))
    })
}

fn table(page: &Page, RequestLog { requests, silent }: &RequestLog) -> Html {
    let (shown, paging) = ui::paging(&page.route, requests.len(), PAGE_ROWS);
    let rows = html! {
        @for request in requests.iter().rev().take(shown.end).skip(shown.start) {
            tr {
                td { (ui::age(request.time)) }
                td { (request.status_text()) }
                td { (request.duration_text()) }
                td { (request.method) " " (request.host) (request.path) }
                td { (request.pod.as_deref().unwrap_or_default()) }
                td { (request.reason) }
            }
        }
    };
    let headings = ["Age", "Status", "Time", "Request", "Pod", "Reason"];
    html! {
        @if !silent.is_empty() {
            (ui::notice(Tone::Warning, format!("These nodes did not respond: {}", silent.join(", "))))
        }
        @if requests.is_empty() {
            p.muted { "None" }
        } @else {
            (ui::table("Failed and slow requests", &headings, rows)) (paging)
        }
    }
}
