//! The index of all kinds, and the live list of one kind, from the API server's tables.

mod column;
mod index;
mod order;
mod row;
mod status;
mod table;
#[cfg(test)]
mod tests;

pub use index::index;
pub use table::Table;

use crate::command::Command;
use crate::page::{Page, View};
use crate::source::Missing;
use crate::ui::{self, Tone};
use crate::{icons, watch};
use maud::{Html, html};
use rkube_api::selector::LabelSelector;
use rkube_cli::client::query;
use rkube_cli::discovery::ApiResource;

/// The parameter with the label selector, which the API server applies.
pub const SELECTOR: &str = "selector";

pub fn view(page: &Page, name: &str) -> View {
    let resource = page.resource(name);
    let title = resource.as_ref().map_or_else(|_| name.to_owned(), plural_title);
    let context = html! {
        a href=(page.route.link(&["resources"])) { "Resources" }
        @if let Ok(resource) = &resource { " / " (resource.api_version()) }
    };
    let is_one_of = |kinds: &[&str]| resource.as_ref().is_ok_and(|one| kinds.contains(&&*one.kind));
    // Components create these.
    let can_create = !is_one_of(&["Event", "Node"])
        && resource.as_ref().is_ok_and(|resource| supports(resource, "create"));
    let is_wide = is_one_of(&["Event", "Pod"]);
    let create = html! {
        @if can_create { a.button href=(page.route.link(&["editor"])) { (icons::EDIT) "Create" } }
    };
    let body = html! {
        (ui::header(context, &title, create))
        div.stack.stacked[is_wide] { (ui::loaded(|| Ok(list(page, &resource?)))) }
    };
    View { title, body }
}

fn list(page: &Page, resource: &ApiResource) -> Html {
    let route = &page.route;
    if !supports(resource, "list") {
        let hint = format!("The API server supports only: {}.", resource.verbs.join(", "));
        return ui::empty(icons::LIST, "This kind cannot be listed", hint);
    }
    html! {
        form.row.list-filters data-query role="search" {
            (ui::search(route, table::FILTER, "Filter"))
            input.mono type="text" name=(SELECTOR) value=(route.param(SELECTOR)) aria-label="Label selector"
                placeholder="Labels: app=web" data-on-change autocomplete="off" spellcheck="false";
            label {
                input type="checkbox" name=(table::WIDE) value="1" checked[table::is_wide(route)];
                "All columns"
            }
        }
        section.panel aria-label=(plural_title(resource)) { (rows(page, resource)) }
        @if !supports(resource, "watch") {
            p.muted { "This kind cannot be watched. It is read every " (watch::POLL_INTERVAL.as_secs()) " seconds." }
        }
        (ui::command(page, command(page, resource)))
    }
}

fn rows(page: &Page, resource: &ApiResource) -> Html {
    let route = &page.route;
    let selector = page.route.param(SELECTOR);
    if let Err(error) = LabelSelector::parse(selector) {
        let message = html! { strong { "Invalid label selector. " } (error.0) };
        return html! { div.panel-body { (ui::notice(Tone::Error, message)) } };
    }
    let namespace = if resource.namespaced { route.namespace() } else { None };
    let selectors =
        Vec::from_iter((!selector.is_empty()).then(|| ("labelSelector", selector.into())));
    let path = resource.collection(namespace) + &query(&selectors);
    let spans_namespaces = resource.namespaced && namespace.is_none();
    match Table::watch(page, resource, &path, spans_namespaces) {
        Ok(table) if table.is_empty() => no_objects(page, resource, namespace),
        Ok(table) => table.with_usage(page, namespace).render(route),
        Err(missing) => html! {
            div.panel-body.stack { (missing) @if spans_namespaces { (namespace_hint(page, &missing)) } }
        },
    }
}

fn no_objects(page: &Page, resource: &ApiResource, namespace: Option<&str>) -> Html {
    let route = &page.route;
    let has_selector = !route.param(SELECTOR).is_empty();
    let mut title = format!("No {}", plural_title(resource));
    title.extend(has_selector.then_some(" with these labels"));
    title.extend(namespace.map(|namespace| format!(" in the namespace {namespace}")));
    let hint = html! {
        @if has_selector {
            a href=(route.with(&[(SELECTOR, "")])) { "Remove the label selector" }
        } @else if namespace.is_some() {
            a href=(route.with(&[("ns", "")])) { "Look in all namespaces" }
        } @else {
            "New ones appear here as they are created."
        }
    };
    ui::empty(icons::LIST, &title, hint)
}

/// Roles usually grant access to single namespaces.
fn namespace_hint(page: &Page, missing: &Missing) -> Html {
    let namespace = &page.console.default_namespace;
    html! {
        @if missing.error().is_some_and(|error| error.is_forbidden()) {
            p {
                "You may have access to a single namespace. Choose one at the top of the page, or try "
                a href=(page.route.with(&[("ns", namespace)])) { (namespace) } "."
            }
        }
    }
}

fn command(page: &Page, resource: &ApiResource) -> Command {
    let route = &page.route;
    let name = resource.qualified();
    let namespace = if resource.namespaced { route.namespace() } else { None };
    let mut arguments = vec!["get", &name];
    if resource.namespaced && namespace.is_none() {
        arguments.push("-A");
    }
    if !route.param(SELECTOR).is_empty() {
        arguments.extend(["-l", route.param(SELECTOR)]);
    }
    if table::is_wide(route) {
        arguments.extend(["-o", "wide"]);
    }
    Command::new(namespace.unwrap_or_default(), arguments)
}

pub fn supports(resource: &ApiResource, verb: &str) -> bool {
    resource.verbs.iter().any(|supported| supported == verb)
}

/// The plural with the capitals of the kind, such as `NetworkPolicies`.
pub fn plural_title(resource: &ApiResource) -> String {
    let ApiResource { kind, plural, .. } = resource;
    let pairs = kind.bytes().zip(plural.bytes());
    let shared = pairs.take_while(|(a, b)| a.is_ascii() && a.eq_ignore_ascii_case(b)).count();
    // The plural of PodMetrics is `pods`.
    if shared + 1 < kind.len() {
        kind.clone()
    } else {
        format!("{}{}", &kind[..shared], &plural[shared..])
    }
}
