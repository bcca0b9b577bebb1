//! The first tab of an object: problems, details, conditions, contents and events.

use super::{Subject, claim, data, events, node, reveal};
use crate::app::AppId;
use crate::page::Page;
use crate::route::Route;
use crate::ui::{self, Tone};
use crate::views::lists::{self, Table};
use crate::{findings, icons, secret};
use maud::{Html, html};
use rkube_api::meta::LAST_APPLIED;
use rkube_api::object::{list, text};
use rkube_api::text::shortened;
use rkube_cli::client::query;
use rkube_why::ObjectRef;
use rkube_why::object::time;
use serde_json::Value;

/// The limits of labels, annotations and conditions. The YAML has the rest.
const MAX_ITEMS: usize = 50;
const MAX_TEXT_BYTES: usize = 500;

/// `original` is the object without masks.
pub fn panels(page: &Page, subject: &Subject, original: &Value) -> Html {
    let route = &page.route;
    let object = subject.object;
    let conditions = list(&object["status"]["conditions"]);
    let is_secret = secret::is_secret(object);
    html! {
        @if !is_secret { (problems(page, subject)) }
        @if subject.is("Node") { (node::usage(page, object)) }
        @if subject.is("PersistentVolumeClaim") { (claim::panels(page, object)) }
        (super::requests::panel(page, subject))
        div.columns {
            (ui::panel("Details", || Ok(details(route, subject))))
            (ui::panel("Metadata", || Ok(metadata(route, subject))))
        }
        @if is_secret { (reveal::panel(page, subject, original)) }
        @if subject.is("ConfigMap") { (data::config_map(route, object)) }
        @if !conditions.is_empty() { (ui::panel("Conditions", || Ok(condition_table(conditions)))) }
        @if subject.is("Node") { (pods(page, subject.name)) }
        @if !subject.uid().is_empty() && subject.resource.kind != "Event" { (events::panel(page, subject)) }
    }
}

/// What `rkubectl why` finds, or nothing.
fn problems(page: &Page, subject: &Subject) -> Html {
    // Objects that cannot be watched, such as metrics, are computed on request and have no faults.
    if !lists::supports(subject.resource, "watch") {
        return html! {};
    }
    let revision = text(&subject.object["metadata"]["resourceVersion"]);
    findings::panel(page, &[subject.reference()], revision)
}

fn details(route: &Route, subject: &Subject) -> Html {
    let metadata = &subject.object["metadata"];
    let cells =
        subject.row.as_ref().and_then(|row| row.facts(route, subject.namespace, subject.name));
    let when = |value: &Value| {
        time(value).map(|t| html! { (ui::age(t)) " ago " span.muted { "(" (ui::clock(t)) ")" } })
    };
    html! {
        dl.facts.object-facts {
            dt { "Kind" } dd { (subject.resource.kind) " " span.muted { (subject.resource.api_version()) } }
            @if let Some(created) = when(&metadata["creationTimestamp"]) { dt { "Created" } dd { (created) } }
            @if let Some(due) = time(&metadata["deletionTimestamp"]) {
                dt { "Deletion" } dd.toned.warning { "Requested, due at " (ui::clock(due)) }
            }
            @if let Some(cells) = cells { (cells) }
        }
    }
}

fn metadata(route: &Route, subject: &Subject) -> Html {
    let metadata = &subject.object["metadata"];
    let pairs = |field| {
        let pairs = metadata[field].as_object().into_iter().flatten();
        pairs.filter(|(key, _)| *key != LAST_APPLIED).map(|(key, value)| (key, text(value)))
    };
    let labels = pairs("labels").map(|(key, value)| {
        let label = format!("{key}={value}");
        let url = route
            .link_with(&["resources", &subject.resource.qualified()], &[(lists::SELECTOR, &label)]);
        html! { a.chip href=(url) { (label) } }
    });
    let annotations = pairs("annotations").map(|(key, value)| {
        html! { span.annotation.mono { span.muted { (key) ": " } (shortened(value, MAX_TEXT_BYTES)) } }
    });
    let owners = list(&metadata["ownerReferences"]).iter().map(|owner| {
        let [api_version, kind, name] =
            ["apiVersion", "kind", "name"].map(|field| text(&owner[field]).to_owned());
        let owner = ObjectRef { namespace: subject.namespace.into(), api_version, kind, name };
        html! { a href=(route.link_in("objects", &owner)) { (owner.kind) " " (owner.name) } }
    });
    let application = AppId::parent_of(subject.object)
        .map(|app| html! { a href=(app.link(route, "", &[])) { (app.ty.title()) " " (app.name) } });
    let finalizers =
        list(&metadata["finalizers"]).iter().map(|name| html! { span.chip { (text(name)) } });
    let uid = metadata["uid"].as_str().map(|uid| html! { span.mono { (uid) } });
    html! {
        dl.facts.object-facts {
            (fact("Application", application)) (fact("Owner", owners)) (fact("Labels", labels))
            (fact("Annotations", annotations)) (fact("Finalizers", finalizers)) (fact("UID", uid))
        }
    }
}

/// A term with its values, or nothing if there are none.
fn fact(term: &str, values: impl IntoIterator<Item = Html>) -> Html {
    let mut values = values.into_iter().peekable();
    html! {
        @if values.peek().is_some() {
            dt { (term) }
            dd.row { @for value in values.by_ref().take(MAX_ITEMS) { (value) } (more(values.count())) }
        }
    }
}

fn more(omitted: usize) -> Html {
    html! { @if omitted > 0 { span.muted { "and " (omitted) " more in the YAML" } } }
}

fn condition_table(conditions: &[Value]) -> Html {
    let rows = html! {
        @for condition in conditions.iter().take(MAX_ITEMS) {
            @let field = |name: &str| shortened(text(&condition[name]), MAX_TEXT_BYTES);
            tr data-key=(field("type")) {
                td { (field("type")) }
                td { (ui::badge(condition_tone(&field("type"), &field("status")), field("status"))) }
                td { @if let Some(time) = time(&condition["lastTransitionTime"]) { (ui::age(time)) " ago" } }
                td { (field("reason")) }
                td.message { (field("message")) }
            }
        }
        @if conditions.len() > MAX_ITEMS { tr { td colspan="5" { (more(conditions.len() - MAX_ITEMS)) } } }
    };
    let headings = ["Type", "Status", "Changed", "Reason", "Message"];
    html! { div.stacked { (ui::table("Table of conditions", &headings, rows)) } }
}

/// Only a condition's name indicates whether it should be true.
fn condition_tone(name: &str, status: &str) -> Tone {
    const BAD: [&str; 6] = ["Pressure", "Unavailable", "Fail", "Degraded", "Stalled", "Error"];
    const GOOD: [&str; 12] = [
        "Ready",
        "Available",
        "Initialized",
        "Scheduled",
        "Progressing",
        "Complete",
        "Established",
        "Accepted",
        "Programmed",
        "Approved",
        "Synced",
        "Healthy",
    ];
    let has = |parts: &[&str]| parts.iter().any(|part| name.contains(part));
    match (status, has(&BAD) || name.contains("Not"), has(&GOOD)) {
        ("True", true, _) => Tone::Error,
        ("False", true, _) | ("True", _, true) => Tone::Ok,
        ("False", _, true) | ("Unknown", ..) => Tone::Warning,
        _ => Tone::Neutral,
    }
}

fn pods(page: &Page, node: &str) -> Html {
    ui::panel("Pods", || {
        let pods = page.resource("pods")?;
        let path =
            pods.collection(None) + &query(&[("fieldSelector", format!("spec.nodeName={node}"))]);
        let table = Table::watch(page, &pods, &path, true)?.with_usage(page, None);
        Ok(if table.is_empty() {
            ui::empty(icons::POD, "No pods", "No pod is scheduled to this node.")
        } else {
            table.render(&page.route)
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn color_of_a_condition_depends_on_its_name() {
        for (name, status, tone) in [
            ("Ready", "True", Tone::Ok),
            ("Ready", "Unknown", Tone::Warning),
            ("NotReady", "True", Tone::Error),
            ("DiskPressure", "False", Tone::Ok),
            ("NetworkUnavailable", "True", Tone::Error),
            ("Suspended", "False", Tone::Neutral),
        ] {
            assert_eq!(condition_tone(name, status), tone, "{name}={status}");
        }
    }
}
