//! The facts about an application that the tree does not show.

use crate::app::{self, App, AppType, Workload};
use crate::page::Page;
use crate::ui;
use maud::{Html, html};
use rkube_api::kinds;
use rkube_api::object::{list, number, text};
use rkube_why::ObjectRef;
use rkube_why::object::time;
use serde_json::Value;
use std::collections::BTreeSet;

const MAX_IMAGES: usize = 12;

pub fn render(page: &Page, app: &App) -> Html {
    let images = app.workloads.iter().flat_map(|workload| app::images(workload.template()));
    let images = BTreeSet::from_iter(images);
    let created = app.workloads.iter().filter_map(|workload| workload.created()).min();
    html! {
        dl.facts {
            dt { @if images.len() == 1 { "Image" } @else { "Images" } }
            dd.row {
                @for image in images.iter().take(MAX_IMAGES) { (image) }
                @if images.len() > MAX_IMAGES { span.muted { (images.len() - MAX_IMAGES) " more" } }
            }
            @if app.id.ty != AppType::Compose { (of_workload(page, &app.workloads[0])) }
            @if let Some(created) = created { dt { "Created" } dd { (ui::age(created)) " ago" } }
        }
    }
}

fn of_workload(page: &Page, workload: &Workload) -> Html {
    let spec = &workload.value["spec"];
    let status = &workload.value["status"];
    let fact = |label: &str, value: &str| html! { @if !value.is_empty() { dt { (label) } dd { (value) } } };
    html! {
        (fact("Strategy", text(&spec["strategy"]["type"])))
        (fact("Strategy", text(&spec["updateStrategy"]["type"])))
        (fact("Schedule", format!("{} {}", text(&spec["schedule"]), text(&spec["timeZone"])).trim()))
        @if let Some(last) = time(&status["lastScheduleTime"]) { dt { "Last run" } dd { (ui::age(last)) " ago" } }
        @if workload.ty == AppType::Job {
            dt { "Pods" }
            dd { (number(&status["succeeded"])) " succeeded, " (number(&status["failed"])) " failed" }
        }
        @if let Some(node) = spec["nodeName"].as_str() {
            dt { "Node" }
            dd { a href=(page.route.link_to(&ObjectRef::new(kinds::NODE, "", node))) { (node) } }
        }
        (fact("IP", &Vec::from_iter(list(&status["podIPs"]).iter().map(|ip| text(&ip["ip"]))).join(", ")))
        @if let Some(autoscaler) = autoscaler(page, workload) {
            dt { "Autoscaler" }
            dd {
                a href=(page.route.link_to(&autoscaler.object)) { (autoscaler.object.name) }
                " keeps " (autoscaler.min) " to " (autoscaler.max) " replicas"
            }
        }
    }
}

#[derive(Clone, PartialEq)]
struct Autoscaler {
    object: ObjectRef,
    /// The kind and the name of its workload.
    target: [String; 2],
    min: i64,
    max: i64,
}

/// The autoscaler that would undo a manual change of the replicas, if the user may read it.
fn autoscaler(page: &Page, workload: &Workload) -> Option<Autoscaler> {
    if !workload.ty.is_scalable() {
        return None;
    }
    let ObjectRef { namespace, kind, name, .. } = &workload.object;
    let all = page.watch(&kinds::AUTOSCALER.collection(namespace), |autoscaler: Value| {
        let ObjectRef { namespace, name, .. } = (&autoscaler).into();
        let spec = &autoscaler["spec"];
        Some(Autoscaler {
            object: ObjectRef::new(kinds::AUTOSCALER, &namespace, &name),
            target: ["kind", "name"].map(|field| text(&spec["scaleTargetRef"][field]).into()),
            min: spec["minReplicas"].as_i64().unwrap_or(1),
            max: number(&spec["maxReplicas"]),
        })
    });
    all.ok()?.iter().find(|autoscaler| autoscaler.target.each_ref() == [kind, name]).cloned()
}
