//! The top of an application's page: its place, health, addresses and actions.

use super::addresses::Addresses;
use crate::action::{self, Action, ComposeVerb};
use crate::app::{App, AppId, AppType, Health, Pod, Workload};
use crate::icons;
use crate::page::Page;
use crate::ui::{self, Tone};
use maud::{Markup, html};
use std::rc::Rc;

/// The line above the title.
pub fn context(page: &Page, id: &AppId, parent: Option<AppId>) -> Markup {
    let route = &page.route;
    html! {
        a href=(route.link(&["apps"])) { "Applications" } " / "
        a href=(route.link_with(&["apps"], &[("ns", &id.namespace)])) { (id.namespace) } " / "
        @if let Some(parent) = parent { a href=(parent.link(route, "", &[])) { (parent) } " / " }
        (id.ty.title())
    }
}

pub fn render(page: &Page, app: &App, pods: &[Rc<Pod>], addresses: Option<&Addresses>) -> Markup {
    let is_compose = app.id.ty == AppType::Compose;
    let parent = if is_compose { None } else { AppId::parent_of(&app.workloads[0].value) };
    let title = html! { (app.title) " " (health(app, pods)) };
    let links = addresses.map(Addresses::links).unwrap_or_default();
    html! {
        (ui::header(context(page, &app.id, parent), title, actions(page, app)))
        @if !links.0.is_empty() { div.row.app-links { (links) } }
    }
}

/// A workload's status reports a rollout as progressing until its deadline, even if the new pods crash.
fn health(app: &App, pods: &[Rc<Pod>]) -> Health {
    let health = app.health();
    let has_failing_pod = pods.iter().any(|pod| pod.tone == Tone::Error && !pod.is_finished);
    match health.tone {
        Tone::Progress if has_failing_pod => {
            Health { tone: Tone::Warning, label: "Degraded".into(), ..health }
        }
        _ => health,
    }
}

pub fn scale(workload: &Workload) -> Action {
    let replicas = workload.health.desired.try_into().unwrap_or_default();
    Action::Scale { target: (&workload.object).into(), replicas }
}

fn actions(page: &Page, app: &App) -> Markup {
    let route = &page.route;
    let workload = &app.workloads[0];
    if app.id.ty == AppType::Compose {
        let count = app.workloads.iter().filter(|w| w.health.tone == Tone::Neutral).count();
        let has_running = count < app.workloads.len();
        let has_idle = count > 0;
        let button = |verb| {
            let namespace = app.id.namespace.clone();
            let project = app.title.clone();
            // Without a key, the focus would pass from a button that disappears to the next one.
            let key = format!("{verb:?}");
            html! { span data-key=(key) { (action::button(&Action::Compose { namespace, project, verb })) } }
        };
        return html! {
            @if has_idle { (button(ComposeVerb::Start)) }
            @if has_running { (button(ComposeVerb::Restart)) (button(ComposeVerb::Stop)) }
            (button(ComposeVerb::Down))
        };
    }
    html! {
        @if workload.ty.is_scalable() { (action::button(&scale(workload))) }
        @if workload.ty == AppType::CronJob {
            @for one in action::of_cron_job((&workload.object).into(), &workload.value) { (action::button(&one)) }
        }
        @if workload.ty.has_revisions() {
            (action::button(&Action::Restart((&workload.object).into())))
            a.button href=(app.id.link(route, "revisions", &[])) { (icons::UNDO) "Roll back" }
        }
        a.button href=(route.link_in("editor", &workload.object)) { (icons::EDIT) "Edit" }
        (action::button(&Action::Delete((&workload.object).into())))
    }
}
