//! All kinds that can be listed, by API group.

use super::{plural_title, supports, table::FILTER};
use crate::command::Command;
use crate::page::{Page, View};
use crate::route::Route;
use crate::{icons, ui};
use maud::{Html, html};
use rkube_cli::discovery::ApiResource;
use std::collections::BTreeMap;

/// The groups that most users look for. The others follow in alphabetical order.
const FIRST_GROUPS: [&str; 4] = ["", "apps", "batch", "networking.k8s.io"];
const PAGE_GROUPS: usize = 60;

pub fn index(page: &Page) -> View {
    let route = &page.route;
    let body = html! {
        (ui::header("", "Resources", html! {}))
        form.row data-query role="search" { (ui::search(route, FILTER, "Filter kinds")) }
        (ui::loaded(|| Ok(groups(route, &page.resources()?))))
        (ui::command(page, Command::new("", ["api-resources", "--verbs=list"])))
    };
    View { title: "Resources".into(), body }
}

fn groups(route: &Route, resources: &[ApiResource]) -> Html {
    let filter = route.param(FILTER).to_lowercase();
    let mut groups = BTreeMap::<_, BTreeMap<_, _>>::new();
    for resource in resources.iter().filter(|r| supports(r, "list") && matches(r, &filter)) {
        let rank = FIRST_GROUPS.iter().position(|group| *group == resource.group);
        let group = groups.entry((rank.unwrap_or(usize::MAX), &resource.group)).or_default();
        // The preferred version comes first.
        group.entry(&resource.plural).or_insert(resource);
    }
    if groups.is_empty() {
        let hint = html! { a href=(route.with(&[(FILTER, "")])) { "Show all kinds" } };
        return ui::empty(icons::SEARCH, "No kind matches the filter", hint);
    }
    let (range, paging) = ui::paging(route, groups.len(), PAGE_GROUPS);
    html! {
        div.kinds {
            @for ((_, group), kinds) in groups.into_iter().take(range.end).skip(range.start) {
                (ui::panel(if group.is_empty() { "core" } else { group }, || Ok(html! {
                    ul.flush { @for resource in kinds.values() { (kind(route, resource)) } }
                })))
            }
        }
        (paging)
    }
}

fn kind(route: &Route, resource: &ApiResource) -> Html {
    html! {
        li data-key=(resource.plural) {
            a href=(route.link(&["resources", &resource.qualified()])) {
                span.grow { (plural_title(resource)) }
                span.mono.muted { (resource.short_names.join(" ")) }
            }
        }
    }
}

/// Whether each word of the lowercase filter occurs in one of the resource's names.
fn matches(resource: &ApiResource, filter: &str) -> bool {
    let group = if resource.group.is_empty() { "core" } else { "" };
    let name = resource.qualified();
    let short_names = resource.short_names.join(" ");
    let names = format!("{name} {group} {} {short_names}", resource.kind).to_lowercase();
    filter.split_whitespace().all(|word| names.contains(word))
}
