//! One object of any kind, live: a summary, its YAML and its description.

mod claim;
mod data;
mod describe;
mod events;
mod node;
mod requests;
mod reveal;
mod summary;
#[cfg(test)]
mod tests;
mod yaml;

use super::lists::{Table, plural_title, supports};
use super::timeline;
use crate::action::{self, Action, Target};
use crate::app::AppId;
use crate::command::Command;
use crate::page::{Page, View};
use crate::route::{Route, namespace_segment};
use crate::source::Missing;
use crate::{icons, secret, ui, watch};
use maud::{Html, html};
use rkube_api::object::{number, text};
use rkube_cli::discovery::ApiResource;
use rkube_cli::error::Error;
use rkube_why::ObjectRef;
use serde_json::Value;
use std::time::Duration;

/// The parameter that selects `yaml` or `describe` instead of the summary.
const TAB: &str = "tab";
/// How often the replicas of a custom resource are read.
const SCALE_INTERVAL: Duration = Duration::from_secs(5);

/// The object that a page shows.
struct Subject<'a> {
    resource: &'a ApiResource,
    /// Empty for a cluster-scoped object.
    namespace: &'a str,
    name: &'a str,
    /// A Secret is masked.
    object: &'a Value,
    /// The object's row in the list of its kind, if the user may read that.
    row: Option<Table<'a>>,
}

pub fn view(page: &Page, namespace: &str, kind: &str, name: &str) -> View {
    let resource = page.resource(kind);
    let is_namespaced = !resource.as_ref().is_ok_and(|resource| !resource.namespaced);
    let namespace = if is_namespaced { namespace } else { "" };
    let context = html! {
        a href=(page.route.link(&["resources"])) { "Resources" }
        @if let Ok(resource) = &resource {
            " / " a href=(page.route.link(&["resources", &resource.qualified()])) { (plural_title(resource)) }
        }
        @if !namespace.is_empty() { " / " (namespace) }
    };
    let body = resource.and_then(|resource| content(page, &resource, namespace, name, &context));
    let body =
        body.unwrap_or_else(|missing| html! { (ui::header(&context, name, html! {})) (missing) });
    View { title: name.into(), body }
}

fn content(
    page: &Page,
    resource: &ApiResource,
    namespace: &str,
    name: &str,
    context: &Html,
) -> Result<Html, Missing> {
    if resource.namespaced && namespace.is_empty() {
        let message = format!("the address has no namespace, but each {} has one", resource.kind);
        return Err(Error::msg(message).into());
    }
    let row = Table::watch(page, resource, &watch::named(resource, namespace, name), false).ok();
    let original = page.object(resource, namespace, name)?;
    let Some(original) = &*original else {
        let title = format!("This {} does not exist", resource.kind);
        let url = timeline::link(&page.route, &reference(resource, namespace, name));
        let hint =
            html! { "If it was deleted, its " a href=(url) { "timeline" } " may show by whom." };
        return Ok(
            html! { (ui::header(context, name, html! {})) (ui::empty(icons::SEARCH, &title, hint)) },
        );
    };
    let masked = secret::is_secret(original).then(|| secret::masked(original));
    let object = masked.as_ref().unwrap_or(original);
    let subject = Subject { resource, namespace, name, object, row };
    let tab = match page.route.param(TAB) {
        // rkubectl would read the Secret again, and print its annotations.
        "describe" if masked.is_some() => "",
        tab @ ("yaml" | "describe") => tab,
        _ => "",
    };
    let status = subject.row.as_ref().and_then(|row| row.status(namespace, name));
    let title = html! { (name) @if let Some(status) = status { (status) } };
    Ok(html! {
        (ui::header(context, title, buttons(page, &subject)))
        (tabs(&page.route, &subject, tab))
        div.stack data-key=(tab) {
            @match tab {
                "yaml" => (yaml::panel(page, &subject)),
                "describe" => (describe::panel(page, &subject)),
                _ => (summary::panels(page, &subject, original)),
            }
        }
    })
}

impl Subject<'_> {
    /// Whether the object is of this kind of the core group.
    fn is(&self, kind: &str) -> bool {
        self.resource.group.is_empty() && self.resource.kind == kind
    }

    fn uid(&self) -> &str {
        text(&self.object["metadata"]["uid"])
    }

    fn path(&self) -> String {
        self.resource.path(Some(self.namespace), self.name)
    }

    fn reference(&self) -> ObjectRef {
        reference(self.resource, self.namespace, self.name)
    }

    /// The command `VERB TYPE/NAME FLAGS`.
    fn command(&self, verb: &str, flags: &[&str]) -> Command {
        let operand = format!("{}/{}", self.resource.qualified(), self.name);
        Command::new(self.namespace, [&[verb, &operand], flags].concat())
    }
}

fn tabs(route: &Route, subject: &Subject, current: &str) -> Html {
    let own = |icon, label, tab| {
        (icon, label, route.link_with(&route.segments(), &[(TAB, tab)]), tab == current)
    };
    let mut tabs = vec![own(icons::INFO, "Summary", ""), own(icons::CONFIG, "YAML", "yaml")];
    if !secret::is_secret(subject.object) {
        tabs.push(own(icons::LIST, "Describe", "describe"));
    }
    if !subject.uid().is_empty() {
        tabs.push((icons::CLOCK, "Timeline", timeline::link(route, &subject.reference()), false));
    }
    ui::tabs(tabs)
}

fn reference(resource: &ApiResource, namespace: &str, name: &str) -> ObjectRef {
    let api_version = resource.api_version();
    let kind = resource.kind.clone();
    ObjectRef { namespace: namespace.into(), api_version, kind, name: name.into() }
}

fn buttons(page: &Page, subject: &Subject) -> Html {
    let route = &page.route;
    let Subject { resource, namespace, name, .. } = subject;
    let scope = namespace_segment(namespace);
    html! {
        @if let Some(app) = AppId::of(&subject.reference()) {
            a.button href=(app.link(route, "", &[])) { (icons::APPLICATION) "Application" }
            a.button href=(app.link(route, "logs", &[])) { (icons::LOGS) "Logs" }
            a.button href=(app.link(route, "terminal", &[])) { (icons::TERMINAL) "Terminal" }
        }
        @if resource.qualified() == "customresourcedefinitions.apiextensions.k8s.io" {
            a.button href=(route.link(&["resources", name])) { (icons::LIST) "Objects" }
        }
        @if subject.is("Namespace") {
            a.button href=(route.link_with(&["apps"], &[("ns", name)])) { (icons::APPLICATION) "Applications" }
        }
        @if supports(resource, "update") && !page.is_denied(namespace, &["update", "patch"], &resource.qualified()) {
            a.button href=(route.link(&["editor", scope, &resource.qualified(), name])) { (icons::EDIT) "Edit" }
        }
        @for action in actions(page, subject) { (action::button(page, &action)) }
    }
}

fn actions(page: &Page, subject: &Subject) -> Vec<Action> {
    if let Some(actions) = action::of_object(page, subject.object) {
        return actions;
    }
    let namespace = subject.namespace.to_owned();
    let name = subject.name.to_owned();
    let target = Target { namespace, resource: subject.resource.qualified(), name: name.clone() };
    let scale =
        replicas(page, subject).map(|replicas| Action::Scale { target: target.clone(), replicas });
    let drain = subject.is("Node").then(|| Action::Drain { node: name.clone() });
    let is_cron_job = subject.resource.qualified() == "cronjobs.batch";
    let schedule = is_cron_job.then(|| action::of_cron_job(target.clone(), subject.object));
    let cordon = subject.is("Node").then(|| {
        if subject.object["spec"]["unschedulable"] == true {
            Action::Uncordon { node: name }
        } else {
            Action::Cordon { node: name }
        }
    });
    let delete = supports(subject.resource, "delete").then_some(Action::Delete(target));
    schedule
        .into_iter()
        .flatten()
        .chain([scale, cordon, drain, delete].into_iter().flatten())
        .collect()
}

/// The desired replicas, if the object has the subresource `scale`.
fn replicas(page: &Page, subject: &Subject) -> Option<u32> {
    let ApiResource { group, version, plural, .. } = subject.resource;
    let of = |object: &Value| u32::try_from(number(&object["spec"]["replicas"])).ok();
    if rkube_api::registry::builtin().resource(group, version, plural).is_some() {
        return subject.object["spec"].get("replicas").and(of(subject.object));
    }
    // A custom resource may keep the number in any field.
    let path = format!("{}/scale", subject.path());
    let scale = page.poll(&path.clone(), SCALE_INTERVAL, async move |c| c.http.get(&path).await);
    of(&*scale.ok()?)
}
