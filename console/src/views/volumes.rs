//! All volumes with their use, backups and standby copies, from `volume list`.

use crate::action::{self, Action};
use crate::command::Command;
use crate::page::{Page, View};
use crate::route::NO_NAMESPACE;
use crate::source::Loaded;
use crate::ui::{self, Tone};
use crate::{icons, usage};
use maud::{Html, html};
use rkube_api::text::capitalized;
use rkube_cli::error::Error;
use rkube_wire::volumes::Row;
use rkube_wire::volumes::activity::{self, Activity, Kind};
use rkube_wire::volumes::standby::{State, Status};
use std::time::Duration;

/// A node has to read the directories of a volume that has no size limit.
const POLL_INTERVAL: Duration = Duration::from_secs(15);
const PAGE_ROWS: usize = 100;

pub fn view(page: &Page) -> View {
    let namespace = page.route.namespace();
    let rows = rows(page, namespace, "");
    let common_gap = rows.as_ref().ok().and_then(|rows| common_gap(rows)).map(String::from);
    let body = html! {
        (ui::header("", "Volumes", html! {}))
        @if let Some(why) = &common_gap { (ui::notice(Tone::Neutral, html! { "No volume is covered by backups: " (why) })) }
        section.panel aria-label="Volumes" {
            @match rows {
                Ok(rows) if rows.is_empty() => (ui::empty(icons::VOLUME, "No volumes", "Claims and host paths appear here.")),
                Ok(rows) => (table(page, &rows)),
                Err(missing) => div.panel-body { (missing) },
            }
        }
        (ui::command(page, list_command(namespace)))
    };
    View { title: "Volumes".into(), body }
}

fn list_command(namespace: Option<&str>) -> Command {
    let arguments = ["volume", "list"].into_iter().chain(namespace.is_none().then_some("-A"));
    Command::new(namespace.unwrap_or_default(), arguments)
}

/// The volumes of one or all namespaces. They are read again at once when `version` changes.
pub fn rows(page: &Page, namespace: Option<&str>, version: &str) -> Loaded<Vec<Row>> {
    let mut command = list_command(namespace);
    command.arguments.push("--output=json".into());
    page.poll(&format!("{command} {version}"), POLL_INTERVAL, async move |console| {
        let output = console.execute(&command, "").await?;
        serde_json::from_str(&output.stdout).map_err(|_| Error::Plain(output.stderr))
    })
}

/// The reason for which no volume has backups, if it is the same for all.
fn common_gap(rows: &[Row]) -> Option<&str> {
    let why = rows.first()?.not_covered.as_deref()?;
    rows.iter().all(|row| row.not_covered.as_deref() == Some(why)).then_some(why)
}

pub fn usage(row: &Row) -> Html {
    let used = row.used_bytes.map(|bytes| usage::memory_text(bytes.try_into().unwrap_or(i64::MAX)));
    html! {
        (used.as_deref().unwrap_or("–"))
        @if let Some(size) = &row.size { span.muted { " of " (usage::size_text(size)) } }
    }
}

pub fn damage(row: &Row) -> Html {
    html! {
        @if row.lost { " " (ui::badge(Tone::Error, "Lost")) }
        @if row.unreadable { " " (ui::badge(Tone::Error, "Unreadable")) }
        @if row.node_not_ready { " " (ui::badge(Tone::Error, "Its node is not ready")) }
    }
}

pub fn last_backup(row: &Row) -> Html {
    html! {
        @if let Some(failure) = &row.failure { (ui::badge(Tone::Error, "Failed")) " " (failure) " " }
        @if let Some(problem) = &row.problem { (ui::badge(Tone::Warning, "Problem")) " " (problem) " " }
        @if let Some(time) = row.last_backup { (ui::age(time)) " ago " }
        @else if row.not_covered.is_none() { span.muted { "No backup yet" } }
    }
}

/// The state of a backup, a restore or a verification.
pub fn activity_badge(kind: Kind, activity: &Activity) -> Html {
    let running = match kind {
        Kind::Backup => "Backing up…",
        Kind::Restore => "Restoring…",
        Kind::Verification => "Verifying…",
    };
    let noun = capitalized(kind.as_str());
    match activity.state {
        activity::State::Running => ui::badge(Tone::Progress, running),
        activity::State::Succeeded => ui::badge(Tone::Ok, format!("{noun} succeeded")),
        activity::State::Failed(_) => ui::badge(Tone::Error, format!("{noun} failed")),
    }
}

pub fn is_running(row: &Row, kind: Kind) -> bool {
    row.activities.get(&kind).is_some_and(|activity| activity.state == activity::State::Running)
}

pub fn standby(status: &Status) -> Html {
    let (tone, state) = protection(status);
    html! { (ui::badge(tone, state)) " " (copy(status)) " " span.muted { (status.message) } }
}

/// The action that backs up a volume, if it can have backups.
pub fn back_up(row: &Row) -> Option<Action> {
    let is_possible = row.not_covered.is_none() && !row.lost && !is_running(row, Kind::Backup);
    is_possible
        .then(|| Action::BackUp { namespace: row.namespace.clone(), claim: row.name.clone() })
}

pub fn protection(status: &Status) -> (Tone, &'static str) {
    match status.state {
        State::Protected => (Tone::Ok, "Protected"),
        State::Starting => (Tone::Warning, "Copying"),
        State::Unprotected => (Tone::Warning, "Unprotected"),
        State::Stranded => (Tone::Error, "Needs promotion"),
    }
}

pub fn copy(status: &Status) -> Html {
    html! {
        @if let Some((node, time)) = status.node.as_ref().zip(status.copied_at) {
            "copy on " (node) ", " (ui::age(time)) " old"
        }
    }
}

fn table(page: &Page, rows: &[Row]) -> Html {
    let (range, paging) = ui::paging(&page.route, rows.len(), PAGE_ROWS);
    let has_notice = common_gap(rows).is_some();
    let actions = if has_notice { "" } else { "Actions" };
    let headings = ["Name", "Namespace", "Node", "Used", "Backup", "Standby copy", actions];
    let headings = Vec::from_iter(headings.into_iter().filter(|heading| !heading.is_empty()));
    let rows = html! { @for one in &rows[range] { (row(page, one, has_notice)) } };
    html! { div.stacked { (ui::table("Table", &headings, rows)) } (paging) }
}

fn row(page: &Page, row: &Row, has_notice: bool) -> Html {
    let route = &page.route;
    let Row { namespace, name, node, .. } = row;
    html! {
        tr data-key={ (namespace) "/" (name) "/" (node.as_deref().unwrap_or_default()) } {
            td {
                // A host path or an NFS export has no claim.
                @if name.contains('/') { (name) } @else {
                    a href=(route.link(&["objects", namespace, "persistentvolumeclaims", name])) { (name) }
                }
                (damage(row))
                @for (kind, one) in row.activities.iter().filter(|(_, one)| one.state != activity::State::Succeeded) {
                    " " (activity_badge(*kind, one))
                }
            }
            td.muted { (namespace) }
            td { @if let Some(node) = node { a href=(route.link(&["objects", NO_NAMESPACE, "nodes", node])) { (node) } } }
            td data-label="Used" { (usage(row)) }
            td.message data-label="Backup" {
                (last_backup(row))
                @if let Some(time) = row.last_verified { span.muted { "verified " (ui::age(time)) " ago" } " " }
                @if let Some(why) = &row.not_covered { span.muted { "Not covered" @if !has_notice { ": " (why) } } }
            }
            td.message { @if let Some(status) = &row.standby { (standby(status)) } }
            @if !has_notice { td { @if let Some(action) = back_up(row) { (action::small_button(page, &action)) } } }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{self, MARKUP};

    #[tokio::test]
    async fn names_and_failures_stay_text() {
        let standby = Some(Status { message: MARKUP.into(), ..Status::default() });
        let row = Row {
            name: MARKUP.into(),
            failure: Some(MARKUP.into()),
            problem: Some(MARKUP.into()),
            standby,
            ..Row::default()
        };
        let rows = [row];
        let html = testing::settled(&testing::page("/", |_| None), |page| table(page, &rows)).await;
        assert!(
            html.contains("Failed") && html.contains("Copying") && !html.contains("<img"),
            "{html}"
        );
    }
}
