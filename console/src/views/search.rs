//! Finds objects of any kind by a part of their name. The names are read once, and not again for each key.

use super::lists::supports;
use crate::app::{AppId, AppType};
use crate::page::{Page, View};
use crate::route::Route;
use crate::{icons, ui};
use futures::StreamExt;
use maud::{Html, html};
use rkube_api::meta::ACCEPT_METADATA;
use rkube_api::object::find_annotation;
use rkube_cli::client::Http;
use rkube_cli::discovery::{self, ApiResource};
use rkube_cli::error::Result;
use rkube_compose_planner::labels::{self, WorkloadRecord};
use rkube_why::ObjectRef;
use rkube_why::object::joined;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The parameter with words that must all occur in the kind or the name.
pub const PARAMETER: &str = "find";
const POLL_INTERVAL: Duration = Duration::from_secs(30);
const MAX_CONCURRENT_LISTS: usize = 8;
const MAX_OBJECTS_PER_KIND: usize = 5000;
const MAX_ALIASED_REPLICAS: u32 = 100;
const PAGE_ROWS: usize = 100;

#[derive(Default)]
struct Names {
    /// The Compose projects, which are not objects.
    projects: BTreeSet<AppId>,
    objects: Vec<ObjectRef>,
    /// The names that Compose and Docker print for objects, such as `shop_data`.
    aliases: BTreeMap<ObjectRef, Vec<String>>,
    /// The kinds that could not be read, or not completely.
    incomplete: Vec<String>,
}

pub fn view(page: &Page) -> View {
    let namespace = page.route.namespace().map(String::from);
    let key = format!("names {namespace:?}");
    let names = page.poll(&key, POLL_INTERVAL, async move |console| {
        read(&console.http, namespace.as_deref()).await
    });
    let body = html! { (ui::header("", "Search", html! {})) (ui::loaded(|| Ok(results(&page.route, &*names?)))) };
    View { title: "Search".into(), body }
}

async fn read(http: &Http, namespace: Option<&str>) -> Result<Names> {
    let mut resources = discovery::discover(http).await?;
    let mut seen = BTreeSet::new();
    // Metrics, which cannot be watched, and events only repeat the names of other objects.
    resources.retain(|one| {
        let is_within = one.namespaced || namespace.is_none();
        is_within && supports(one, "watch") && one.kind != "Event" && seen.insert(one.qualified())
    });
    let list = async |resource: &ApiResource| {
        let path = format!("{}?limit={MAX_OBJECTS_PER_KIND}", resource.collection(namespace));
        http.get_as(&path, ACCEPT_METADATA).await
    };
    let lists = futures::stream::iter(resources.iter().map(list)).buffered(MAX_CONCURRENT_LISTS);
    let mut names = Names::default();
    let mut lists = lists.zip(futures::stream::iter(&resources));
    while let Some((list, resource)) = lists.next().await {
        let list = list.unwrap_or_default();
        if list.is_null()
            || list["metadata"]["continue"].as_str().is_some_and(|token| !token.is_empty())
        {
            names.incomplete.push(resource.plural.clone());
        }
        let typed = |item| ObjectRef {
            api_version: resource.api_version(),
            kind: resource.kind.clone(),
            ..ObjectRef::from(item)
        };
        let items = rkube_api::object::list(&list["items"]);
        names.objects.extend(items.iter().map(typed));
        let aliases =
            items.iter().map(|item| (item, aliases(item))).filter(|(_, all)| !all.is_empty());
        names.aliases.extend(aliases.map(|(item, all)| (typed(item), all)));
        if AppType::of(&resource.api_version(), &resource.kind).is_some() {
            let parents = items.iter().filter_map(AppId::parent_of);
            names.projects.extend(parents.filter(|parent| parent.ty == AppType::Compose));
        }
    }
    Ok(names)
}

/// The names of the containers of a service's workload, or the name of a volume.
fn aliases(object: &Value) -> Vec<String> {
    let Some(project) = object["metadata"]["labels"][labels::PROJECT].as_str() else {
        return Vec::new();
    };
    if object["metadata"]["labels"][labels::VOLUME] == labels::NAMED {
        let volume = find_annotation(object, labels::NAME);
        return Vec::from_iter(volume.map(|volume| format!("{project}_{volume}")));
    }
    let record =
        find_annotation(object, labels::RECORD).and_then(|text| WorkloadRecord::parse(text).ok());
    let Some(WorkloadRecord { services, offset, replicas, .. }) = record else { return Vec::new() };
    let numbers =
        (1..=replicas.min(MAX_ALIASED_REPLICAS)).map(|replica| offset.saturating_add(replica));
    let names = services.into_iter().flat_map(|service| match service.container_name {
        Some(name) => vec![name],
        None => {
            numbers.clone().map(|number| format!("{project}-{}-{number}", service.name)).collect()
        }
    });
    names.collect()
}

fn results(route: &Route, names: &Names) -> Html {
    let wanted = route.param(PARAMETER).to_lowercase();
    let matches = |kind: &str, name: &str| {
        let name = name.to_lowercase();
        let kind = kind.to_lowercase();
        wanted.split_whitespace().all(|word| name.contains(word) || kind == word)
    };
    let projects =
        names.projects.iter().filter(|project| matches(project.ty.word(), &project.name));
    let projects = Vec::from_iter(projects.take(PAGE_ROWS));
    let is_found = |object: &&ObjectRef| {
        let aliases = names.aliases.get(object).into_iter().flatten();
        aliases.chain([&object.name]).any(|name| matches(&object.kind, name))
    };
    let mut found = Vec::from_iter(names.objects.iter().filter(is_found));
    // The shortest names are the closest matches, and precede those that controllers derive from them.
    found.sort_by_key(|object| (object.name.len(), &object.name));
    let (range, paging) = ui::paging(route, found.len(), PAGE_ROWS);
    let rows = html! {
        @if range.start == 0 {
            @for project in &projects {
                tr { td { a href=(project.link(route, "", &[])) { (project.name) } } td { (project.ty.title()) } td.muted { (project.namespace) } }
            }
        }
        @for object in &found[range] {
            tr { td { a href=(route.link_to(object)) { (object.name) } } td { (object.kind) } td.muted { (object.namespace) } }
        }
    };
    html! {
        section.panel aria-label="Results" {
            @if found.is_empty() && projects.is_empty() { (ui::empty(icons::SEARCH, "No name matches", "Each word must be in the name, or be the kind.")) }
            @else { (ui::table("Table", &["Name", "Kind", "Namespace"], rows)) (paging) }
        }
        @if !names.incomplete.is_empty() {
            p.muted { "Not searched completely, for lack of permission or because of their number: " (joined(&names.incomplete)) }
        }
    }
}
