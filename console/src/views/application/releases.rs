//! The tab with the releases of a Compose project, to which it can be rolled back.

use crate::action::{self, Action, Project};
use crate::app::{self, App};
use crate::icons;
use crate::page::Page;
use crate::source::Missing;
use crate::ui::{self, Tone};
use jiff::Timestamp;
use maud::{Html, html};
use rkube_api::extensions::compose::releases::{self, Outcome, Summary};
use rkube_api::kinds;
use rkube_api::terminal::escape;
use rkube_api::text::capitalized;
use rkube_compose_planner::labels;
use serde_json::Value;
use std::cmp::Reverse;
use std::rc::Rc;
use std::time::Duration;

/// The Lease of a command that has died does not change.
const LEASE_INTERVAL: Duration = Duration::from_secs(5);

pub fn tab(page: &Page, app: &App) -> Html {
    let project = Project::of(app);
    html! {
        (ui::panel("Releases", || list(page, app, &project)))
        @if let Ok(command) = project.command(&["releases"]) { (ui::command(page, command)) }
    }
}

fn list(page: &Page, app: &App, project: &Project) -> Result<Html, Missing> {
    let selector = format!("{},{}", labels::project_selector(&app.id.name), releases::LABEL);
    let path = app::selecting(kinds::CONFIG_MAP, &app.id.namespace, &selector);
    let all = page.watch(&path, |object: Value| Summary::of(&object)?.ok().map(Rc::new))?;
    let mut all = Vec::from_iter(all.iter());
    all.sort_by_key(|release| Reverse(release.number));
    let Some(latest) = all.first() else {
        let hint = if project.is_docker() {
            "The containers of docker run have none."
        } else {
            "The next compose up that changes the project records one."
        };
        return Ok(ui::empty(icons::UNDO, "No releases", hint));
    };
    let current = (latest.outcome == Outcome::Deployed).then_some(latest.number);
    Ok(html! {
        ul.flush.revisions {
            @for release in &all {
                @let outcome = outcome(page, app, release);
                li.stack.tight data-key=(release.number) {
                    div.row {
                        h3 { "Release " (release.number) }
                        (ui::badge(tone(outcome), capitalized(outcome.as_str())))
                        span.muted.grow {
                            (ui::age(release.time)) " ago"
                            @if !release.user.is_empty() { " by " (escape(&release.user)) }
                            @if let Some(commit) = &release.commit { " · commit " (escape(commit)) }
                        }
                        @if current == Some(release.number) { strong { "Current" } }
                        @else if outcome == Outcome::Deployed {
                            @let action = Action::RollBackProject { project: project.clone(), release: release.number };
                            (action::small_button(page, &action))
                        }
                    }
                    p { (escape(&release.description())) }
                }
            }
        }
    })
}

/// A release counts as in progress unless the project's Lease shows that its command has ended.
fn outcome(page: &Page, app: &App, release: &Summary) -> Outcome {
    if release.outcome != Outcome::InProgress {
        return release.outcome;
    }
    let path = kinds::LEASE.path(&app.id.namespace, &releases::lock_name(&app.id.name));
    let key = format!("{path} {}", release.holder);
    let lease =
        page.poll(&key, LEASE_INTERVAL, async move |console| match console.http.get(&path).await {
            Err(error) if error.is_not_found() => Ok(None),
            lease => lease.map(Some),
        });
    lease.map_or(release.outcome, |lease| {
        release.outcome_with(Option::as_ref(&lease), Timestamp::now())
    })
}

fn tone(outcome: Outcome) -> Tone {
    match outcome {
        Outcome::InProgress => Tone::Progress,
        Outcome::Deployed => Tone::Ok,
        Outcome::Failed => Tone::Error,
        Outcome::Unfinished => Tone::Warning,
    }
}
