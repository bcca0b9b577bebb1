//! The markup of findings. All their text comes from the cluster.

use crate::app::{AppId, AppType};
use crate::page::Page;
use crate::ui::{self, Tone};
use maud::{Html, html};
use rkube_api::terminal::escape;
use rkube_why::finding::{Affected, Change};
use rkube_why::render::short_line;
use rkube_why::{Finding, ObjectRef, Report, Severity};
use std::collections::BTreeMap;

const PAGE_SIZE: usize = 10;
/// Further findings on a page show only their cause at first.
const EXPANDED: usize = 2;
/// The limit on the lines of evidence, and on the remedies, of one finding.
const MAX_LINES: usize = 12;
/// The limit on the lines of affected objects, with those that the user has to unfold.
const MAX_FOLDED_LINES: usize = 200;
/// How many objects with the same namespace, kind and symptom are named.
const MAX_AFFECTED: usize = 3;

pub fn tone(severity: Severity) -> Tone {
    match severity {
        Severity::Error => Tone::Error,
        Severity::Warning => Tone::Warning,
        Severity::Info => Tone::Neutral,
    }
}

/// The findings of a report and what it could not examine, as the body of a panel.
pub fn list(page: &Page, report: &Report) -> Html {
    let (range, paging) = ui::paging_by(&page.route, "findings", report.findings.len(), PAGE_SIZE);
    html! {
        @if !report.findings.is_empty() || !report.hidden.is_empty() {
            div.findings.flush {
                @for (position, item) in report.findings[range].iter().enumerate() {
                    (finding(page, item, position < EXPANDED))
                }
                (omissions(report))
                (paging)
            }
        }
    }
}

/// The reads that were forbidden or failed.
fn omissions(report: &Report) -> Html {
    let lines = report.omissions();
    let is_conclusive = report.is_conclusive();
    html! {
        @if !lines.is_empty() {
            details.omissions data-key=(is_conclusive) open[!is_conclusive] {
                summary { "Some objects could not be examined" }
                ul { @for line in lines.iter().take(MAX_LINES) { li { (short_line(line)) } } (more(lines.len())) }
            }
        }
    }
}

fn more(total: usize) -> Html {
    html! { @if total > MAX_LINES { li.muted { "and " (total - MAX_LINES) " more" } } }
}

fn finding(page: &Page, finding: &Finding, is_expanded: bool) -> Html {
    let Finding { severity, code, object, part, evidence, change, .. } = finding;
    let label = match severity {
        Severity::Error => "Error",
        Severity::Warning => "Warning",
        Severity::Info => "Note",
    };
    let remedies = finding.all_remedies().take(MAX_LINES);
    let key = format!("{code} {} {object} {part}", object.namespace);
    html! {
        article.finding.(tone(*severity).class()) data-key=(key) data-code=(code) {
            header {
                span.finding-icon { (tone(*severity).icon()) }
                h3 { a href=(page.route.link_to(object)) { span { (object.type_name()) "/" } (object.name) } }
                @if !object.namespace.is_empty() && page.route.namespace() != Some(&object.namespace) {
                    span.muted { "in " (object.namespace) }
                }
                span.finding-state {
                    strong.toned { (label) }
                    @if let Some(since) = finding.since { " for " (ui::age(since)) }
                }
            }
            details open[is_expanded] {
                summary { span { (sentence(&finding.cause)) } }
                dl {
                    @if !evidence.is_empty() {
                        dt { "Evidence" }
                        dd { ul {
                            @for line in evidence.iter().take(MAX_LINES) { li { (short_line(line)) } }
                            (more(evidence.len()))
                        } }
                    }
                    @if let Some(log) = &finding.log {
                        dt { "Log" }
                        dd { figure.finding-log {
                            figcaption {
                                "pod/" (short_line(&log.pod)) ", container " (short_line(&log.container)) " · "
                                a href=(AppId::new(&object.namespace, AppType::Pod, &log.pod).link(&page.route, "logs", &[])) { "Whole log" }
                            }
                            pre { @for line in &log.lines { (short_line(line)) "\n" } }
                        } }
                    }
                    @if !finding.affected.is_empty() { dt { "Affects" } dd { (affected(page, finding)) } }
                    @if let Some(change) = change { dt { "Likely cause" } dd { (likely_cause(page, change)) } }
                    @for (position, remedy) in remedies.enumerate() {
                        dt.remedy[position == 0] { @if position == 0 { "Fix" } @else { "Or" } }
                        dd {
                            p.sentence { (sentence(&remedy.action)) }
                            @for command in &remedy.commands { (ui::command(page, escape(command))) }
                        }
                    }
                    @if let Some(manager) = &finding.managed_by {
                        dt { "Note" }
                        dd { "Make the change in " (short_line(manager)) ", which would otherwise revert it" }
                    }
                }
            }
        }
    }
}

/// Shows the parts between backticks as code.
fn sentence(text: &str) -> Html {
    let is_balanced = text.matches('`').count().is_multiple_of(2);
    html! {
        @if is_balanced {
            @for (index, part) in text.split('`').enumerate() {
                @if index % 2 == 1 { code { (short_line(part)) } } @else { (short_line(part)) }
            }
        } @else { (short_line(text)) }
    }
}

fn link(page: &Page, object: &ObjectRef) -> Html {
    html! { a href=(page.route.link_to(object)) { (object) } }
}

fn affected(page: &Page, finding: &Finding) -> Html {
    let mut groups = BTreeMap::<(&str, &str, &str), Vec<&ObjectRef>>::new();
    for Affected { object, symptom } in &finding.affected {
        groups.entry((&object.namespace, &object.kind, symptom)).or_default().push(object);
    }
    let lines = Vec::from_iter(groups.iter().take(MAX_FOLDED_LINES).map(|((namespace, _, symptom), objects)| html! {
        li {
            @for (position, object) in objects.iter().take(MAX_AFFECTED).enumerate() {
                @if position > 0 { ", " }
                (link(page, object))
            }
            @if objects.len() > MAX_AFFECTED { " and " (objects.len() - MAX_AFFECTED) " more" }
            @if *namespace != finding.object.namespace && !namespace.is_empty() { " in " (namespace) }
            @if !symptom.is_empty() { span.muted { " (" (short_line(symptom)) ")" } }
        }
    }));
    let (shown, folded) = lines.split_at(lines.len().min(MAX_LINES));
    html! {
        ul { @for line in shown { (line) } }
        @if !folded.is_empty() {
            details {
                summary.muted { "and " (groups.len() - shown.len()) " more" }
                ul {
                    @for line in folded { (line) }
                    @if groups.len() > lines.len() { li.muted { "and " (groups.len() - lines.len()) " more" } }
                }
            }
        }
    }
}

fn likely_cause(page: &Page, change: &Change) -> Html {
    html! {
        p {
            strong { (short_line(&change.user)) } " " (change.action) " " (link(page, &change.object)) " "
            (ui::age(change.time)) " ago"
        }
        @if !change.fields.is_empty() { pre { @for field in &change.fields { (short_line(field)) "\n" } } }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{self, MARKUP};
    use rkube_why::Remedy;
    use rkube_why::finding::Log;
    use rkube_why::report::Hidden;

    #[tokio::test]
    async fn untrusted_text_stays_text() {
        let text = || format!("{MARKUP}\u{1b}");
        let name = || MARKUP.to_owned();
        let object =
            ObjectRef { namespace: name(), api_version: name(), kind: name(), name: name() };
        let mut finding = Finding::error(MARKUP, &object, text())
            .part(name())
            .evidence(text())
            .log(Log { pod: text(), container: text(), lines: vec![text()] })
            .affects(&object, text())
            .remedy(Remedy { action: text(), commands: vec![text()] });
        finding.managed_by = Some(text());
        let time = Default::default();
        let fields = vec![text()];
        finding.change =
            Some(Change { object, user: text(), time, action: name(), fields, undo: text() });
        let hidden = vec![Hidden { operation: text(), error: Some(text()), essential: true }];
        let report = Report { findings: vec![finding], hidden, ..Report::default() };
        let html = list(&testing::page("/", |_| None), &report).into_string();
        assert!(!html.contains("<img") && !html.contains('\u{1b}'), "{html}");
        assert_eq!(html.matches(r"&lt;img src=x&gt;\u{1b}").count(), 14, "{html}");
    }

    #[tokio::test]
    async fn many_findings_are_paged() {
        let pod =
            |index: usize| ObjectRef::new(rkube_api::kinds::POD, "shop", &format!("p{index}"));
        let finding = |index| {
            (0..500)
                .fold(Finding::error("Code", pod(index), ""), |f, i| f.affects(pod(i + 100), ""))
        };
        let report = Report { findings: (0..25).map(finding).collect(), ..Report::default() };
        let html = list(&testing::page("/?findings=3", |_| None), &report).into_string();
        assert_eq!(html.matches("<article").count(), 5);
        assert!(
            html.contains(r#"href="/apps/shop/pod/p24""#) && html.contains("and 497 more"),
            "{html}"
        );
    }
}
