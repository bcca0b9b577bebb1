//! The list of applications. What belongs to another application, such as the Job of a CronJob, has no row.

use crate::app::{self, App, AppId, AppType, Health, Image, JOB_NAME, ProjectNames};
use crate::command::Command;
use crate::icons;
use crate::page::{Page, View};
use crate::route::Route;
use crate::source::{Loaded, Missing};
use crate::ui::{self, Tone};
use crate::watch::Objects;
use jiff::Timestamp;
use maud::{Html, html};
use rkube_api::object::{name, namespace};
use rkube_why::object::{counted, time};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

const ROWS_PER_PAGE: usize = 50;
const MAX_IMAGES: usize = 2;
/// The pods of further applications in progress are not examined, because each needs its own watches.
const MAX_EXAMINED: usize = 20;

/// The values of the parameter `health`, with their labels.
const HEALTH_FILTERS: [(&str, &str, &[Tone]); 4] = [
    ("unhealthy", "Unhealthy", &[Tone::Error, Tone::Warning]),
    ("progressing", "In progress", &[Tone::Progress]),
    ("healthy", "Healthy", &[Tone::Ok]),
    ("idle", "Idle", &[Tone::Neutral]),
];

/// An application, or one service of a Compose project.
#[derive(Clone, Debug, PartialEq)]
struct Entry {
    id: AppId,
    health: Health,
    images: Vec<Image>,
    created: Option<Timestamp>,
}

impl Entry {
    fn new(ty: AppType, object: &Value) -> Option<Rc<Self>> {
        let is_service = app::is_service(ty, object);
        let id = match AppId::parent_of(object) {
            None => AppId::new(namespace(object), ty, name(object)),
            Some(project) if project.ty == AppType::Compose && is_service => project,
            Some(_) => return None,
        };
        let health = Health::of(ty, object);
        let images = app::images(app::template(ty, object));
        Some(Rc::new(Entry {
            id,
            health,
            images,
            created: time(&object["metadata"]["creationTimestamp"]),
        }))
    }

    fn of_project(services: &[&Entry]) -> Rc<Self> {
        let health = Health::combined(services.iter().map(|service| &service.health));
        let images = BTreeSet::from_iter(services.iter().flat_map(|service| &service.images));
        Rc::new(Entry {
            id: services[0].id.clone(),
            health,
            images: images.into_iter().cloned().collect(),
            created: services.iter().filter_map(|service| service.created).min(),
        })
    }
}

fn watch_all(page: &Page) -> [Loaded<Objects<Rc<Entry>>>; 7] {
    use AppType::*;
    // The selectors keep the server from sending the many objects that workloads control.
    let path = |ty: AppType, selector: &str| {
        let kind = ty.kind().expect("each watched type has a kind");
        app::selecting(kind, page.route.namespace().unwrap_or_default(), selector)
    };
    let single_pods = format!("!pod-template-hash,!controller-revision-hash,!{JOB_NAME}");
    [
        page.watch(&path(Deployment, ""), |object| Entry::new(Deployment, &object)),
        page.watch(&path(StatefulSet, ""), |object| Entry::new(StatefulSet, &object)),
        page.watch(&path(DaemonSet, ""), |object| Entry::new(DaemonSet, &object)),
        page.watch(&path(ReplicaSet, "!pod-template-hash"), |object| {
            Entry::new(ReplicaSet, &object)
        }),
        page.watch(&path(Job, ""), |object| Entry::new(Job, &object)),
        page.watch(&path(CronJob, ""), |object| Entry::new(CronJob, &object)),
        page.watch(&path(Pod, &single_pods), |object| Entry::new(Pod, &object)),
    ]
}

/// Combines the services of each Compose project.
fn applications<'a>(entries: impl Iterator<Item = &'a Rc<Entry>>) -> Vec<Rc<Entry>> {
    let mut all = Vec::new();
    let mut projects = BTreeMap::<&AppId, Vec<&Entry>>::new();
    for entry in entries {
        match entry.id.ty {
            AppType::Compose => projects.entry(&entry.id).or_default().push(entry),
            _ => all.push(Rc::clone(entry)),
        }
    }
    all.extend(projects.values().map(|services| Entry::of_project(services)));
    all
}

/// Finds the applications whose rollout has failing pods.
fn examine_rollouts(page: &Page, all: &mut [Rc<Entry>]) {
    let in_progress = all.iter_mut().filter(|entry| entry.health.tone == Tone::Progress);
    for entry in in_progress.take(MAX_EXAMINED) {
        if let Ok(Some(app)) = App::load(page, &entry.id)
            && let Ok(pods) = app.pods(page)
        {
            Rc::make_mut(entry).health = app.health_with(&pods);
        }
    }
}

/// Whether each word of the filter, which is in lowercase, occurs in one of the entry's columns.
fn matches(entry: &Entry, title: &str, filter: &str) -> bool {
    filter.split_whitespace().all(|word| {
        let columns = [title, &entry.id.namespace, entry.id.ty.title(), &entry.health.label];
        let mut columns =
            columns.into_iter().chain(entry.images.iter().map(|image| image.0.as_str()));
        columns.any(|column| column.to_lowercase().contains(word))
    })
}

pub fn view(page: &Page) -> View {
    let route = &page.route;
    let names = ProjectNames::load(page);
    let sources = watch_all(page);
    let failures =
        Vec::from_iter(sources.iter().filter_map(|source| source.as_ref().err()?.error()));
    let list = ui::loaded(|| {
        if sources.iter().any(|source| matches!(source, Err(Missing::Loading))) {
            return Err(Missing::Loading);
        }
        let mut all = applications(sources.iter().flatten().flat_map(|objects| objects.iter()));
        examine_rollouts(page, &mut all);
        Ok(match failures.first() {
            Some(first) if failures.len() == sources.len() => {
                html! { div.panel-body { (ui::error(first)) } }
            }
            None if all.is_empty() => no_applications(page),
            _ => filtered(route, &names, all),
        })
    });
    let scope =
        route.namespace().map_or("All namespaces".into(), |name| format!("Namespace {name}"));
    let create = html! { a.button href=(route.link(&["editor"])) { (icons::EDIT) "Create" } };
    let body = html! {
        (ui::header(scope, "Applications", create))
        section.panel.app-list aria-label="Applications" { (list) }
        @if failures.len() < sources.len() {
            @for failure in failures { (ui::error(failure)) }
        }
    };
    View { title: "Applications".into(), body }
}

fn no_applications(page: &Page) -> Html {
    let within = page.route.namespace().unwrap_or_default();
    let hint = html! {
        div.stack.tight {
            p { "Apply a manifest, or start a Compose project:" }
            (ui::command(page, Command::new(within, ["apply", "-f", "FILE"])))
            (ui::command(page, Command::new(within, ["compose", "up", "-d"])))
        }
    };
    ui::empty(icons::APPLICATION, "No applications", hint)
}

fn filtered(route: &Route, names: &ProjectNames, mut all: Vec<Rc<Entry>>) -> Html {
    let filter = route.param("filter").to_lowercase();
    let ty = AppType::parse(route.param("type"));
    all.retain(|e| ty.is_none_or(|ty| e.id.ty == ty) && matches(e, names.title(&e.id), &filter));
    let controls = controls(route, &all);
    if let Some((.., tones)) =
        HEALTH_FILTERS.iter().find(|(value, ..)| *value == route.param("health"))
    {
        all.retain(|entry| tones.contains(&entry.health.tone));
    }
    // Only faults change the order, so that a row stays in place during a rollout.
    let rank = |entry: &Entry| entry.health.tone.min(Tone::Progress);
    all.sort_by(|a, b| (rank(a), &a.id).cmp(&(rank(b), &b.id)));
    let (range, paging) = ui::paging(route, all.len(), ROWS_PER_PAGE);
    let reset = route.with(&[("filter", ""), ("type", ""), ("health", "")]);
    html! {
        (controls)
        @if all.is_empty() {
            (ui::empty(icons::SEARCH, "No matching applications", html! { a href=(reset) { "Clear the filters" } }))
        } @else {
            div.table {
                table {
                    thead {
                        tr {
                            th { "Name" }
                            @if route.namespace().is_none() { th.wide-only { "Namespace" } }
                            th { "Health" } th.wide-only { "Ready" } th.wide-only { "Images" } th.wide-only { "Age" }
                        }
                    }
                    tbody { @for entry in &all[range] { (row(route, entry, names.title(&entry.id))) } }
                }
            }
            (paging)
        }
    }
}

fn controls(route: &Route, all: &[Rc<Entry>]) -> Html {
    let choice = |value: &str, label: &str, count: usize| {
        let is_current = route.param("health") == value;
        html! {
            a href=(route.with(&[("health", value), ("page", "")])) aria-current=[is_current.then_some("true")] {
                (label) " " span.muted { (count) }
            }
        }
    };
    html! {
        header {
            form.row.grow data-query {
                (ui::search(route, "filter", "Filter applications"))
                select name="type" aria-label="Type" {
                    option value="" { "All types" }
                    @for ty in AppType::ALL {
                        option value=(ty.word()) selected[ty.word() == route.param("type")] { (ty.title()) }
                    }
                }
            }
            nav.app-choices aria-label="Health" {
                (choice("", "All", all.len()))
                @for (value, label, tones) in HEALTH_FILTERS {
                    (choice(value, label, all.iter().filter(|entry| tones.contains(&entry.health.tone)).count()))
                }
            }
        }
    }
}

fn row(route: &Route, entry: &Entry, title: &str) -> Html {
    let Entry { id, health, images, created } = entry;
    html! {
        tr data-key={ (id.namespace) "/" (id) } {
            td {
                div.app-name.(health.tone.class()) {
                    span.tree-icon { (id.ty.icon()) }
                    div {
                        a href=(id.link(route, "", &[])) { (title) }
                        div.muted { (id.ty.title()) span.narrow-only { " in " (id.namespace) } }
                    }
                }
            }
            @if route.namespace().is_none() { td.wide-only { (id.namespace) } }
            td { (health) }
            td.wide-only { @if health.desired > 0 { (health.ready) "/" (health.desired) } }
            td.wide-only {
                div.row {
                    @for image in images.iter().take(MAX_IMAGES) { (image) }
                    @if images.len() > MAX_IMAGES { span.muted { (counted(images.len() - MAX_IMAGES, "other")) } }
                }
            }
            td.wide-only.muted { @if let Some(created) = created { (ui::age(*created)) } }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{self, MARKUP};
    use serde_json::json;

    fn workload(name: &str, ready: i64, metadata: Value) -> Value {
        let mut object = json!({"metadata": metadata, "status": {"observedGeneration": 1, "readyReplicas": ready},
            "spec": {"template": {"spec": {"containers": [{"image": MARKUP}]}}}});
        object["metadata"]["name"] = name.into();
        object["metadata"]["namespace"] = "shop".into();
        object
    }

    async fn render(url: &str) -> String {
        let page = testing::page(url, |path| {
            let project = || json!({"labels": {"compose.rkube.dev/project": "blog"}});
            let owner = json!({"apiVersion": "batch/v1", "kind": "CronJob", "name": "a", "controller": true});
            let items = match path.split('?').next()?.rsplit('/').next()? {
                "deployments" => vec![
                    workload(MARKUP, 1, json!({})),
                    workload("blog-db", 0, project()),
                    workload("blog-web", 1, project()),
                ],
                "jobs" => vec![workload("nightly-1", 0, json!({"ownerReferences": [owner]}))],
                "pods" => {
                    return Some(json!({"kind": "Status", "code": 403, "reason": "Forbidden"}));
                }
                _ => Vec::new(),
            };
            Some(json!({"items": items}))
        });
        testing::settled(&page, |page| view(page).body).await
    }

    #[tokio::test]
    async fn list_has_one_row_for_each_application_with_faults_first() {
        let html = render("/apps").await;
        let rows = Vec::from_iter(html.split("<tr data-key").skip(1));
        assert_eq!(rows.len(), 2, "{html}");
        assert!(rows[0].contains("/apps/shop/compose/blog") && rows[0].contains("Degraded"));
        assert!(rows[1].contains("&lt;img") && !html.contains("<img"));
        assert!(html.contains("Access denied"));
    }

    #[tokio::test]
    async fn filters_select_rows() {
        for (query, rows) in
            [("filter=COMPOSE+blog", 1), ("health=healthy", 1), ("type=job", 0), ("filter=img", 2)]
        {
            let html = render(&format!("/apps?{query}")).await;
            assert_eq!(html.matches("<tr data-key").count(), rows, "{query}");
        }
    }
}
