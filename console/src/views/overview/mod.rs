//! The overview: summary figures, what is wrong now, and the nodes with their pods.

mod figures;
mod inventory;
mod load;
mod nodes;
#[cfg(test)]
mod tests;

use crate::page::{Page, View};
use crate::source::{Loaded, Missing};
use crate::ui::{self, Tone};
use crate::{findings, icons};
use inventory::Inventory;
use maud::{Html, html};
use rkube_why::Report;
use rkube_why::object::counted;
use rkube_why::remedy::command;
use rkube_why::render::short_line;
use rkube_why::report::Subject;

/// Up to this many nodes fit beside the problems.
const MAX_NODES_BESIDE: usize = 5;
/// How many of the objects that are in progress are named.
const MAX_IN_PROGRESS: usize = 5;

pub fn view(page: &Page) -> View {
    let namespace = page.route.namespace();
    let inventory = Inventory::watch(page);
    // A survey would delay the lists, and each list that arrives would cause another survey.
    let report = if inventory.is_loading() {
        Err(Missing::Loading)
    } else {
        findings::survey(page, namespace, &inventory)
    };
    let is_small =
        !inventory.nodes.as_ref().is_ok_and(|nodes| nodes.items.len() > MAX_NODES_BESIDE);
    let scope = namespace.map_or("All namespaces".into(), |name| format!("Namespace {name}"));
    let body = html! {
        (ui::header(scope, "Overview", html! {}))
        (figures::row(page, &inventory, &report))
        div.overview.beside[is_small] { (problems(page, &report)) (nodes::panel(page, &inventory)) }
    };
    View { title: "Overview".into(), body }
}

fn problems(page: &Page, report: &Loaded<Report>) -> Html {
    let examined = html! {
        @if let Ok(report) = report {
            span.overview-note { (counted(report.examined, "object")) " examined " (ui::age(report.time)) " ago" }
        }
    };
    ui::panel_with("Problems", examined, || {
        let report = report.clone()?;
        // A Job is in progress for as long as it runs, which is no change of the cluster.
        let is_job = |subject: &&Subject| matches!(subject.object.kind.as_str(), "Job" | "CronJob");
        let changing = Vec::from_iter(report.objects.iter().filter(|subject| !is_job(subject)));
        Ok(html! {
            @if report.findings.is_empty() { (verdict(page, &report, changing.is_empty())) }
            (findings::list(page, &report))
            (in_progress(page, &changing))
        })
    })
}

/// What the absence of findings means.
fn verdict(page: &Page, report: &Report, is_settled: bool) -> Html {
    let command = match page.route.namespace() {
        Some(namespace) => command(namespace, "why", &[]),
        None => command("", "why -A", &[]),
    };
    let is_denied = report.hidden.iter().any(|hidden| hidden.essential && hidden.error.is_none());
    let unread = match page.route.namespace() {
        None if is_denied => {
            "The user may not read all namespaces. Choose one at the top of the page."
        }
        _ => "No problem was found, but some pods, workloads or Services could not be read.",
    };
    let (tone, icon, title, hint) = match (report.is_conclusive(), is_settled) {
        (false, _) => (Tone::Warning, icons::WARNING, "The result is inconclusive", unread),
        (true, true) => (
            Tone::Ok,
            icons::CHECK,
            "No problems found",
            "A fault appears here with its cause and its remedy.",
        ),
        (true, false) => (
            Tone::Progress,
            icons::CLOCK,
            "No problems found so far",
            "Some changes are still in progress.",
        ),
    };
    html! {
        div.verdict.flush.(tone.class()) {
            (ui::empty(icon, title, hint))
            (ui::command(page, command))
        }
    }
}

fn in_progress(page: &Page, subjects: &[&Subject]) -> Html {
    html! {
        @if !subjects.is_empty() {
            ul.in-progress.flush aria-label="In progress" {
                @for subject in subjects.iter().take(MAX_IN_PROGRESS) {
                    li {
                        (ui::badge(Tone::Progress, "In progress"))
                        a href=(page.route.link_to(&subject.object)) { (subject.object) }
                        span.muted { (short_line(&subject.summary)) }
                    }
                }
                @if subjects.len() > MAX_IN_PROGRESS {
                    li.muted { "and " (subjects.len() - MAX_IN_PROGRESS) " more" }
                }
            }
        }
    }
}
