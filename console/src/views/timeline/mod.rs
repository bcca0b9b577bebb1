//! The timeline of the cluster, a namespace, an application or an object: pod phases, changes and events.
//!
//! The history, the pods and the events are separate sources, and the view shows those that the user can read.

mod chart;
mod controls;
mod entries;
mod list;
mod past;
mod pods;
mod range;
mod scope;
#[cfg(test)]
mod tests;

use crate::app::App;
use crate::command::Command;
use crate::events::Event;
use crate::icons;
use crate::page::{Page, View};
use crate::route::{Route, namespace_segment};
use crate::source::{Loaded, Missing};
use crate::ui::{self, Tone};
use crate::watch::Objects;
use chart::Chart;
use entries::Entry;
use jiff::Timestamp;
use list::List;
use maud::{Html, html};
use past::Past;
use pods::{Pod, Track};
use range::{Range, Window};
use rkube_api::kinds;
use rkube_why::ObjectRef;
use rkube_why::object::{counted, time};
use rkube_wire::history::{VERB, at_prefix};
use scope::Scope;
use serde_json::Value;
use std::collections::HashSet;
use std::time::Duration;

const PAGE_ENTRIES: usize = 25;
/// How often a live window is moved.
const CLOCK_INTERVAL: Duration = Duration::from_secs(1);
const CREATION_INTERVAL: Duration = Duration::from_secs(3600);

/// The URL of an object's timeline.
pub fn link(route: &Route, object: &ObjectRef) -> String {
    link_by_name(route, &object.namespace, &object.type_name(), &object.name)
}

/// A link from one timeline to another keeps the range.
fn link_by_name(route: &Route, namespace: &str, resource: &str, name: &str) -> String {
    let namespace = namespace_segment(namespace);
    let object = format!("{namespace}/{resource}/{name}");
    let [since, until] = ["since", "until"].map(|name| (name, route.param(name)));
    route.link_with(&["timeline"], &[("object", &object), since, until])
}

pub fn view(page: &Page) -> View {
    let route = &page.route;
    let scope = match route.param("object") {
        "" => Ok(Scope::timeline(route.namespace())),
        object => Scope::object(page, object),
    };
    let (title, header) = match scope.as_ref().ok().and_then(|scope| scope.objects.first()) {
        Some(object) => {
            let context = html! {
                a href=(route.with(&[("object", ""), ("page", "")])) { "Timeline" }
                @if !object.namespace.is_empty() { " / " (object.namespace) }
            };
            let open =
                html! { a.button href=(route.link_to(object)) { "Open the " (object.kind) } };
            (format!("Timeline of {object}"), ui::header(context, object.to_string(), open))
        }
        None => {
            let context = route.namespace().unwrap_or("All namespaces");
            ("Timeline".into(), ui::header(context, "Timeline", html! {}))
        }
    };
    View { title, body: html! { (header) (ui::loaded(|| content(page, &scope?))) } }
}

/// The timeline of an application.
pub fn tab(page: &Page, app: &App) -> Html {
    ui::loaded(|| content(page, &Scope::application(page, app)?))
}

/// The page's route. If that has no range and the cluster is new, it gets one that is not mostly empty.
fn route_with_range(page: &Page, now: Timestamp) -> Result<Route, Missing> {
    let route = &page.route;
    if !route.param("since").is_empty() || !route.param("until").is_empty() {
        return Ok(route.clone());
    }
    let created = page.poll("creation of the cluster", CREATION_INTERVAL, async |console| {
        // A user who may not read this gets the default range.
        let first = console.http.get(&kinds::NAMESPACE.path("", "default")).await.ok();
        Ok(first.and_then(|namespace| time(&namespace["metadata"]["creationTimestamp"])))
    })?;
    let preset = created.and_then(|created| range::fitting_preset(now.duration_since(created)));
    let fitted = preset.and_then(|since| Route::parse(&route.with(&[("since", since)])));
    Ok(fitted.unwrap_or_else(|| route.clone()))
}

fn content(page: &Page, scope: &Scope) -> Result<Html, Missing> {
    let now = Timestamp::now();
    let route = &route_with_range(page, now)?;
    let range = match Range::parse(route, now) {
        Ok(range) => range,
        Err(error) => {
            return Ok(html! { (ui::error(&error)) div.row { (controls::presets(route)) } });
        }
    };
    let window = range.window(now);
    if window.is_live {
        page.poll("clock", CLOCK_INTERVAL, async |_| Ok(())).ok();
    }
    let selection = controls::selection(route, scope.is_cluster());
    let filter = controls::filter(route, selection)?;

    let past = past::read(page, &scope.subject, range, controls::is_unfolded(route));
    let pods = scope.pods_path.as_ref().map(|path| objects(page, path, window, Pod::new));
    let events = objects(page, &scope.events_path(!filter.has_normal_events), window, Event::new);

    let known = past.as_deref().ok();
    let history = known.map(|past| &*past.history);
    let tracks = tracks(scope, pods.as_ref().and_then(|pods| pods.as_deref().ok()), known, window);
    let related = related(scope, &tracks, known);
    let chosen_events = Vec::from_iter(events.iter().flat_map(|all| all.iter()).filter(|event| {
        window.contains(event.time)
            && (scope.is_timeline()
                || related.contains(&(&*event.object.kind, &*event.object.name)))
            && filter.accepts_event(event)
    }));
    let entries = entries::collect(history, &chosen_events, &tracks, &filter, window);
    let changes = Vec::from_iter(entries.iter().filter_map(|entry| match entry {
        Entry::Change { change, .. } => Some(*change),
        _ => None,
    }));

    let shows_namespaces = scope.is_cluster();
    let chart = ui::panel_with("Activity", controls::navigation(route, window, now), || {
        let chart = Chart { route, window, now, shows_namespaces };
        let since = known.and_then(|past| past.lives_since).filter(|time| *time > window.start);
        Ok(html! {
            (chart.render(history, &changes, &chosen_events, &tracks))
            @if let Some(Err(missing)) = &pods { div.timeline-note { (missing) } }
            @if let Some(since) = since {
                p.timeline-note.muted {
                    "Deleted pods and changes of readiness before " (ui::clock(since))
                    " may be missing. Zoom in to see them."
                }
            }
        })
    });
    let list = ui::panel("Changes and events", || {
        let list = List { page, window, now, shows_namespaces };
        let (shown, paging) = ui::paging(route, entries.len(), PAGE_ENTRIES);
        let is_loading = matches!(past, Err(Missing::Loading));
        Ok(html! {
            div.flush {
                (controls::filter_form(route, selection, history))
                @if let Err(Missing::Failed(error)) = &events { div.timeline-note { (ui::error(error)) } }
                @if is_loading {
                    div.timeline-note { (Missing::Loading) }
                } @else {
                    @if changes.is_empty() && chosen_events.is_empty() {
                        (ui::empty(icons::CLOCK, "Nothing to show", "Choose a longer range or another filter."))
                    }
                    ol.timeline-entries { @for entry in &entries[shown] { (list.entry(entry)) } }
                    (paging)
                }
            }
        })
    });
    Ok(
        html! { (limits(&past)) (chart) (list) @if known.is_some() { (command(page, route, scope)) } },
    )
}

/// A collection at the end of the window, or in the present if the history does not have it.
fn objects<T: Clone + PartialEq + 'static>(
    page: &Page,
    path: &str,
    window: Window,
    project: impl Fn(Value) -> Option<T> + Copy + 'static,
) -> Loaded<Objects<T>> {
    let then = || page.list(&format!("{}{path}", at_prefix(window.end)), project);
    match (!window.is_live).then(then) {
        None | Some(Err(Missing::Failed(_))) => page.watch(path, project),
        Some(objects) => objects,
    }
}

/// The pods that existed during the window.
fn tracks<'a>(
    scope: &Scope,
    pods: Option<&'a Objects<Pod>>,
    past: Option<&'a Past>,
    window: Window,
) -> Vec<Track<'a>> {
    let life = |pod: &Pod| past?.lives.get(&pod.uid);
    let deleted = |track: &Track<'a>| track.life?.deleted.as_ref()?.pod.as_deref();
    let present = pods.into_iter().flat_map(Objects::iter).filter(|pod| scope.includes(pod));
    let present = present.map(|pod| Track { pod, life: life(pod) });
    let gone = past.into_iter().flat_map(|past| past.lives.values()).filter_map(|life| {
        Some(Track { pod: life.deleted.as_ref()?.pod.as_deref()?, life: Some(life) })
    });
    let mut tracks = Vec::from_iter(present.filter(|track| deleted(track).is_none()).chain(gone));
    tracks.retain(|track| {
        (window.is_live || track.pod.created <= window.end)
            && track.deleted().is_none_or(|deleted| deleted >= window.start)
    });
    tracks
}

/// The kinds and names of the objects whose events belong to the timeline of an object or an application.
fn related<'a>(
    scope: &'a Scope,
    tracks: &[Track<'a>],
    past: Option<&'a Past>,
) -> HashSet<(&'a str, &'a str)> {
    if scope.is_timeline() {
        return HashSet::new();
    }
    let owners = tracks.iter().filter_map(|track| track.pod.owner.as_ref());
    let objects = scope.objects.iter().chain(owners).map(|object| (&*object.kind, &*object.name));
    let pods = tracks.iter().map(|track| ("Pod", &*track.pod.name));
    let changes = past.into_iter().flat_map(|past| &past.history.changes);
    objects.chain(pods).chain(changes.map(|c| (&*c.object.kind, &*c.object.name))).collect()
}

/// What the history lacks as a whole.
fn limits(past: &Loaded<Past>) -> Html {
    match past.as_ref().map(|past| &past.history) {
        Err(Missing::Loading) => html! {},
        Err(Missing::Failed(error)) => ui::notice(
            Tone::Neutral,
            html! {
                strong { "Without the history, this page shows only events and the present pods." }
                " A bar lacks all but the last change of readiness."
                "\nFailed to read the history: " (error.unprefixed())
            },
        ),
        Ok(history) => html! {
            @if history.hidden > 0 {
                (ui::notice(Tone::Neutral, format!(
                    "This page omits {}. Reading them takes the verbs get and {VERB} on their resources.",
                    counted(history.hidden, "write"),
                )))
            }
            @if let Some(time) = history.dependents_since {
                (ui::notice(Tone::Neutral, html! {
                    "The objects that it owns or uses have too many writes: some before " (ui::clock(time))
                    " are not included. Zoom in to see them."
                }))
            }
        },
    }
}

/// The command that lists the same changes. A Compose project has that of its namespace.
fn command(page: &Page, route: &Route, scope: &Scope) -> Html {
    let mut arguments = vec!["history".to_owned()];
    match &scope.objects[..] {
        [object] => arguments.push(object.to_string()),
        _ if scope.is_cluster() => arguments.push("-A".into()),
        _ => {}
    }
    for (flag, value) in [("--since", range::since(route)), ("--until", route.param("until"))] {
        if !value.is_empty() {
            arguments.extend([flag.into(), value.into()]);
        }
    }
    arguments.extend(controls::is_unfolded(route).then(|| "--unfold".into()));
    ui::command(page, Command::new(&scope.namespace, arguments))
}
