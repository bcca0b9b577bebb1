//! The results of the checks, and their text.

use anyhow::{Result, ensure};
use std::fmt;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Severity {
    Ok,
    /// rkube runs, but some feature may fail or be slow.
    Warning,
    /// rkube cannot run.
    Error,
}

/// The result of one check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    pub severity: Severity,
    pub subject: &'static str,
    pub detail: String,
    /// Empty only if nothing is wrong.
    pub remedy: String,
}

impl Finding {
    pub fn ok(subject: &'static str, detail: impl Into<String>) -> Self {
        Finding { severity: Severity::Ok, subject, detail: detail.into(), remedy: String::new() }
    }

    pub(crate) fn warning(
        subject: &'static str,
        detail: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Self {
        Finding { severity: Severity::Warning, remedy: remedy.into(), ..Self::ok(subject, detail) }
    }

    pub(crate) fn error(
        subject: &'static str,
        detail: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Self {
        Finding { severity: Severity::Error, ..Self::warning(subject, detail, remedy) }
    }

    /// An error from a message of the form "CAUSE; REMEDY", which a node reports in its `Ready` condition.
    pub fn from_node_error(subject: &'static str, error: &anyhow::Error) -> Self {
        let message = format!("{error:#}");
        let (cause, remedy) = message.split_once("; ").unwrap_or((&message, "correct that error"));
        Finding::error(subject, cause, remedy)
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let severity = match self.severity {
            Severity::Ok => "ok",
            Severity::Warning => "warning",
            Severity::Error => "error",
        };
        write!(f, "{severity:8} {:11} {}", self.subject, self.detail)?;
        for (index, line) in self.remedy.lines().enumerate() {
            write!(f, "\n{:21}{}{line}", "", if index == 0 { "Remedy: " } else { "" })?;
        }
        Ok(())
    }
}

/// The results of all checks.
pub struct Report(pub Vec<Finding>);

impl Report {
    /// The findings of one severity.
    pub fn of(&self, severity: Severity) -> impl Iterator<Item = &Finding> {
        self.0.iter().filter(move |finding| finding.severity == severity)
    }

    /// Fails with all errors, if there are any. `what` is the subject of "cannot run".
    pub fn ensure_no_errors(&self, what: &str) -> Result<()> {
        let errors: String = self.of(Severity::Error).map(|error| format!("\n{error}")).collect();
        ensure!(errors.is_empty(), "{what} cannot run on this machine:\n{errors}");
        Ok(())
    }

    /// Prints the warnings to standard error.
    pub fn print_warnings(&self) {
        self.of(Severity::Warning).for_each(|warning| eprintln!("{warning}"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_errors_fail_and_each_has_its_remedy() {
        let mut report = Report(vec![Finding::ok("a", "b"), Finding::warning("c", "d", "e")]);
        report.ensure_no_errors("it").unwrap();
        report.0.push(Finding::from_node_error(
            "cgroups",
            &anyhow::anyhow!("none is mounted; mount one; reboot"),
        ));
        assert_eq!(
            report.ensure_no_errors("a node").unwrap_err().to_string(),
            "a node cannot run on this machine:\n\n\
             error    cgroups     none is mounted\n                     Remedy: mount one; reboot"
        );
    }
}
