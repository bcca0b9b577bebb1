//! The chart: markers for changes and warnings, and a bar for each pod. timeline.js adds the axis and dragging.
//!
//! Positions are percentages, so the server need not know the width.

use super::pods::{Phase, Track};
use super::range::Window;
use crate::events::Event;
use crate::route::Route;
use crate::ui::Tone;
use jiff::Timestamp;
use maud::{Html, html};
use rkube_why::ObjectRef;
use rkube_why::object::{counted, duration_text, joined};
use rkube_wire::history::{Change, History, Origin};
use std::cmp::Reverse;
use std::collections::BTreeMap;

const MAX_WORKLOADS: usize = 10;
const MAX_PODS: usize = 30;
/// Of each workload. A few rollouts would otherwise fill the chart.
const MAX_DELETED_PODS: usize = 3;
/// Markers within one of this many parts of the axis are merged.
const MARKER_SLOTS: f64 = 60.0;
/// The width of the shortest bar, in percent.
const MIN_WIDTH: f64 = 0.25;
/// A click on a marker shows this fraction of the window.
const MARKER_ZOOM: i64 = 10;
const DIAMOND: &str = "M0-6l6 6-6 6-6-6z";
const TRIANGLE: &str = "M0-6l6.5 11h-13z";

const PHASES: [Phase; 6] = [
    Phase::Pending,
    Phase::Running,
    Phase::NotReady,
    Phase::Terminating,
    Phase::Succeeded,
    Phase::Failed,
];

pub struct Chart<'a> {
    pub route: &'a Route,
    pub window: Window,
    pub now: Timestamp,
    pub shows_namespaces: bool,
}

/// The pods of one workload that the chart shows.
struct Group<'a> {
    workload: &'a ObjectRef,
    tracks: Vec<Track<'a>>,
    total: usize,
}

/// The label, the class of the line's pattern, and the color.
fn style(phase: Phase) -> (&'static str, &'static str, Tone) {
    match phase {
        Phase::Pending => ("Pending", "dotted", Tone::Progress),
        Phase::Running => ("Running", "solid", Tone::Ok),
        Phase::NotReady => ("Not ready", "striped", Tone::Warning),
        Phase::Terminating => ("Terminating", "solid faint", Tone::Neutral),
        Phase::Succeeded => ("Succeeded", "thin", Tone::Neutral),
        Phase::Failed => ("Failed", "dashed", Tone::Error),
    }
}

impl Chart<'_> {
    /// `history` supplies the gaps. `changes` and `events` have passed the filter.
    pub fn render(
        &self,
        history: Option<&History>,
        changes: &[&Change],
        events: &[&Event],
        tracks: &[Track],
    ) -> Html {
        let window = self.window;
        let changes = changes.iter().filter(|change| change.origin != Origin::Controller);
        let changes = self.slots(changes.map(|change| (change.time, *change)));
        let warnings = events.iter().filter(|event| event.is_warning);
        let warnings = self.slots(warnings.map(|event| (event.time, *event)));
        let describe =
            |c: &Change| format!("{} {} {}", c.author, c.operation.past_tense(), c.object);
        let groups = choose(tracks, window);
        let shown: usize = groups.iter().map(|group| group.tracks.len()).sum();
        let missing = Vec::from_iter(history.into_iter().flat_map(|history| {
            let before = history.retained_since.map(|start| (window.start, start));
            let gaps = history.gaps.iter().map(|gap| (gap.from, gap.to));
            gaps.chain(before).filter(|(_, end)| *end > window.start)
        }));
        html! {
            div.timeline-chart {
                svg.chart-layer aria-hidden="true" {
                    @for (start, end) in &missing {
                        @let (x1, x2) = self.span(*start, *end);
                        rect.chart-missing x=(percent(x1)) width=(percent(x2 - x1)) height="100%" {}
                    }
                    @for (time, _) in &changes {
                        @let x = percent(window.percent(*time));
                        line.chart-guide x1=(x) x2=(x) y1="14" y2="100%" {}
                    }
                }
                rk-axis.chart-layer data-start=(window.start) data-end=(window.end) aria-hidden="true" {}
                @if history.is_some() {
                    (self.markers("Changes", Tone::Progress, DIAMOND, &changes, describe))
                }
                (self.markers("Warnings", Tone::Warning, TRIANGLE, &warnings, |e| {
                    format!("{} {}", e.reason, e.object)
                }))
                @for group in &groups { (self.group(group)) }
            }
            div.chart-legend {
                @for phase in PHASES {
                    @let (label, pattern, tone) = style(phase);
                    span {
                        svg aria-hidden="true" {
                            line class={ "phase " (pattern) " " (tone.class()) } x2="100%" y1="50%" y2="50%" {}
                        }
                        (label)
                    }
                }
                @if !missing.is_empty() {
                    span { svg aria-hidden="true" { rect.chart-missing width="100%" height="100%" {} } "No history" }
                }
                span.chart-hint {
                    @if shown < tracks.len() {
                        (shown) " of " (tracks.len()) " pods: unhealthy and recently changed ones first. "
                    }
                    "Drag to zoom."
                }
            }
        }
    }

    /// Groups items that are too close for separate markers, under the time of the earliest.
    fn slots<T>(&self, items: impl Iterator<Item = (Timestamp, T)>) -> Vec<(Timestamp, Vec<T>)> {
        // Slots are aligned to the clock, so that a marker keeps its items while the window moves.
        let length = (self.window.seconds() as f64 * 1000.0 / MARKER_SLOTS).max(1.0) as i64;
        let mut slots = BTreeMap::new();
        for (time, item) in items {
            let slot = slots.entry(time.as_millisecond() / length).or_insert((time, Vec::new()));
            slot.0 = slot.0.min(time);
            slot.1.push(item);
        }
        slots.into_values().collect()
    }

    /// The list below the chart has the same information, so screen readers and the keyboard skip the markers.
    fn markers<T>(
        &self,
        label: &str,
        tone: Tone,
        shape: &str,
        slots: &[(Timestamp, Vec<&T>)],
        describe: impl Fn(&T) -> String,
    ) -> Html {
        let seconds = (self.window.seconds() / MARKER_ZOOM).max(10);
        html! {
            div.lane.(tone.class()) data-key=(label) {
                span.lane-label {
                    (label) " " span.muted { (slots.iter().map(|(_, items)| items.len()).sum::<usize>()) }
                }
                svg aria-hidden="true" {
                    @for (time, items) in slots {
                        @let end = time.as_second() + seconds * 2 / 3;
                        a href=(Window::link(self.route, end, seconds, self.now)) tabindex="-1" {
                            title { (joined(items.iter().map(|item| describe(item)))) }
                            svg x=(percent(self.window.percent(*time))) y="50%" { path.chart-marker d=(shape) {} }
                        }
                    }
                }
            }
        }
    }

    fn group(&self, group: &Group) -> Html {
        let workload = group.workload;
        html! {
            div.chart-group role="group" aria-label=(workload) data-key={ (workload.namespace) " " (workload) } {
                div.chart-workload {
                    a href=(super::link(self.route, workload)) { (workload) }
                    span.muted {
                        @if self.shows_namespaces { " in " (workload.namespace) }
                        @if group.tracks.len() < group.total {
                            " · " (group.tracks.len()) " of " (counted(group.total, "pod"))
                        }
                    }
                }
                @for track in &group.tracks { (self.pod(*track)) }
            }
        }
    }

    fn pod(&self, track: Track) -> Html {
        let pod = track.pod;
        let window = self.window;
        let segments = track.segments(window.start, window.end);
        let is_deleted = track.deleted().is_some_and(|time| window.contains(time));
        let describe = |&(start, end, phase): &(Timestamp, Timestamp, Phase)| {
            let label = style(phase).0;
            if window.start < start && end < window.end {
                format!("{label} for {}", duration_text(end.duration_since(start)))
            } else {
                label.to_owned()
            }
        };
        let story = segments.iter().map(describe).chain(is_deleted.then(|| "deleted".into()));
        let story = Vec::from_iter(story).join(", then ");
        html! {
            div.lane.pod.deleted[is_deleted] data-key=(pod.uid) {
                a.lane-label href=(super::link(self.route, &pod.reference())) title=(pod.name) { bdi { (pod.name) } }
                svg role="img" aria-label=(story) {
                    @for segment in &segments {
                        @let (_, pattern, tone) = style(segment.2);
                        @let (x1, x2) = self.span(segment.0, segment.1);
                        line class={ "phase " (pattern) " " (tone.class()) } x1=(percent(x1)) x2=(percent(x2))
                            y1="50%" y2="50%" { title { (describe(segment)) } }
                    }
                }
            }
        }
    }

    fn span(&self, start: Timestamp, end: Timestamp) -> (f64, f64) {
        let start = self.window.percent(start).min(100.0 - MIN_WIDTH);
        (start, self.window.percent(end).max(start + MIN_WIDTH))
    }
}

fn percent(value: f64) -> String {
    format!("{value:.2}%")
}

/// Chooses the pods that are unhealthy or have changed last, and orders them by workload and creation.
fn choose<'a>(tracks: &[Track<'a>], window: Window) -> Vec<Group<'a>> {
    let mut by_workload: BTreeMap<&ObjectRef, Vec<_>> = BTreeMap::new();
    for &track in tracks {
        let phase = track.phase_at(window.end);
        let is_unhealthy = matches!(phase, Phase::Pending | Phase::NotReady | Phase::Failed);
        let changed = track.times().filter(|time| *time <= window.end).max();
        let rank = Reverse((is_unhealthy && track.deleted().is_none(), changed));
        by_workload.entry(&track.pod.workload).or_default().push((rank, track));
    }
    let mut ranked = Vec::from_iter(by_workload);
    ranked.sort_by_cached_key(|(_, tracks)| tracks.iter().map(|(rank, _)| *rank).min());
    ranked.truncate(MAX_WORKLOADS);
    // Small workloads leave their share of the rows to large ones.
    let rows = |share: usize| ranked.iter().map(|(_, all)| all.len().min(share)).sum::<usize>();
    let share = (1..=MAX_PODS).rfind(|share| rows(*share) <= MAX_PODS).unwrap_or(1);
    let mut groups = Vec::from_iter(ranked.into_iter().map(|(workload, mut all)| {
        all.sort_by_key(|(rank, track)| (*rank, &track.pod.name));
        let mut tracks = Vec::from_iter(all.iter().map(|(_, track)| *track));
        let mut deleted = 0;
        tracks.retain(|track| {
            deleted += usize::from(track.deleted().is_some());
            track.deleted().is_none() || deleted <= MAX_DELETED_PODS
        });
        tracks.truncate(share);
        tracks.sort_by_key(|track| (track.pod.created, &track.pod.name));
        Group { workload, tracks, total: all.len() }
    }));
    groups.sort_by_key(|group| (&group.workload.namespace, &group.workload.name));
    groups
}
