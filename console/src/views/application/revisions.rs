//! The tabs with a workload's past: the revisions to which it can be rolled back, and the runs of a CronJob.

use crate::action::{self, Action};
use crate::app::{self, App, AppId, AppType};
use crate::page::Page;
use crate::ui::{self, Tone};
use crate::{diff, icons};
use jiff::Timestamp;
use maud::{Html, html};
use rkube_api::kinds::{self, Kind};
use rkube_api::object::{controller, number, text};
use rkube_why::object::{counted, duration_text, time};
use rkube_wire::diff::Diff;
use serde_json::Value;
use std::cmp::Reverse;
use std::rc::Rc;

const REVISIONS_PER_PAGE: usize = 15;
const RUNS_PER_PAGE: usize = 50;
/// The text of the differences of one revision.
const MAX_DIFF_BYTES: usize = 4000;

const CONTROLLER_REVISION: Kind =
    Kind { name: "ControllerRevision", plural: "controllerrevisions", ..kinds::REPLICA_SET };

/// What a ReplicaSet or a ControllerRevision stores.
#[derive(PartialEq)]
struct Revision {
    owner_uid: String,
    number: i64,
    created: Option<Timestamp>,
    cause: String,
    /// Known only for a ReplicaSet.
    pods: i64,
    template: Value,
}

impl Revision {
    fn new(source: &Value) -> Option<Self> {
        let annotations = &source["metadata"]["annotations"];
        let number_of_set = &annotations["deployment.kubernetes.io/revision"];
        let stored = &source["data"];
        let (revision, workload) = match source["revision"].as_i64() {
            Some(revision) => (revision, stored),
            None => (text(number_of_set).parse().ok()?, source),
        };
        let mut template = workload["spec"]["template"].clone();
        for (parent, generated) in [("", "$patch"), ("/metadata/labels", "pod-template-hash")] {
            if let Some(fields) = template.pointer_mut(parent).and_then(Value::as_object_mut) {
                fields.remove(generated);
            }
        }
        Some(Revision {
            owner_uid: text(&controller(source)?["uid"]).into(),
            number: revision,
            created: time(&source["metadata"]["creationTimestamp"]),
            cause: text(&annotations["kubernetes.io/change-cause"]).into(),
            pods: number(&source["status"]["replicas"]),
            template,
        })
    }
}

pub fn revisions(page: &Page, app: &App) -> Html {
    ui::panel("Revisions", || {
        let is_deployment = app.id.ty == AppType::Deployment;
        let kind = if is_deployment { kinds::REPLICA_SET } else { CONTROLLER_REVISION };
        let path = app::selecting(kind, &app.id.namespace, &app.selector().unwrap_or_default());
        let all = page.watch(&path, |source: Value| Revision::new(&source).map(Rc::new))?;
        let workload = &app.workloads[0];
        let mut all = Vec::from_iter(all.iter().filter(|r| r.owner_uid == workload.uid));
        all.sort_by_key(|revision| Reverse(revision.number));
        let Some(current) = all.first() else {
            return Ok(ui::empty(
                icons::UNDO,
                "No revisions",
                "The controller has not recorded one yet.",
            ));
        };
        let (range, paging) = ui::paging(&page.route, all.len(), REVISIONS_PER_PAGE);
        Ok(html! {
            ul.flush.revisions {
                @for revision in &all[range] {
                    @let is_current = revision.number == current.number;
                    li.stack.tight data-key=(revision.number) {
                        div.row {
                            h3 { "Revision " (revision.number) }
                            @if is_current { (ui::badge(Tone::Ok, "Current")) }
                            span.muted.grow {
                                @if let Some(created) = revision.created { "created " (ui::age(created)) " ago" }
                                @if revision.pods > 0 { " · " (counted(revision.pods, "pod")) }
                            }
                            @if !is_current {
                                @let target = (&workload.object).into();
                                (action::small_button(page, &Action::RollBack { target, revision: revision.number }))
                            }
                        }
                        @if !revision.cause.is_empty() { p { (revision.cause) } }
                        div.row { @for image in app::images(&revision.template) { (image) } }
                        @let changes = Diff::between(&current.template, &revision.template);
                        @if !changes.is_empty() {
                            p.muted { "Rolling back changes these fields of the pod template:" }
                            (diff::fields_within(&changes, MAX_DIFF_BYTES))
                        }
                    }
                }
            }
            (paging)
        })
    })
}

pub fn runs(page: &Page, app: &App) -> Html {
    ui::panel("Runs", || {
        let runs = app.runs(page)?;
        if runs.is_empty() {
            return Ok(ui::empty(icons::CLOCK, "No runs", "This CronJob has no Jobs at present."));
        }
        let (range, paging) = ui::paging(&page.route, runs.len(), RUNS_PER_PAGE);
        Ok(html! {
            div.table {
                table {
                    thead { tr { th { "Job" } th { "Status" } th { "Started" } th { "Duration" } } }
                    tbody {
                        @for run in &runs[range] {
                            @let job = AppId::new(&app.id.namespace, AppType::Job, &run.name);
                            tr data-key=(run.name) {
                                td { a href=(job.link(&page.route, "", &[])) { (run.name) } }
                                td { (run.health) }
                                td { @if let Some(created) = run.created { (ui::clock(created)) } }
                                td {
                                    @if let Some((start, end)) = run.created.zip(run.completed) {
                                        (duration_text(end.duration_since(start)))
                                    }
                                }
                            }
                        }
                    }
                }
            }
            (paging)
        })
    })
}
