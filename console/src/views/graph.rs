//! Graphs of CPU and memory: the last day from the agents, followed by the samples that the console has seen.

use crate::page::Page;
use crate::route::Route;
use crate::source::Loaded;
use crate::ui;
use crate::usage::{self, Amount, Series};
use jiff::Timestamp;
use maud::{Html, html};
use rkube_why::object::joined;
use rkube_wire::usage::{self as stored, Day};
use std::collections::BTreeMap;

/// The parameter with the label of the longest period to show.
const PERIOD: &str = "period";
const CHOICES: [(&str, i64); 4] =
    [("15m", 900), ("1h", 3600), ("6h", 6 * 3600), ("24h", 24 * 3600)];
/// The periods that the time axis can cover, in seconds.
const PERIODS: [i64; 9] = [120, 240, 600, 900, 3600, 2 * 3600, 6 * 3600, 12 * 3600, 24 * 3600];
/// The line is interrupted between samples that are more seconds apart.
const MAX_GAP: i64 = 90;
/// The height of the plot in its own coordinates. Its width is the period.
const HEIGHT: f64 = 1000.0;

/// A time in seconds, and the usage then.
pub type Point = (i64, Amount);

pub struct Resource {
    title: &'static str,
    pub of: fn(Amount) -> i64,
    pub format: fn(i64) -> String,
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

/// Without a choice, the time axis fits the samples.
fn choice(route: &Route) -> Option<i64> {
    let chosen = CHOICES.into_iter().find(|(label, _)| *label == route.param(PERIOD));
    chosen.map(|(_, period)| period)
}

/// The greatest age of the samples to show, in seconds.
pub fn chosen_period(route: &Route) -> i64 {
    choice(route).unwrap_or(CHOICES[3].1)
}

/// A panel for CPU and one for memory, with the choice of their period.
pub fn panels(
    page: &Page,
    series: &Loaded<Series>,
    day: &Loaded<Day>,
    graph: impl Fn(&Resource, &Series) -> Html,
) -> Html {
    let route = &page.route;
    let choices = html! {
        @for (label, period) in CHOICES {
            a.badge.neutral href=(route.with(&[(PERIOD, label)])) aria-current=[(choice(route) == Some(period)).then_some("true")] { (label) }
        }
    };
    html! {
        @match series {
            Err(missing) if missing.error().is_some() => (usage::missing(missing)),
            _ => {
                div.columns.graphs {
                    @for resource in [CPU, MEMORY] {
                        (ui::panel_with(resource.title, choices.clone(), || Ok(graph(&resource, &*series.clone()?))))
                    }
                }
                @match day {
                    Ok(day) if !day.silent.is_empty() => p.muted { "The earlier usage on " (joined(&day.silent)) " is missing." },
                    Ok(_) => {},
                    Err(missing) => @if let Some(error) = missing.error() { p.muted { "The earlier usage is missing: " (error.unprefixed()) } },
                }
            },
        }
    }
}

pub fn samples(series: &stored::Series) -> impl Iterator<Item = Point> {
    series.samples.iter().zip(0..).map(|((cpu, kib), index)| {
        let time = series.start.saturating_add(index).saturating_mul(60);
        (time, Amount { cpu: (*cpu).into(), memory: i64::from(*kib) * 1024 })
    })
}

/// The totals of the pods or nodes whose names count, the oldest first.
pub fn points(series: &Series, day: &Loaded<Day>, counts: impl Fn(&str) -> bool) -> Vec<Point> {
    let mut totals = BTreeMap::<i64, Amount>::new();
    let stored = day.iter().flat_map(|day| &day.series).filter(|one| counts(&one.pod));
    for (time, amount) in stored.flat_map(samples) {
        totals.entry(time).and_modify(|total| *total = *total + amount).or_insert(amount);
    }
    // A node's clock may be ahead.
    totals.split_off(&series.latest().map_or(0, |latest| latest.time.as_second()));
    let end = totals.last_key_value().map_or(0, |(time, _)| *time);
    for sample in series.samples.iter().filter(|sample| sample.time.as_second() > end) {
        let amounts =
            sample.amounts.iter().filter(|(name, _)| counts(name)).map(|(_, amount)| *amount);
        totals.extend(amounts.reduce(|a, b| a + b).map(|total| (sample.time.as_second(), total)));
    }
    totals.into_iter().collect()
}

fn span_text(seconds: i64) -> String {
    if seconds < 3600 {
        format!("{} min", seconds as f64 / 60.0)
    } else {
        format!("{} h", seconds / 3600)
    }
}

/// The SVG paths of the line and of the area below it.
fn paths(totals: &[(i64, i64)], period: i64, top: i64) -> (String, String) {
    let mut line = String::new();
    let mut area = String::new();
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

/// A mark is a level with its class and label. It is absent if it is 0.
pub fn render(
    route: &Route,
    resource: &Resource,
    points: &[Point],
    marks: &[(&str, &str, i64)],
    note: Html,
) -> Html {
    let Resource { title, of, format, ceiling } = resource;
    let now = Timestamp::now().as_second();
    let totals =
        points.iter().map(|(time, amount)| (now.saturating_sub(*time).max(0), of(*amount)));
    let totals = Vec::from_iter(totals.filter(|(age, _)| *age <= chosen_period(route)));
    let Some(&(peak_age, peak)) = totals.iter().max_by_key(|(_, total)| total) else {
        return html! { p.muted { "No usage was reported in this period." } };
    };
    let current = totals.last().filter(|(age, _)| *age <= MAX_GAP).map_or(0, |(_, total)| *total);
    let top = ceiling(marks.iter().map(|mark| mark.2).fold(peak, i64::max));
    let oldest_age = totals[0].0;
    let fitting = PERIODS.into_iter().find(|period| *period >= oldest_age).unwrap_or(oldest_age);
    let period = choice(route).unwrap_or(fitting);
    let (line, area) = paths(&totals, period, top);
    let level = |value: i64| format!("{:.1}%", 100.0 * (1.0 - value as f64 / top as f64));
    html! {
        div.graph-legend {
            strong { (format(current)) }
            @for (class, label, value) in marks.iter().copied() {
                @if value > 0 { span.(class) { (label) " " (format(value)) } } @else { span { "No " (class) } }
            }
        }
        div.graph {
            svg role="img" aria-label={ (title) " in the last " (span_text(period)) ", at most " (format(peak)) } {
                @for value in [0, top / 2, top] {
                    line x2="100%" y1=(level(value)) y2=(level(value)) {}
                    text x="-8" y=(level(value)) dy="4" text-anchor="end" { (format(value)) }
                }
                @for (x, anchor, age) in [("0", "start", period), ("50%", "middle", period / 2), ("100%", "end", 0)] {
                    text x=(x) y="100%" dy="18" text-anchor=(anchor) {
                        @if age == 0 { "now" } @else { (span_text(age)) " ago" }
                    }
                }
                svg viewBox={ "0 0 " (period) " " (HEIGHT) } preserveAspectRatio="none" {
                    path.area d=(area) {}
                    path.curve d=(line) {}
                }
                @for (class, _, value) in marks.iter().copied() {
                    @if value > 0 { line.(class) x2="100%" y1=(level(value)) y2=(level(value)) {} }
                }
                circle cx="100%" cy=(level(current)) r="3" {}
            }
        }
        p.graph-note.muted {
            "Peak " (format(peak)) " at " (ui::clock(Timestamp::from_second(now - peak_age).unwrap_or_default())) ". " (note)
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

    #[test]
    fn day_precedes_the_newer_samples_of_the_console() {
        let one = |pod: &str, start| stored::Series {
            pod: pod.into(),
            start,
            samples: vec![(1, 0), (2, 0)],
            ..Default::default()
        };
        let day =
            Day { series: vec![one("a", 1), one("b", 2), one("foreign", 1)], silent: Vec::new() };
        let sample = |second| {
            let amounts = [("a".into(), Amount { cpu: 7, memory: 0 })].into();
            usage::Sample { time: Timestamp::from_second(second).unwrap(), amounts }.into()
        };
        let series = Series { samples: [sample(170), sample(190)].into() };
        let points = points(&series, &Ok(day.into()), |name| name != "foreign");
        let cpu = Vec::from_iter(points.iter().map(|(time, amount)| (*time, amount.cpu)));
        assert_eq!(cpu, [(60, 1), (120, 3), (180, 2), (190, 7)]);
    }
}
