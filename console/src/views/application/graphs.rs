//! Graphs of the CPU and memory that an application's pods use together, with their requests and limits.

use crate::app::{App, Pod};
use crate::page::Page;
use crate::usage::{self, Series};
use crate::views::graph::{self, Point, Resource};
use maud::{Html, html};
use rkube_api::object::text;
use rkube_api::selector::LabelSelector;
use std::collections::HashSet;
use std::rc::Rc;

pub fn render(page: &Page, app: &App, pods: &[Rc<Pod>]) -> Html {
    let namespace = &app.id.namespace;
    let selector = app.selector();
    let series = match &selector {
        Some(selector) => usage::pods(page, namespace, selector),
        None => usage::pod(page, namespace, &app.id.name),
    };
    let labels = app.workloads[0].value["metadata"]["labels"].as_object().into_iter().flatten();
    let labels = LabelSelector::from_map(labels.map(|(key, value)| (key.as_str(), text(value))));
    let wanted = selector.clone().unwrap_or_else(|| labels.to_string());
    let day = usage::day(page, &[("namespace", namespace.clone()), ("labelSelector", wanted)]);
    graph::panels(page, &series, &day, |resource, series| {
        // Pods that were replaced count, but not those that the selector matches although they belong to another workload.
        let own = HashSet::<&str>::from_iter(pods.iter().map(|pod| pod.name.as_str()));
        let is_running =
            |name: &str| series.latest().is_some_and(|latest| latest.amounts.contains_key(name));
        let counts = |name: &str| own.contains(name) || selector.is_some() && !is_running(name);
        render_one(page, resource, &graph::points(series, &day, counts), (series, pods))
    })
}

fn render_one(
    page: &Page,
    resource: &Resource,
    points: &[Point],
    (series, pods): (&Series, &[Rc<Pod>]),
) -> Html {
    let Resource { of, format, .. } = resource;
    let measured =
        pods.iter().filter_map(|pod| Some((pod, of(*series.latest()?.amounts.get(&pod.name)?))));
    let measured = Vec::from_iter(measured);
    let request = of(measured.iter().map(|(pod, _)| pod.requests).sum());
    let has_limit = measured.iter().all(|(pod, _)| of(pod.limits) > 0);
    let limit = if has_limit { of(measured.iter().map(|(pod, _)| pod.limits).sum()) } else { 0 };
    let note = html! {
        @if measured.len() > 1 {
            "Total of " (measured.len()) " pods."
            // The total would hide one pod that is close to its limit.
            @if let Some((pod, used @ 1..)) = measured.iter().max_by_key(|(_, used)| used) {
                " Highest: " (pod.name) " with " (format(*used))
                @if of(pod.limits) > 0 { ", " (used.saturating_mul(100) / of(pod.limits)) "% of its limit" }
            }
        }
    };
    graph::render(
        &page.route,
        resource,
        points,
        &[("request", "Request", request), ("limit", "Limit", limit)],
        note,
    )
}
