//! Formats a report as text or JSON that is safe to print on a terminal.

use crate::finding::{Change, Finding, Severity};
use crate::object::{ObjectRef, counted, duration_text, joined};
use crate::remedy::Remedy;
use crate::report::{Hidden, Report, State};
use rkube_api::terminal::{escape, escape_json, printable};
use std::collections::{BTreeMap, BTreeSet};

/// Longer lines are cut, except for commands.
const MAX_LINE_CHARS: usize = 600;

impl Report {
    /// The findings, the state of the objects and what was hidden, in paragraphs.
    pub fn text(&self) -> String {
        let mut page = self.page_of_findings();
        page.states();
        page.text
    }

    /// Only the findings.
    pub fn findings_text(&self) -> String {
        self.page_of_findings().text
    }

    /// One sentence for each group of reads that were forbidden or failed. The text is not escaped.
    pub fn omissions(&self) -> Vec<String> {
        // Operations that differ only in their resource are joined: `list jobs, pods in namespace a`.
        let mut groups = BTreeMap::<(&str, &str), Vec<&str>>::new();
        for hidden in self.hidden.iter().filter(|hidden| hidden.error.is_none()) {
            let (verb, rest) = hidden.operation.split_once(' ').unwrap_or((&hidden.operation, ""));
            let (resource, place) = rest.split_at(rest.find(" in ").unwrap_or(rest.len()));
            groups.entry((verb, place)).or_default().push(resource);
        }
        let groups =
            groups.iter().map(|((verb, place), all)| format!("{verb} {}{place}", all.join(", ")));
        let forbidden = Vec::from_iter(groups).join("; ");
        let forbidden = (!forbidden.is_empty())
            .then(|| format!("Not examined: the user is not permitted to {forbidden}."));
        let failed = self.hidden.iter().filter_map(|Hidden { operation, error, .. }| {
            Some(format!("Not examined: failed to {operation}: {}", error.as_ref()?))
        });
        forbidden.into_iter().chain(failed).collect()
    }

    fn page_of_findings(&self) -> Page<'_> {
        let objects = self.findings.iter().map(|f| &f.object);
        let objects = objects.chain(self.objects.iter().map(|subject| &subject.object));
        let namespaces: BTreeSet<&str> =
            objects.map(|object| object.namespace.as_str()).filter(|n| !n.is_empty()).collect();
        let qualify = self.scope.as_deref() == Some("") || namespaces.len() > 1;
        let mut page = Page { report: self, qualify, text: String::new() };
        self.findings.iter().for_each(|finding| page.finding(finding));
        page
    }

    /// The report as indented JSON.
    pub fn json(&self) -> String {
        escape_json(&format!("{:#}\n", serde_json::json!(self)))
    }
}

struct Page<'a> {
    report: &'a Report,
    /// Whether objects are shown with their namespace.
    qualify: bool,
    text: String,
}

impl Page<'_> {
    fn finding(&mut self, finding: &Finding) {
        let severity = match finding.severity {
            Severity::Error => "error",
            Severity::Warning => "warning",
            Severity::Info => "info",
        };
        self.line(0, &format!("{severity}: {}: {}", self.name(&finding.object), finding.cause));
        finding.evidence.iter().for_each(|line| self.line(1, line));
        if let Some(log) = &finding.log {
            self.line(1, &format!("Log of pod/{}, container {}:", log.pod, log.container));
            log.lines.iter().for_each(|line| self.line(2, &format!("| {line}")));
        }
        self.affected(finding);
        if let Some(change) = &finding.change {
            self.change(change);
        }
        for (i, Remedy { action, commands }) in finding.all_remedies().enumerate() {
            self.line(1, &format!("{}: {action}", if i == 0 { "Fix" } else { "Or" }));
            for command in commands {
                self.text.push_str(&format!("    {}\n", escape(&command)));
            }
        }
        if let Some(manager) = &finding.managed_by {
            let object = &finding.object;
            self.line(1, &format!("Note: {manager} defines {object}; make the change there, or it will be reverted"));
        }
        self.text.push('\n');
    }

    fn affected(&mut self, finding: &Finding) {
        let mut groups = BTreeMap::<(&str, &str), Vec<String>>::new();
        for affected in &finding.affected {
            let object = &affected.object;
            let is_nearby = object.namespace == finding.object.namespace;
            let name = if is_nearby { object.to_string() } else { qualified(object) };
            groups.entry((&object.kind, &affected.symptom)).or_default().push(name);
        }
        let groups = groups.into_iter().map(|((_, symptom), names)| match symptom {
            "" => joined(names),
            symptom => format!("{} ({symptom})", joined(names)),
        });
        if !finding.affected.is_empty() {
            self.line(1, &format!("Affects: {}", Vec::from_iter(groups).join("; ")));
        }
    }

    fn change(&mut self, change: &Change) {
        let Change { object, user, time, action, fields, .. } = change;
        let age = duration_text(self.report.time.duration_since(*time));
        self.line(1, &format!("Likely cause: {user} {action} {object} {age} ago, at {time:.0}"));
        fields.iter().for_each(|field| self.line(2, field));
    }

    fn states(&mut self) {
        let report = self.report;
        for subject in &report.objects {
            let state = match subject.state {
                State::InProgress => " (in progress)",
                State::Healthy | State::Faulty | State::Unknown => "",
            };
            self.line(0, &format!("{}: {}{state}", self.name(&subject.object), subject.summary));
            subject.details.iter().for_each(|line| self.line(1, line));
        }
        let place = match report.scope.as_deref() {
            None => String::new(),
            Some("") => {
                format!(" in the cluster ({} examined)", counted(report.examined, "object"))
            }
            Some(name) => {
                format!(" in namespace {name} ({} examined)", counted(report.examined, "object"))
            }
        };
        let count = |severity| report.findings.iter().filter(|f| f.severity == severity).count();
        if report.has_faults() && report.scope.is_some() {
            let errors = counted(count(Severity::Error), "error");
            self.line(
                0,
                &format!("{errors} and {}{place}.", counted(count(Severity::Warning), "warning")),
            );
        } else if !report.has_faults() && !report.is_conclusive() {
            self.line(0, &format!("The result is inconclusive{place}."));
        } else if report.findings.is_empty() && (report.scope.is_some() || report.examined > 0) {
            let is_final = report.objects.iter().all(|subject| subject.state == State::Healthy);
            self.line(
                0,
                &format!("No problem found{}{place}.", if is_final { "" } else { " so far" }),
            );
        }
        report.omissions().iter().for_each(|line| self.line(0, line));
    }

    fn name(&self, object: &ObjectRef) -> String {
        if self.qualify { qualified(object) } else { object.to_string() }
    }

    fn line(&mut self, depth: usize, text: &str) {
        self.text.push_str(&format!("{}{}\n", "  ".repeat(depth), short_line(text)));
    }
}

/// Untrusted text as one line of bounded length, with its control characters escaped.
pub fn short_line(text: &str) -> String {
    let text = text.trim_end();
    match text.char_indices().nth(MAX_LINE_CHARS) {
        Some((end, _)) => printable(&text[..end]) + "...",
        None => printable(text),
    }
}

fn qualified(object: &ObjectRef) -> String {
    match object.namespace.as_str() {
        "" => object.to_string(),
        namespace => format!("{object} in {namespace}"),
    }
}
