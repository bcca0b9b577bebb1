//! The choice of the range and of the entries, all of which is in the URL.

use super::entries::Filter;
use super::range::{self, MAX_SECONDS, MIN_SECONDS, PRESETS, Window};
use crate::route::Route;
use crate::{icons, ui};
use jiff::Timestamp;
use maud::{Html, html};
use rkube_cli::error::{Error, Result};
use rkube_wire::history::History;
use std::collections::BTreeSet;

/// The values of the parameter `show`, with their labels.
const SELECTIONS: [(&str, &str); 4] = [
    ("all", "Changes and all events"),
    ("important", "Changes and warnings"),
    ("changes", "Only changes"),
    ("warnings", "Only warnings"),
];

/// The value of `show`. A large cluster has too many normal events for the default.
pub fn selection(route: &Route, is_cluster: bool) -> &str {
    match route.param("show") {
        "" if is_cluster => "important",
        "" => "all",
        chosen => chosen,
    }
}

/// Whether each write of a controller is an entry.
pub fn is_unfolded(route: &Route) -> bool {
    !route.param("unfold").is_empty()
}

pub fn filter(route: &Route, selection: &str) -> Result<Filter> {
    let values = SELECTIONS.map(|(value, _)| value);
    if !values.contains(&selection) {
        let values = values.join(", ");
        return Err(Error::msg(format!(
            "invalid show {selection:?} in the URL: expected {values}"
        )));
    }
    Ok(Filter {
        words: route.param("q").split_whitespace().map(str::to_lowercase).collect(),
        author: route.param("author").into(),
        has_changes: selection != "warnings",
        has_warnings: selection != "changes",
        has_normal_events: selection == "all",
        has_heartbeats: is_unfolded(route),
    })
}

pub fn filter_form(route: &Route, selection: &str, history: Option<&History>) -> Html {
    let chosen = route.param("author");
    let changes = history.into_iter().flat_map(|history| &history.changes);
    let mut authors = BTreeSet::from_iter(changes.map(|change| change.author.to_string()));
    authors.extend((!chosen.is_empty()).then(|| chosen.to_owned()));
    html! {
        form.row.timeline-filter data-query role="search" {
            (ui::search(route, "q", "Filter by text"))
            select name="author" aria-label="Author" {
                option value="" { "All authors" }
                @for author in &authors {
                    option value=(author) data-key=(author) selected[author == chosen] { (author) }
                }
            }
            select name="show" aria-label="Entries" {
                @for (value, label) in SELECTIONS { option value=(value) selected[value == selection] { (label) } }
            }
            label {
                input type="checkbox" name="unfold" checked[is_unfolded(route)];
                "Each write of a controller"
            }
        }
    }
}

pub fn presets(route: &Route) -> Html {
    let ends_now = route.param("until").is_empty();
    let current = ends_now.then(|| range::since(route));
    html! {
        nav.segmented aria-label="Range" {
            @for preset in PRESETS {
                a href=(route.with(&[("since", preset), ("until", ""), ("page", "")]))
                    aria-current=[(current == Some(preset)).then_some("true")] { (preset) }
            }
        }
    }
}

/// The period, and the links that do for the keyboard what dragging does.
pub fn navigation(route: &Route, window: Window, now: Timestamp) -> Html {
    let end = window.end.as_second();
    let seconds = window.seconds();
    // A live window keeps its end, and any other its middle.
    let zoomed = |length: i64| {
        if window.is_live { (end, length) } else { (end + (length - seconds) / 2, length) }
    };
    let half = (seconds / 2).max(1);
    let links = [
        (icons::PREVIOUS, "Earlier", true, (end - half, seconds)),
        (icons::ZOOM_OUT, "Zoom out", seconds < MAX_SECONDS, zoomed(seconds * 2)),
        (icons::ZOOM_IN, "Zoom in", seconds > MIN_SECONDS, zoomed(half)),
        (icons::NEXT, "Later", !window.is_live, (end + half, seconds)),
    ];
    html! {
        span.timeline-period {
            @if window.is_live {
                (ui::badge(ui::Tone::Ok, "Live"))
            } @else {
                (ui::clock(window.start)) " – " (ui::clock(window.end))
            }
        }
        nav.segmented aria-label="Move and zoom" {
            @for (icon, label, is_enabled, (end, seconds)) in links {
                a href=[is_enabled.then(|| Window::link(route, end, seconds, now))] title=(label) aria-label=(label)
                    role="link" aria-disabled=[(!is_enabled).then_some("true")] { (icon) }
            }
        }
        (presets(route))
    }
}
