//! The views, one for each kind of URL.

mod application;
mod applications;
mod choice;
mod editor;
mod graph;
mod lists;
mod logs;
mod object;
mod overview;
pub mod search;
mod terminal;
mod timeline;
mod volumes;

use crate::page::{Page, View};
use crate::route::NO_NAMESPACE;
use crate::{icons, ui};
use maud::html;

/// The first path segments of all views.
pub const SECTIONS: [&str; 8] =
    ["", "apps", "editor", "objects", "resources", "search", "timeline", "volumes"];

pub fn render(page: &Page) -> View {
    fn scope(namespace: &str) -> &str {
        if namespace == NO_NAMESPACE { "" } else { namespace }
    }
    match page.route.segments()[..] {
        [] => overview::view(page),
        ["apps"] => applications::view(page),
        ["apps", namespace, kind, name] => application::view(page, namespace, kind, name, ""),
        ["apps", namespace, kind, name, tab] => application::view(page, namespace, kind, name, tab),
        ["resources"] => lists::index(page),
        ["resources", resource] => lists::view(page, resource),
        ["objects", namespace, kind, name] => object::view(page, scope(namespace), kind, name),
        ["search"] => search::view(page),
        ["volumes"] => volumes::view(page),
        ["timeline"] => timeline::view(page),
        ["editor"] => editor::new(page),
        ["editor", namespace, kind, name] => editor::edit(page, scope(namespace), kind, name),
        _ => not_found(page),
    }
}

fn not_found(page: &Page) -> View {
    let hint = html! { a href=(page.route.link(&[])) { "Go to the overview" } };
    let body = html! {
        (ui::header("", "Page not found", html! {}))
        (ui::empty(icons::SEARCH, "The console has no page at this address", hint))
    };
    View { title: "Page not found".into(), body }
}
