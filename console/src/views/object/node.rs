//! The usage of a node, and the pods that used it most.

use crate::page::Page;
use crate::ui;
use crate::usage::{self, Amount, cpu_text, memory_text};
use crate::views::graph;
use jiff::Timestamp;
use maud::{Html, html};
use rkube_api::object::name;
use rkube_api::registry::human_duration;
use rkube_wire::usage::Day;
use serde_json::Value;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// This many pods are listed for their CPU, and as many for their memory.
const MAX_PODS: usize = 8;

pub fn usage(page: &Page, node: &Value) -> Html {
    let series = usage::nodes(page);
    let day = usage::day(page, &[("node", name(node).into())]);
    let allocatable = Amount::of(&node["status"]["allocatable"]);
    let graphs = graph::panels(page, &series, &day, |resource, series| {
        // In the samples of the day, the node has no name.
        let points = graph::points(series, &day, |one| one.is_empty() || one == name(node));
        let marks = [("limit", "Allocatable", (resource.of)(allocatable))];
        graph::render(&page.route, resource, &points, &marks, html! {})
    });
    let since = Timestamp::now().as_second() - graph::chosen_period(&page.route);
    let busiest = day.map(|day| busiest(&day, since)).unwrap_or_default();
    html! { (graphs) @if !busiest.is_empty() { (ui::panel("Busiest pods", || Ok(table(page, &busiest)))) } }
}

#[derive(Debug, Default, PartialEq)]
struct Busy {
    namespace: String,
    pod: String,
    /// In millicores times minutes.
    cpu_time: i64,
    /// The highest values, each with its time in seconds.
    cpu: (i64, i64),
    memory: (i64, i64),
}

/// Includes pods that have ended.
fn busiest(day: &Day, since: i64) -> Vec<Busy> {
    let mut all = BTreeMap::<_, Busy>::new();
    for series in day.series.iter().filter(|series| !series.pod.is_empty()) {
        for (time, amount) in graph::samples(series).filter(|(time, _)| *time >= since) {
            let namespace = &series.namespace;
            let pod = &series.pod;
            let new = || Busy { namespace: namespace.clone(), pod: pod.clone(), ..Busy::default() };
            let busy = all.entry((namespace, pod)).or_insert_with(new);
            busy.cpu_time += amount.cpu;
            busy.cpu = busy.cpu.max((amount.cpu, time));
            busy.memory = busy.memory.max((amount.memory, time));
        }
    }
    let mut all = Vec::from_iter(all.into_values());
    all.sort_by_key(|busy| Reverse(busy.cpu_time));
    all.get_mut(MAX_PODS..).unwrap_or_default().sort_by_key(|busy| Reverse(busy.memory));
    all.truncate(2 * MAX_PODS);
    all
}

fn table(page: &Page, pods: &[Busy]) -> Html {
    let peak = |(value, time), format: fn(i64) -> String| {
        html! { (format(value)) span.muted { " at " (ui::clock(Timestamp::from_second(time).unwrap_or_default())) } }
    };
    let rows = html! {
        @for Busy { namespace, pod, cpu_time, cpu, memory } in pods {
            tr data-key={ (namespace) "/" (pod) } {
                td { a href=(page.route.link(&["apps", namespace, "pod", pod])) { (pod) } }
                td.muted { (namespace) }
                td { (human_duration(cpu_time * 60 / 1000)) }
                td { (peak(*cpu, cpu_text)) }
                td { (peak(*memory, memory_text)) }
            }
        }
    };
    ui::table("Table of pods", &["Pod", "Namespace", "CPU time", "Peak CPU", "Peak memory"], rows)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn pods_are_ranked_by_their_cpu_time_in_the_period() {
        let series = |pod, start, samples| json!({"namespace": "n", "pod": pod, "start": start, "samples": samples});
        let day = json!({"silent": [], "series": [series("", 0, json!([[9000, 1]])),
            series("web", 0, json!([[900, 1], [10, 2], [10, 1]])), series("job", 1, json!([[500, 1]]))]});
        let ranks = |since| {
            let all = busiest(&serde_json::from_value(day.clone()).unwrap(), since);
            Vec::from_iter(all.into_iter().map(|busy| (busy.pod, busy.cpu, busy.memory)))
        };
        assert_eq!(
            ranks(0),
            [("web".into(), (900, 0), (2048, 60)), ("job".into(), (500, 60), (1024, 60))]
        );
        assert_eq!(ranks(60)[0].0, "job");
    }
}
