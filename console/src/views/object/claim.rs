//! The data of a PersistentVolumeClaim: its use, its standby copy, and the backups that can be restored.

use crate::action::{self, Action};
use crate::command::Command;
use crate::icons;
use crate::page::Page;
use crate::source::Loaded;
use crate::ui::{self, Tone};
use crate::views::volumes;
use maud::{Markup, html};
use rkube_cli::error::Error;
use rkube_wire::volumes::{Backup, Row};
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

pub fn panels(page: &Page, namespace: &str, name: &str) -> Markup {
    let rows = match volumes::rows(page, Some(namespace)) {
        Ok(rows) => rows,
        Err(missing) => return ui::panel("Data", || Err(missing)),
    };
    let Some(row) = rows.iter().find(|row| row.name == name) else { return html! {} };
    let back_up =
        html! { @if let Some(action) = volumes::back_up(row) { (action::small_button(&action)) } };
    html! {
        (ui::panel("Data", || Ok(facts(row))))
        (ui::panel_with("Backups", back_up, || Ok(backups(page, row, &*listing(page, row)?))))
    }
}

fn facts(row: &Row) -> Markup {
    html! {
        dl.facts.object-facts {
            dt { "Used" }
            dd { (volumes::usage(row)) @if let Some(node) = &row.node { " on " (node) } (volumes::damage(row)) }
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
    // A new backup changes the key, so that it is listed at once.
    let key = format!("{command} {:?}", row.last_backup);
    page.poll(&key, POLL_INTERVAL, async move |console| {
        let output = console.execute(&command, "").await?;
        let backups = match output.stdout.as_str() {
            "" => Vec::new(),
            json => serde_json::from_str(json).map_err(|error| Error::msg(error.to_string()))?,
        };
        let error = output.stderr.trim_start_matches("error: ").to_owned();
        Ok(Listing { backups, error: (output.code != 0).then_some(error) })
    })
}

fn backups(page: &Page, row: &Row, Listing { backups, error }: &Listing) -> Markup {
    let (range, paging) = ui::paging(&page.route, backups.len(), PAGE_ROWS);
    let shown = backups.iter().rev().skip(range.start).take(range.len());
    let rows = html! { @for backup in shown { (backup_row(row, backup)) } };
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

fn backup_row(row: &Row, backup: &Backup) -> Markup {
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
    };
    html! {
        tr data-key=(id) {
            td.mono { (id) }
            td { (ui::age(backup.time)) " ago " span.muted { "(" (ui::clock(backup.time)) ")" } }
            td.message {
                @if let Some(node) = &backup.previous_on { "Previous data, on " (node) }
                @else if backup.scheduled { "Scheduled" } @else { "Manual" }
                @if backup.claim_deleted { " " (ui::badge(Tone::Warning, "Of a deleted claim")) }
                @if let Some(caveat) = backup.caveat() { " " span.toned.warning { "It " (caveat) "." } }
            }
            td {
                (action::small_button(&restore))
                @if backup.previous_on.is_none() { " " (action::small_button(&verify)) }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::MARKUP;

    #[test]
    fn restore_names_all_claims_and_caveats_stay_text() {
        let backup =
            serde_json::json!({"id": "5c0e", "otherCluster": MARKUP, "with": [{"claim": "log"}]});
        let row = Row { name: "data".into(), ..Row::default() };
        let html = backup_row(&row, &serde_json::from_value(backup).unwrap()).into_string();
        assert!(html.contains("Restore data and log from 5c0e"), "{html}");
        assert!(html.contains("another cluster") && !html.contains("<img"), "{html}");
    }
}
