//! The frame around each view: navigation, the choice of namespace, and the state of the connection.

use crate::console::internal_error;
use crate::icons::{self, Icon};
use crate::page::{Page, View};
use crate::source::Loaded;
use crate::ui::{self, Tone};
use crate::watch::Objects;
use crate::{action, views};
use maud::{Html, html};
use rkube_cli::error::Error;
use serde::de::IgnoredAny;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// The icon, label and first path segment of each section.
const SECTIONS: [(Icon, &str, &str); 6] = [
    (icons::OVERVIEW, "Overview", ""),
    (icons::APPLICATION, "Applications", "apps"),
    (icons::VOLUME, "Volumes", "volumes"),
    (icons::LIST, "Resources", "resources"),
    (icons::CLOCK, "Timeline", "timeline"),
    (icons::EDIT, "Editor", "editor"),
];

/// The lists that have their own link.
const SHORTCUTS: [(Icon, &str, &str); 9] = [
    (icons::POD, "Pods", "pods"),
    (icons::WORKLOAD, "Deployments", "deployments.apps"),
    (icons::SERVICE, "Services", "services"),
    (icons::INGRESS, "Ingresses", "ingresses.networking.k8s.io"),
    (icons::CONFIG, "ConfigMaps", "configmaps"),
    (icons::LOCK, "Secrets", "secrets"),
    (icons::VOLUME, "Volume claims", "persistentvolumeclaims"),
    (icons::NODE, "Nodes", "nodes"),
    (icons::EVENT, "Events", "events"),
];

/// Renders the whole page for the current URL.
pub fn render(page: &Page) -> View {
    // A defect in one view must not close the tab's connection. The panic is printed to stderr.
    let View { title, body } = catch_unwind(AssertUnwindSafe(|| views::render(page)))
        .unwrap_or_else(|_| View {
            title: "Error".into(),
            body: html! { (ui::header("", "Error", html! {})) (ui::error(&internal_error())) },
        });
    let body = html! {
        (navigation(page))
        div.content {
            header.top {
                (namespace_choice(page))
                form.find data-query="/search" role="search" aria-label="All objects" {
                    input type="hidden" name="ns" value=(page.route.param("ns"));
                    (ui::search(&page.route, views::search::PARAMETER, "Search all names"))
                }
                div.identity {
                    span title="Cluster" { (icons::NODE) span { (page.console.cluster) } }
                    (user(page))
                }
                button.quiet type="button" data-theme-switch aria-label="Switch between light and dark" {
                    (icons::THEME)
                }
            }
            div.banner role="alert" {
                @if page.sources.is_disconnected() {
                    (ui::notice(Tone::Warning, html! {
                        strong { "The API server is unreachable. " }
                        "This page shows the last known state. Reconnecting…"
                    }))
                }
            }
            (own_namespace(page))
            main #main { div.view data-key=(page.route.segments().join("/")) { (body) } }
        }
        (action::dialog(page))
    };
    View { title: format!("{title} · rkube"), body }
}

fn navigation(page: &Page) -> Html {
    let route = &page.route;
    let segments = page.route.segments();
    let shortcut = SHORTCUTS.iter().find(|(.., resource)| segments == ["resources", resource]);
    let section = match segments.first().copied().unwrap_or_default() {
        "objects" => "resources",
        section => section,
    };
    let link = |icon: Icon, label: &str, url: String, is_current: bool| {
        html! { a href=(url) aria-current=[is_current.then_some("page")] { (icon) span { (label) } } }
    };
    html! {
        nav.sidebar aria-label="Main" {
            a.brand href=(route.link(&[])) { img src="/assets/logo.svg" alt="" width="26" height="26"; "rkube" }
            div.sections {
                @for (icon, label, path) in SECTIONS {
                    (link(icon, label, route.link(&[path]), path == section && shortcut.is_none()))
                }
            }
            div.shortcuts {
                @for (icon, label, resource) in SHORTCUTS {
                    (link(icon, label, route.link(&["resources", resource]), shortcut.is_some_and(|s| s.2 == resource)))
                }
            }
        }
    }
}

fn namespaces(page: &Page) -> Loaded<Objects<()>> {
    page.watch("/api/v1/namespaces", |_: IgnoredAny| Some(()))
}

fn namespace_choice(page: &Page) -> Html {
    let chosen = page.route.param("ns");
    let namespaces = namespaces(page);
    // The page of one object has no counterpart in another namespace.
    let target = match page.route.segments()[..] {
        ["apps", _, ..] => Some("/apps"),
        ["objects", ..] => Some("/resources"),
        ["timeline"] if !page.route.param("object").is_empty() => Some("/timeline"),
        _ => None,
    };
    html! {
        form.namespace data-query=(target.unwrap_or_default()) {
            label for="namespace" { "Namespace" }
            @if namespaces.as_ref().is_err_and(|missing| missing.error().is_some()) {
                // A user who may not list namespaces can still name one.
                input #namespace name="ns" value=(chosen) placeholder="All namespaces" data-on-change;
            } @else {
                @let names = Vec::from_iter(namespaces.iter().flat_map(|all| all.items.keys()).map(|key| key.1.as_str()));
                select #namespace name="ns" {
                    option value="" { "All namespaces" }
                    @if !chosen.is_empty() && !names.contains(&chosen) {
                        option value=(chosen) data-key=(chosen) selected { (chosen) }
                    }
                    @for name in names { option value=(name) data-key=(name) selected[name == chosen] { (name) } }
                }
            }
        }
    }
}

/// Leads a user who may read only some namespaces from the view of all to their own.
fn own_namespace(page: &Page) -> Html {
    let shows_all = page.route.namespace().is_none() && page.route.segments().len() <= 1;
    let namespaces = namespaces(page);
    let is_denied =
        namespaces.is_err_and(|missing| missing.error().is_some_and(Error::is_forbidden));
    let own = &page.console.default_namespace;
    html! {
        @if shows_all && is_denied {
            div.banner {
                (ui::notice(Tone::Neutral, html! {
                    "You may not see all namespaces. "
                    a href=(page.route.with(&[("ns", own)])) { "Show the namespace " (own) }
                }))
            }
        }
    }
}

/// The user's name, if the server reports it.
fn user(page: &Page) -> Html {
    let name = page.source("user", async |feed| {
        feed.set(feed.http().user_name().await?);
        Ok(())
    });
    html! { @if let Ok(name) = name { span title="User" { (icons::USER) span { (name) } } } }
}
