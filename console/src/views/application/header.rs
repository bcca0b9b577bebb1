//! The top of an application's page: its place, health, addresses and actions.

use super::addresses::Addresses;
use crate::action::{self, Action};
use crate::app::{App, AppId, AppType, Pod, Workload};
use crate::icons;
use crate::page::Page;
use crate::ui;
use maud::{Html, html};
use std::rc::Rc;

/// The line above the title.
pub fn context(page: &Page, id: &AppId, parent: Option<AppId>) -> Html {
    let route = &page.route;
    html! {
        a href=(route.link(&["apps"])) { "Applications" } " / "
        a href=(route.link_with(&["apps"], &[("ns", &id.namespace)])) { (id.namespace) } " / "
        @if let Some(parent) = parent { a href=(parent.link(route, "", &[])) { (parent) } " / " }
        (id.ty.title())
    }
}

pub fn render(page: &Page, app: &App, pods: &[Rc<Pod>], addresses: Option<&Addresses>) -> Html {
    let is_compose = app.id.ty == AppType::Compose;
    let parent = if is_compose { None } else { AppId::parent_of(&app.workloads[0].value) };
    let title = html! { (app.title) " " (app.health_with(pods)) };
    let links = addresses.map(Addresses::links).unwrap_or_default();
    html! {
        (ui::header(context(page, &app.id, parent), title, actions(page, app)))
        @if ui::length(&links) > 0 { div.row.app-links { (links) } }
    }
}

fn scale(workload: &Workload) -> Action {
    let replicas = workload.health.desired.try_into().unwrap_or_default();
    Action::Scale { target: (&workload.object).into(), replicas }
}

fn actions(page: &Page, app: &App) -> Html {
    let route = &page.route;
    let workload = &app.workloads[0];
    let of_compose = match app.id.ty {
        AppType::Compose => Some(action::of_project(app)),
        _ => action::of_object(page, &workload.value),
    };
    if let Some(actions) = of_compose {
        return html! { @for one in &actions { (action::button(page, one)) } };
    }
    let may_edit = !page.is_denied(&app.id.namespace, &["update", "patch"], workload.ty.word());
    html! {
        @if workload.ty.is_scalable() { (action::button(page, &scale(workload))) }
        @if workload.ty == AppType::CronJob {
            @for one in action::of_cron_job((&workload.object).into(), &workload.value) { (action::button(page, &one)) }
        }
        @if workload.ty.has_revisions() {
            (action::button(page, &Action::Restart((&workload.object).into())))
            a.button href=(app.id.link(route, "revisions", &[])) { (icons::UNDO) "Roll back" }
        }
        @if may_edit { a.button href=(route.link_in("editor", &workload.object)) { (icons::EDIT) "Edit" } }
        (action::button(page, &Action::Delete((&workload.object).into())))
    }
}
