//! Graphs of the CPU and memory that an application's pods use together, with their requests and limits.

use crate::app::{App, Pod};
use crate::page::Page;
use crate::ui;
use crate::usage::{self, Amount, Series};
use maud::{Markup, html};
use std::collections::HashSet;
use std::rc::Rc;

/// The periods that the time axis can cover, in seconds.
const PERIODS: [i64; 4] = [120, 240, 600, 900];
/// The line is interrupted between samples that are more seconds apart.
const MAX_GAP: i64 = 6 * usage::INTERVAL.as_secs() as i64;
/// With fewer samples, a note explains why the graph is almost empty.
const FEW_SAMPLES: usize = 3;
/// The height of the plot in its own coordinates. Its width is the period.
const HEIGHT: f64 = 1000.0;

struct Resource {
    title: &'static str,
    of: fn(Amount) -> i64,
    format: fn(i64) -> String,
    /// The upper end of an axis that includes a value. Half of it is a round number too.
    ceiling: fn(i64) -> i64,
}

const CPU: Resource = Resource {
    title: "CPU",
    of: |amount| amount.cpu,
    format: usage::cpu_text,
    ceiling: decimal_ceiling,
};
const MEMORY: Resource = Resource {
    title: "Memory",
    of: |amount| amount.memory,
    format: usage::memory_text,
    ceiling: binary_ceiling,
};

fn decimal_ceiling(value: i64) -> i64 {
    let mut steps = (1..18).flat_map(|power| [1, 2, 4, 6].map(|step| step * 10_i64.pow(power)));
    steps.find(|step| *step > value).unwrap_or(i64::MAX)
}

fn binary_ceiling(value: i64) -> i64 {
    let mut steps = (19..61).flat_map(|power| [2, 3].map(|step: i64| step << power));
    steps.find(|step| *step > value).unwrap_or(i64::MAX)
}

pub fn render(page: &Page, app: &App, pods: &[Rc<Pod>]) -> Markup {
    let series = match app.selector() {
        Some(selector) => usage::pods(page, &app.id.namespace, &selector),
        None => usage::pod(page, &app.id.namespace, &app.id.name),
    };
    html! {
        @match &series {
            Err(missing) if missing.error().is_some() => (usage::missing(missing)),
            _ => div.columns {
                @for resource in [CPU, MEMORY] {
                    (ui::panel(resource.title, || Ok(graph(&resource, &*series.clone()?, pods))))
                }
            },
        }
    }
}

/// The totals of a series, by seconds before its latest sample.
fn totals(resource: &Resource, series: &Series, pods: &[Rc<Pod>]) -> Vec<(i64, i64)> {
    let Some(latest) = series.latest() else { return Vec::new() };
    // Pods that were replaced count, but not those that the selector matches although they belong to another workload.
    let own = HashSet::<&String>::from_iter(pods.iter().map(|pod| &pod.name));
    let is_foreign = |name| latest.amounts.contains_key(name) && !own.contains(name);
    let samples = series.samples.iter().filter(|sample| !sample.amounts.is_empty());
    Vec::from_iter(samples.map(|sample| {
        let amounts = sample.amounts.iter().filter(|(name, _)| !is_foreign(*name));
        let total = (resource.of)(amounts.map(|(_, amount)| *amount).sum());
        (latest.time.duration_since(sample.time).as_secs(), total)
    }))
}

/// The SVG paths of the line and of the area below it.
fn paths(totals: &[(i64, i64)], period: i64, top: i64) -> (String, String) {
    let (mut line, mut area) = (String::new(), String::new());
    for run in totals.chunk_by(|earlier, later| earlier.0 - later.0 <= MAX_GAP) {
        let y = |value: i64| (HEIGHT * (1.0 - value as f64 / top as f64)).round();
        let points = run.iter().map(|(age, value)| format!("{} {}", period - age, y(*value)));
        let points = Vec::from_iter(points).join("L");
        // A segment without length shows a single sample as a dot.
        line += &format!("M{points}h0");
        area += &format!("M{points}V{HEIGHT}H{}z", period - run[0].0);
    }
    (line, area)
}

fn graph(resource: &Resource, series: &Series, pods: &[Rc<Pod>]) -> Markup {
    let Resource { title, of, format, ceiling } = resource;
    let totals = totals(resource, series, pods);
    let Some((oldest, _)) = totals.first() else {
        return html! { p.muted { "No pod reports its usage at present." } };
    };
    let measured =
        pods.iter().filter_map(|pod| Some((pod, of(*series.latest()?.amounts.get(&pod.name)?))));
    let measured = Vec::from_iter(measured);
    let request = of(measured.iter().map(|(pod, _)| pod.requests).sum());
    let has_limit = measured.iter().all(|(pod, _)| of(pod.limits) > 0);
    let limit = if has_limit { of(measured.iter().map(|(pod, _)| pod.limits).sum()) } else { 0 };
    let current = totals.last().filter(|(age, _)| *age == 0).map_or(0, |(_, total)| *total);
    let peak = totals.iter().map(|(_, total)| *total).max().unwrap_or_default();
    let top = ceiling(peak.max(request).max(limit));
    let period = PERIODS.into_iter().find(|period| period >= oldest).unwrap_or(*oldest);
    let (line, area) = paths(&totals, period, top);
    let level = |value: i64| format!("{:.1}%", 100.0 * (1.0 - value as f64 / top as f64));
    let marks = [("request", "Request", request), ("limit", "Limit", limit)];
    html! {
        div.graph-legend {
            strong { (format(current)) }
            @for (class, label, value) in marks {
                @if value > 0 { span.(class) { (label) " " (format(value)) } } @else { span { "No " (class) } }
            }
        }
        div.graph {
            svg role="img" aria-label={ (title) " in the last " (period / 60) " minutes, at most " (format(peak)) } {
                @for value in [0, top / 2, top] {
                    line x2="100%" y1=(level(value)) y2=(level(value)) {}
                    text x="-8" y=(level(value)) dy="4" text-anchor="end" { (format(value)) }
                }
                @for (x, anchor, age) in [("0", "start", period), ("50%", "middle", period / 2), ("100%", "end", 0)] {
                    text x=(x) y="100%" dy="18" text-anchor=(anchor) {
                        @if age == 0 { "now" } @else { (age as f64 / 60.0) " min ago" }
                    }
                }
                svg viewBox={ "0 0 " (period) " " (HEIGHT) } preserveAspectRatio="none" {
                    path.area d=(area) {}
                    path.curve d=(line) {}
                }
                @for (class, _, value) in marks {
                    @if value > 0 { line.(class) x2="100%" y1=(level(value)) y2=(level(value)) {} }
                }
                circle cx="100%" cy=(level(current)) r="3" {}
            }
        }
        p.graph-note.muted {
            @if totals.len() < FEW_SAMPLES {
                "Measured every " (usage::INTERVAL.as_secs()) " seconds while this page is open."
            } @else if measured.len() > 1 {
                "Total of " (measured.len()) " pods."
                // The total would hide one pod that is close to its limit.
                @if let Some((pod, used @ 1..)) = measured.iter().max_by_key(|(_, used)| used) {
                    " Highest: " (pod.name) " with " (format(*used))
                    @if of(pod.limits) > 0 { ", " (used.saturating_mul(100) / of(pod.limits)) "% of its limit" }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn axis_ends_at_a_round_number_above_the_value() {
        assert_eq!([0, 10, 450, 1000].map(decimal_ceiling), [10, 20, 600, 2000]);
        assert_eq!([0, 64 << 20, 100 << 20].map(binary_ceiling), [1 << 20, 96 << 20, 128 << 20]);
        assert_eq!([decimal_ceiling(i64::MAX), binary_ceiling(i64::MAX)], [i64::MAX; 2]);
    }

    #[test]
    fn line_is_interrupted_where_samples_are_missing() {
        let (line, area) = paths(&[(100, 0), (95, 5), (0, 10)], 120, 10);
        assert_eq!(line, "M20 1000L25 500h0M120 0h0");
        assert_eq!(area, "M20 1000L25 500V1000H20zM120 0V1000H120z");
    }
}
