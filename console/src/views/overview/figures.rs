//! The row of summary figures.

use super::inventory::Inventory;
use super::load::{Gauge, Load, percent};
use crate::icons::{self, Icon};
use crate::page::Page;
use crate::source::{Loaded, Missing};
use crate::ui::Tone;
use maud::{Html, html};
use rkube_why::object::counted;
use rkube_why::{Report, Severity};
use std::collections::{BTreeMap, BTreeSet, HashSet};

struct Figure {
    value: String,
    /// What follows the value in smaller type.
    unit: String,
    picture: Html,
    note: String,
}

pub fn row(page: &Page, inventory: &Inventory, report: &Loaded<Report>) -> Html {
    let link = |segments: &[&str]| Some(page.route.link(segments));
    let [cpu, memory] = match load(inventory) {
        Ok(load) => load.gauges().map(|gauge| Ok(of_gauge(&gauge))),
        Err(missing) => [Err(missing.clone()), Err(missing)],
    };
    let problems = report.as_deref().map(problems).map_err(Missing::clone);
    html! {
        section.figures aria-label="Summary" {
            (card(icons::WARNING, "Problems", None, problems))
            (card(icons::NODE, "Nodes", link(&["resources", "nodes"]), nodes(inventory)))
            (card(icons::APPLICATION, "Workloads", link(&["apps"]), workloads(inventory, report)))
            (card(icons::POD, "Pods", link(&["resources", "pods"]), pods(inventory)))
            (card(icons::CPU, "CPU", None, cpu))
            (card(icons::MEMORY, "Memory", None, memory))
        }
    }
}

fn card(icon: Icon, label: &str, url: Option<String>, figure: Result<Figure, Missing>) -> Html {
    html! {
        div.figure.panel data-key=(label) {
            div.figure-label { (icon) @if let Some(url) = url { a href=(url) { (label) } } @else { (label) } }
            @match figure {
                Ok(Figure { value, unit, picture, note }) => {
                    div.figure-value { (value) " " span { (unit) } }
                    (picture)
                    div.figure-note { (note) }
                }
                Err(Missing::Failed(error)) => {
                    div.figure-value.muted { "–" }
                    div.figure-note title=(error.unprefixed()) {
                        @if error.is_forbidden() { "Access denied" } @else { "Failed to load" }
                    }
                }
                Err(loading) => (loading),
            }
        }
    }
}

fn count(tones: impl Iterator<Item = Tone>) -> BTreeMap<Tone, usize> {
    let mut counts = BTreeMap::new();
    tones.for_each(|tone| *counts.entry(tone).or_default() += 1);
    counts
}

/// A bar with one segment for each tone. The text around it has the same information.
fn distribution(counts: &BTreeMap<Tone, usize>) -> Html {
    // One faulty object among thousands stays visible.
    let least = counts.values().sum::<usize>() as f64 / 30.0;
    let weight = |count: &usize| (*count as f64).max(least);
    let total = counts.values().map(weight).sum();
    let mut start = 0.0;
    let segments = counts.iter().rev().map(|(tone, count)| {
        let x = start;
        let width = percent(weight(count), total);
        start += width;
        (tone, format!("{x:.1}%"), format!("{width:.1}%"))
    });
    html! {
        svg.distribution aria-hidden="true" {
            @for (tone, x, width) in segments { rect.(tone.class()) x=(x) width=(width) height="6" {} }
        }
    }
}

/// Describes the objects that are not healthy: `2 failing, 1 starting`.
fn note(counts: &BTreeMap<Tone, usize>, words: &[(Tone, &str)], otherwise: &str) -> String {
    let parts =
        words.iter().filter_map(|(tone, word)| Some(format!("{} {word}", counts.get(tone)?)));
    match Vec::from_iter(parts).join(", ") {
        note if note.is_empty() => otherwise.into(),
        note => note,
    }
}

fn readiness(counts: &BTreeMap<Tone, usize>, ready: usize, words: &[(Tone, &str)]) -> Figure {
    let total: usize = counts.values().sum();
    Figure {
        value: ready.to_string(),
        // Long numbers leave no space for the word.
        unit: format!("of {total}{}", if total < 1000 { " ready" } else { "" }),
        picture: distribution(counts),
        note: note(counts, words, if total == 0 { "None yet" } else { "All healthy" }),
    }
}

fn problems(report: &Report) -> Figure {
    let of = |severity| report.findings.iter().filter(|f| f.severity == severity).count();
    let errors = of(Severity::Error);
    let warnings = of(Severity::Warning);
    let mut counts = count(report.findings.iter().map(|f| crate::findings::tone(f.severity)));
    let (value, note) = match (errors + warnings, report.is_conclusive()) {
        (0, false) => ("?".into(), "Inconclusive".into()),
        (0, true) => {
            counts.insert(Tone::Ok, 1);
            ("0".into(), "Nothing is wrong".into())
        }
        (all, _) => {
            let parts = [(errors, "error"), (warnings, "warning")].into_iter();
            let parts =
                parts.filter(|(count, _)| *count > 0).map(|(count, noun)| counted(count, noun));
            (all.to_string(), Vec::from_iter(parts).join(", "))
        }
    };
    Figure { value, unit: String::new(), picture: distribution(&counts), note }
}

fn nodes(inventory: &Inventory) -> Result<Figure, Missing> {
    let nodes = inventory.nodes.clone()?;
    let words = [
        (Tone::Error, "not ready"),
        (Tone::Warning, "under pressure"),
        (Tone::Neutral, "cordoned"),
    ];
    let ready = nodes.iter().filter(|node| node.is_ready).count();
    Ok(readiness(&count(nodes.iter().map(|node| node.tone)), ready, &words))
}

fn workloads(inventory: &Inventory, report: &Loaded<Report>) -> Result<Figure, Missing> {
    // A workload whose rollout fails can have all its replicas.
    let findings = report.iter().flat_map(|report| &report.findings);
    let errors = findings.filter(|finding| finding.severity == Severity::Error);
    let failing = BTreeSet::from_iter(errors.map(|finding| &finding.object));
    let counts =
        count(inventory.workloads()?.into_iter().map(|(object, workload)| match workload.ready {
            ready if ready >= workload.desired && !failing.contains(&object) => Tone::Ok,
            0 => Tone::Error,
            _ => Tone::Warning,
        }));
    let ready = counts.get(&Tone::Ok).copied().unwrap_or(0);
    Ok(readiness(&counts, ready, &[(Tone::Error, "down"), (Tone::Warning, "degraded")]))
}

fn pods(inventory: &Inventory) -> Result<Figure, Missing> {
    let pods = inventory.pods.clone()?;
    // A pod that has completed is not expected to be ready.
    let counts = count(
        pods.iter().filter(|pod| !pod.is_finished || pod.tone == Tone::Error).map(|pod| pod.tone),
    );
    let words = [
        (Tone::Error, "failing"),
        (Tone::Warning, "not ready"),
        (Tone::Progress, "starting"),
        (Tone::Neutral, "terminating"),
    ];
    Ok(readiness(&counts, counts.get(&Tone::Ok).copied().unwrap_or(0), &words))
}

/// The load of the machines whose nodes are ready.
fn load(inventory: &Inventory) -> Result<Load, Missing> {
    let nodes = inventory.nodes.clone()?;
    let ready = nodes.iter().filter(|node| node.is_ready);
    let names: HashSet<&str> = ready.clone().map(|node| node.name.as_str()).collect();
    let machines = BTreeMap::from_iter(ready.map(|node| (&node.machine, node)));
    let used = machines.values().filter_map(|node| inventory.usage_of(&node.name));
    let used = used.reduce(|a, b| a + b);
    let pods = match &inventory.pods {
        Err(missing) if used.is_none() => return Err(missing.clone()),
        pods => pods.as_ref().ok(),
    };
    let requested = pods.map(|pods| {
        pods.iter().filter(|pod| names.contains(&*pod.node)).map(|pod| pod.requests).sum()
    });
    Ok(Load { used, requested, allocatable: machines.values().map(|node| node.allocatable).sum() })
}

fn of_gauge(gauge: &Gauge) -> Figure {
    let (amount, unit) = match gauge.used {
        Some(used) => (used, "used"),
        None => (gauge.requested.unwrap_or(0), "requested"),
    };
    let (part, whole) = gauge.share(amount);
    Figure {
        value: format!("{:.0}%", gauge.percent(amount)),
        unit: unit.into(),
        picture: gauge.meter(),
        note: format!("{part} of {whole}"),
    }
}
