//! What a rule returns: the state of an object, and the faults behind it.

use crate::object::ObjectRef;
use crate::quotation::{Quotation, pseudonym};
use crate::remedy::Remedy;
use jiff::Timestamp;
use rkube_wire::diagnostics::ALMOST_FULL_REASON;
use rkube_wire::silences::Subject;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// How serious a finding is. The worst sorts first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Something does not work.
    Error,
    /// Something works only in part, or is likely to fail.
    Warning,
    /// The object is idle on request, for example suspended. Reported only for an object that the user names.
    Info,
}

/// One fault, with its cause and its remedy.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Finding {
    pub severity: Severity,
    /// A stable identifier of the type of fault. docs/reference/findings.md lists the codes.
    pub code: String,
    /// The object that has the fault: the Deployment, not its pod.
    pub object: ObjectRef,
    /// The container, port or reference that has the fault. Findings with equal code, object and part are merged.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub part: String,
    /// What stands for a part that may contain a secret.
    #[serde(skip)]
    pub pseudonym: Option<String>,
    /// One sentence without a final period. The output puts the object before it.
    pub cause: String,
    /// The parts of the cause and of the remedies that repeat a container's settings, a log or a program's output. They
    /// may contain secrets.
    #[serde(skip)]
    pub quotations: Vec<Quotation>,
    pub evidence: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log: Option<Log>,
    /// The preferred remedy, then its alternatives.
    pub remedies: Vec<Remedy>,
    /// The objects that show symptoms of the fault.
    pub affected: Vec<Affected>,
    /// When the fault began, as far as it is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<Timestamp>,
    /// The change that is the likely cause.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub change: Option<Change>,
    /// The tool whose files define the object, and which would revert a direct edit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub managed_by: Option<String>,
}

/// The end of a container's log.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Log {
    pub pod: String,
    pub container: String,
    pub lines: Vec<String>,
}

/// An object that shows a symptom of a fault.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Affected {
    pub object: ObjectRef,
    /// For example `no ready endpoints`. It may be empty.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub symptom: String,
}

/// A write from the cluster's history.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Change {
    pub object: ObjectRef,
    pub user: String,
    pub time: Timestamp,
    /// Such as `changed`. The object follows it.
    pub action: String,
    /// The changed fields, each with its old and new value where the history has them.
    pub fields: Vec<String>,
    /// The command that reverts the change; empty if there is none.
    pub undo: String,
}

impl Finding {
    /// What a silence names.
    pub fn subject(&self) -> Subject {
        let namespace = self.object.namespace.clone();
        Subject { code: self.code.clone(), namespace, object: self.object.to_string() }
    }

    pub fn new(
        severity: Severity,
        code: &'static str,
        object: impl Into<ObjectRef>,
        cause: impl Into<String>,
    ) -> Self {
        Finding {
            severity,
            code: code.into(),
            object: object.into(),
            part: String::new(),
            pseudonym: None,
            cause: cause.into(),
            quotations: Vec::new(),
            evidence: Vec::new(),
            log: None,
            remedies: Vec::new(),
            affected: Vec::new(),
            since: None,
            change: None,
            managed_by: None,
        }
    }

    pub fn error(code: &'static str, on: impl Into<ObjectRef>, cause: impl Into<String>) -> Self {
        Finding::new(Severity::Error, code, on, cause)
    }

    pub fn warning(code: &'static str, on: impl Into<ObjectRef>, cause: impl Into<String>) -> Self {
        Finding::new(Severity::Warning, code, on, cause)
    }

    pub fn info(code: &'static str, on: impl Into<ObjectRef>, cause: impl Into<String>) -> Self {
        Finding::new(Severity::Info, code, on, cause)
    }

    pub fn part(self, part: impl Into<String>) -> Self {
        Finding { part: part.into(), ..self }
    }

    /// Sets a part that may contain a secret. `object` is the finding's object.
    pub fn secret_part(self, object: &Value, part: &str) -> Self {
        Finding { pseudonym: Some(pseudonym(object, part)), ..self.part(part) }
    }

    pub fn since(self, since: Option<Timestamp>) -> Self {
        Finding { since, ..self }
    }

    /// Marks a text as one of the [`Finding::quotations`].
    pub fn quoting(self, text: impl Into<String>) -> Self {
        self.with_quotation(Quotation::new(text.into()))
    }

    fn with_quotation(mut self, quotation: Quotation) -> Self {
        if !quotation.text.is_empty() {
            self.quotations.push(quotation);
        }
        self
    }

    /// Marks the causes in an error message of rkube, which may end with a program's output. Its first clause is rkube's.
    pub fn quoting_causes_in(self, message: &str) -> Self {
        let (_, causes) = message.split_once(": ").unwrap_or_default();
        // A rule may split the message at any semicolon, into a cause and a remedy.
        let clauses = causes.split("; ").map(str::trim);
        clauses.map(Quotation::of_causes).fold(self, Finding::with_quotation)
    }

    /// Replaces the quotations and a secret part.
    pub fn without_quotations(mut self) -> Self {
        let mut quotations = std::mem::take(&mut self.quotations);
        // One may be a part of another.
        quotations.sort_by_key(|quotation| std::cmp::Reverse(quotation.text.len()));
        let actions = self.remedies.iter_mut().map(|remedy| &mut remedy.action);
        for text in [&mut self.cause, &mut self.part].into_iter().chain(actions) {
            for quotation in &quotations {
                *text = quotation.replace_in(text);
            }
        }
        if let Some(pseudonym) = self.pseudonym.take() {
            self.part = pseudonym;
        }
        self
    }

    /// Adds a line of evidence, unless it is empty or present.
    pub fn evidence(mut self, line: impl Into<String>) -> Self {
        let line = line.into();
        if !line.is_empty() && !self.evidence.contains(&line) {
            self.evidence.push(line);
        }
        self
    }

    /// Adds lines of evidence from an iterator or an `Option`.
    pub fn all_evidence(self, lines: impl IntoIterator<Item = String>) -> Self {
        lines.into_iter().fold(self, Finding::evidence)
    }

    /// Adds a remedy, or an `Option` of one.
    pub fn remedy(mut self, remedy: impl Into<Option<Remedy>>) -> Self {
        self.remedies.extend(remedy.into());
        self
    }

    /// Attaches the end of a log, or an `Option` of it.
    pub fn log(self, log: impl Into<Option<Log>>) -> Self {
        Finding { log: log.into(), ..self }
    }

    /// Lowers the severity to a warning if `is_mild`.
    pub fn warning_if(self, is_mild: bool) -> Self {
        let limit = if is_mild { Severity::Warning } else { Severity::Error };
        Finding { severity: self.severity.max(limit), ..self }
    }

    /// The code of an earlier stage of the same fault, which is not reported beside this finding.
    pub(crate) fn supersedes(&self) -> Option<&'static str> {
        (self.code == "VolumeFull").then_some(ALMOST_FULL_REASON)
    }

    /// The codes and the objects of the findings that this one continues, so that their end resolves nothing.
    pub fn continues(&self) -> Vec<(&'static str, ObjectRef)> {
        let own = |code| (code, self.object.clone());
        match self.code.as_str() {
            "VolumeDiverged" => vec![own("VolumeFailedOver")],
            "BackupFailed" => vec![own("BackupOverdue")],
            "BackupsStopped" => vec![own("BackupFailed"), own("BackupOverdue")],
            "NodeUnreachable" | "NodeNotReady" => {
                vec![("MemberUnhealthy", ObjectRef::member(&self.object.name))]
            }
            _ => Vec::new(),
        }
    }

    /// The remedies, followed by the undo of the likely cause.
    pub fn all_remedies(&self) -> impl Iterator<Item = Remedy> {
        let undo = self.change.iter().filter(|change| !change.undo.is_empty());
        let undo = undo.map(|change| Remedy {
            action: "undo that change".into(),
            commands: vec![change.undo.clone()],
        });
        self.remedies.iter().cloned().chain(undo)
    }

    /// Folds the symptom of an object under this finding.
    pub fn affects(mut self, object: impl Into<ObjectRef>, symptom: impl Into<String>) -> Self {
        self.affected.push(Affected { object: object.into(), symptom: symptom.into() });
        self
    }
}

/// The result of examining one object.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Diagnosis {
    /// The state in a few words: `2 of 3 replicas available`.
    pub summary: String,
    /// Facts that are not faults, such as the external address of a Service.
    pub details: Vec<String>,
    /// Whether the object is on its way to the desired state.
    pub in_progress: bool,
    pub findings: Vec<Finding>,
}

impl Diagnosis {
    /// Creates a diagnosis without findings.
    pub fn new(summary: impl Into<String>) -> Self {
        Diagnosis { summary: summary.into(), ..Diagnosis::default() }
    }

    /// Takes over the findings and the progress of an object on which this one depends.
    pub fn absorb(&mut self, other: Diagnosis) {
        self.in_progress |= other.in_progress;
        self.findings.extend(other.findings);
    }
}
