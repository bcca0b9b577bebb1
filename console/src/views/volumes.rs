//! All volumes with their use, backups and standby copies, from `volume list`.

use crate::action::{self, Action};
use crate::command::Command;
use crate::page::{Page, View};
use crate::route::{NO_NAMESPACE, Route};
use crate::ui::{self, Tone};
use crate::{icons, usage};
use maud::{Markup, html};
use rkube_kubectl_core::error::Error;
use rkube_wire::volumes::Row;
use rkube_wire::volumes::standby::{State, Status};
use std::time::Duration;

/// A node has to read the directories of a volume that has no size limit.
const POLL_INTERVAL: Duration = Duration::from_secs(15);
const PAGE_ROWS: usize = 100;

pub fn view(page: &Page) -> View {
    let route = &page.route;
    let namespace = page.route.namespace();
    let arguments = ["volume", "list"].into_iter().chain(namespace.is_none().then_some("-A"));
    let command = Command::new(namespace.unwrap_or_default(), arguments);
    let mut json = command.clone();
    json.arguments.push("--output=json".into());
    let rows = page.poll(&command.to_string(), POLL_INTERVAL, async move |console| {
        let output = console.execute(&json, "").await?;
        serde_json::from_str::<Vec<Row>>(&output.stdout).map_err(|_| Error::Plain(output.stderr))
    });
    let body = html! {
        (ui::header("", "Volumes", html! {}))
        section.panel aria-label="Volumes" {
            @match rows {
                Ok(rows) if rows.is_empty() => (ui::empty(icons::VOLUME, "No volumes", "Claims and host paths appear here.")),
                Ok(rows) => (table(route, &rows)),
                Err(missing) => div.panel-body { (missing) },
            }
        }
        (ui::command(page, command))
    };
    View { title: "Volumes".into(), body }
}

pub fn protection(status: &Status) -> (Tone, &'static str) {
    match status.state {
        State::Protected => (Tone::Ok, "Protected"),
        State::Starting => (Tone::Warning, "Copying"),
        State::Unprotected => (Tone::Warning, "Unprotected"),
        State::Stranded => (Tone::Error, "Needs promotion"),
    }
}

pub fn copy(status: &Status) -> Markup {
    html! {
        @if let Some((node, time)) = status.node.as_ref().zip(status.copied_at) {
            "copy on " (node) ", " (ui::age(time)) " old"
        }
    }
}

fn table(route: &Route, rows: &[Row]) -> Markup {
    let (range, paging) = ui::paging(route, rows.len(), PAGE_ROWS);
    let headings = ["Name", "Namespace", "Node", "Used", "Backup", "Standby copy", "Actions"];
    html! { (ui::table("Table", &headings, html! { @for one in &rows[range] { (row(route, one)) } })) (paging) }
}

fn row(route: &Route, row: &Row) -> Markup {
    let Row { namespace, name, node, .. } = row;
    let used = row.used_bytes.map(|bytes| usage::memory_text(bytes.try_into().unwrap_or(i64::MAX)));
    let backup = Action::BackUp { namespace: namespace.clone(), claim: name.clone() };
    html! {
        tr data-key={ (namespace) "/" (name) "/" (node.as_deref().unwrap_or_default()) } {
            td {
                // A host path or an NFS export has no claim.
                @if name.contains('/') { (name) } @else {
                    a href=(route.link(&["objects", namespace, "persistentvolumeclaims", name])) { (name) }
                }
                @if row.lost { " " (ui::badge(Tone::Error, "Lost")) }
                @if row.unreadable { " " (ui::badge(Tone::Error, "Unreadable")) }
            }
            td.muted { (namespace) }
            td { @if let Some(node) = node { a href=(route.link(&["objects", NO_NAMESPACE, "nodes", node])) { (node) } } }
            td { (used.as_deref().unwrap_or("–")) @if let Some(size) = &row.size { span.muted { " of " (size) } } }
            td.message {
                @if let Some(failure) = &row.failure { (ui::badge(Tone::Error, "Failed")) " " (failure) " " }
                @if let Some(problem) = &row.problem { (ui::badge(Tone::Warning, "Problem")) " " (problem) " " }
                @if let Some(time) = row.last_backup { (ui::age(time)) " ago " }
                @if let Some(time) = row.last_verified { span.muted { "verified " (ui::age(time)) " ago" } " " }
                @if let Some(why) = &row.not_covered { span.muted { "Not covered: " (why) } }
                @else if row.last_backup.is_none() { span.muted { "None yet" } }
            }
            td.message {
                @if let Some(status) = &row.standby {
                    @let (tone, state) = protection(status);
                    (ui::badge(tone, state)) " " (copy(status)) " " span.muted { (status.message) }
                } @else { span.muted { "–" } }
            }
            td { @if row.not_covered.is_none() && !row.lost { (action::small_button(&backup)) } }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::MARKUP;

    #[test]
    fn names_and_failures_stay_text() {
        let standby = Some(Status { message: MARKUP.into(), ..Status::default() });
        let row = Row {
            name: MARKUP.into(),
            failure: Some(MARKUP.into()),
            problem: Some(MARKUP.into()),
            standby,
            ..Row::default()
        };
        let html = table(&Route::default(), &[row]).into_string();
        assert!(
            html.contains("Failed") && html.contains("Copying") && !html.contains("<img"),
            "{html}"
        );
    }
}
