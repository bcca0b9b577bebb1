//! The data of a PersistentVolumeClaim: its use, its standby copy, and the backups that can be restored.

use crate::action::{self, Action};
use crate::command::Command;
use crate::icons;
use crate::page::Page;
use crate::source::Loaded;
use crate::ui::{self, Tone};
use crate::views::volumes;
use maud::{Html, html};
use rkube_api::object::{find_annotation, name, namespace, uid};
use rkube_api::terminal::escape;
use rkube_cli::error::Error;
use rkube_wire::volumes::activity::{ACTIVITIES, Activities, Activity, Kind, State};
use rkube_wire::volumes::{Backup, Row};
use serde_json::Value;
use std::time::Duration;

/// A node has to read the repository.
const POLL_INTERVAL: Duration = Duration::from_secs(30);
const PAGE_ROWS: usize = 20;

/// The result of `volume backups`, which lists previous data even if it then fails.
struct Listing {
    /// The newest last.
    backups: Vec<Backup>,
    error: Option<String>,
}

pub fn panels(page: &Page, claim: &Value) -> Html {
    let rows = match volumes::rows(page, Some(namespace(claim)), &version(claim)) {
        Ok(rows) => rows,
        Err(missing) => return ui::panel("Data", || Err(missing)),
    };
    let Some(row) = rows.iter().find(|row| row.name == name(claim)) else { return html! {} };
    let back_up = html! { @if let Some(action) = volumes::back_up(row) { (action::small_button(page, &action)) } };
    html! {
        (ui::panel("Data", || Ok(facts(row))))
        (ui::panel_with("Backups", back_up, || Ok(backups(page, row, &*listing(page, row)?))))
    }
}

/// A text that changes when a backup, a restore or a verification of the claim begins or ends.
fn version(claim: &Value) -> String {
    let annotation = find_annotation(claim, ACTIVITIES).unwrap_or_default();
    let latest = Activities::parse(annotation, uid(claim)).latest;
    let ends =
        latest.iter().map(|(kind, one)| (kind, (one.state != State::Running).then_some(one.time)));
    format!("{:?}", Vec::from_iter(ends))
}

fn activity(kind: Kind, activity: &Activity) -> Html {
    html! {
        div {
            (volumes::activity_badge(kind, activity)) " "
            @if activity.state != State::Running { (ui::age(activity.time)) " ago " }
            span.muted {
                @if let Some(source) = &activity.source { "with " (escape(source)) ", " }
                @match &activity.user {
                    Some(user) => { "requested by " (escape(user)) },
                    None => "scheduled",
                }
            }
            @if let State::Failed(cause) = &activity.state { p { (escape(cause)) } }
        }
    }
}

fn facts(row: &Row) -> Html {
    html! {
        dl.facts.object-facts {
            dt { "Used" }
            dd { (volumes::usage(row)) @if let Some(node) = &row.node { " on " (node) } (volumes::damage(row)) }
            @if !row.activities.is_empty() {
                dt { "Latest operations" }
                dd.stack.tight { @for (kind, one) in &row.activities { (activity(*kind, one)) } }
            }
            dt { "Last backup" }
            dd { (volumes::last_backup(row)) @if let Some(why) = &row.not_covered { span.muted { "Not covered: " (why) } } }
            dt { "Last verification" }
            dd { @if let Some(time) = row.last_verified { (ui::age(time)) " ago" } @else { span.muted { "None" } } }
            dt { "Standby copy" }
            dd { @if let Some(status) = &row.standby { (volumes::standby(status)) } @else { span.muted { "None" } } }
        }
    }
}

fn listing(page: &Page, row: &Row) -> Loaded<Listing> {
    let command = Command::new(&row.namespace, ["volume", "backups", &row.name, "--output=json"]);
    // A new backup or the end of a restore changes the key, so that the result is listed at once.
    let restore =
        row.activities.get(&Kind::Restore).filter(|restore| restore.state != State::Running);
    let key = format!("{command} {:?} {:?}", row.last_backup, restore.map(|restore| restore.time));
    page.poll(&key, POLL_INTERVAL, async move |console| {
        let output = console.execute(&command, "").await?;
        let mut backups: Vec<Backup> = match output.stdout.as_str() {
            "" => Vec::new(),
            json => serde_json::from_str(json).map_err(|error| Error::msg(error.to_string()))?,
        };
        backups.sort_by_key(|backup| backup.time);
        let error = output.stderr.trim_start_matches("error: ").to_owned();
        Ok(Listing { backups, error: (output.code != 0).then_some(error) })
    })
}

fn backups(page: &Page, row: &Row, Listing { backups, error }: &Listing) -> Html {
    let (range, paging) = ui::paging(&page.route, backups.len(), PAGE_ROWS);
    let shown = backups.iter().rev().skip(range.start).take(range.len());
    let rows = html! { @for backup in shown { (backup_row(page, row, backup)) } };
    let tone = if row.not_covered.is_some() { Tone::Neutral } else { Tone::Error };
    html! {
        @if let Some(error) = error { (ui::notice(tone, error)) }
        @if !backups.is_empty() {
            div.flush.stacked { (ui::table("Table of backups", &["ID", "Time", "Kind", "Actions"], rows)) (paging) }
        } @else if error.is_none() {
            (ui::empty(icons::VOLUME, "No backups", "Backups, and data that a restore has replaced, appear here."))
        }
    }
}

fn backup_row(page: &Page, row: &Row, backup: &Backup) -> Html {
    let Row { namespace, name: claim, .. } = row;
    let id = &backup.id;
    let with = backup.companions();
    let verify =
        Action::Verify { namespace: namespace.clone(), claim: claim.clone(), backup: id.clone() };
    let restore = Action::Restore {
        namespace: namespace.clone(),
        claim: claim.clone(),
        backup: id.clone(),
        with,
        time: backup.time,
    };
    let verification =
        row.activities.get(&Kind::Verification).filter(|one| one.source.as_ref() == Some(id));
    html! {
        tr data-key=(id) {
            td.mono { (id) }
            td { (ui::age(backup.time)) " ago " span.muted { "(" (ui::clock(backup.time)) ")" } }
            td.message {
                @if let Some(node) = &backup.previous_on { "Previous data, on " (node) }
                @else if backup.scheduled { "Scheduled" } @else { "Manual" }
                @if backup.claim_deleted { " " (ui::badge(Tone::Warning, "Of a deleted claim")) }
                @if let Some(verification) = verification { " " (volumes::activity_badge(Kind::Verification, verification)) }
                @if let Some(caveat) = backup.caveat() { " " span.toned.warning { "It " (caveat) "." } }
            }
            td {
                @if !volumes::is_running(row, Kind::Restore) { (action::small_button(page, &restore)) }
                @if backup.previous_on.is_none() { " " (action::small_button(page, &verify)) }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{self, MARKUP};
    use serde_json::json;

    async fn render(row: &Row) -> String {
        let backup = json!({"id": "5c0e", "otherCluster": MARKUP, "with": [{"claim": "log"}]});
        let backup = serde_json::from_value(backup).unwrap();
        let page = testing::page("/", |_| None);
        testing::settled(&page, |page| html! { (facts(row)) (backup_row(page, row, &backup)) })
            .await
    }

    #[tokio::test]
    async fn restore_names_all_claims_and_caveats_stay_text() {
        let html = render(&Row { name: "data".into(), ..Row::default() }).await;
        assert!(html.contains("Restore data and log from 5c0e"), "{html}");
        assert!(html.contains("another cluster") && !html.contains("<img"), "{html}");
    }

    #[tokio::test]
    async fn running_restore_is_shown_and_not_offered_again() {
        let activity = |state| {
            let source = Some("5c0e".into());
            Activity { user: Some(MARKUP.into()), source, time: Default::default(), state }
        };
        let activities = [
            (Kind::Restore, activity(State::Running)),
            (Kind::Verification, activity(State::Failed(MARKUP.into()))),
        ];
        let html =
            render(&Row { name: "data".into(), activities: activities.into(), ..Row::default() })
                .await;
        assert!(html.contains("Restoring…") && !html.contains("Restore data"), "{html}");
        assert_eq!(html.matches("Verification failed").count(), 2, "{html}");
        assert!(!html.contains("<img"), "{html}");
    }
}
