//! What a restore or a recovery ends with: what it has restored, and what it has not.

use super::settings;
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_wire::backups::Omission;
use rkube_wire::machine::{RestoreRecord, SettingRules};

#[derive(Default)]
pub struct Report {
    restored: Vec<String>,
    /// What applications need, and do not have.
    failures: Vec<Omission>,
    /// What is left out by design.
    omissions: Vec<Omission>,
    /// What starts only when the user releases it.
    held: Vec<Omission>,
}

impl Report {
    /// `typed` has the user's flags for the members.
    pub fn new(record: &RestoreRecord, rules: &SettingRules, typed: &[String]) -> Self {
        let backup = &record.description;
        let mut omissions = record.changes.omissions.clone();
        omissions.extend(settings::omissions(&backup.settings, rules, typed));
        Report {
            restored: vec![format!("the objects, from {:.0}", backup.created)],
            failures: Vec::new(),
            omissions,
            held: record.changes.held.clone(),
        }
    }

    pub fn restored(&mut self, what: String) {
        self.restored.push(what);
    }

    pub fn failed(&mut self, what: impl Into<String>, why: impl Into<String>) {
        self.failures.push(Omission::new(what, why));
    }

    pub fn has_failures(&self) -> bool {
        !self.failures.is_empty()
    }

    pub fn omitted(&mut self, what: String, why: impl Into<String>) {
        self.omissions.push(Omission::new(what, why));
    }

    /// Prints the report, and fails if anything has failed.
    pub fn finish(self, ctx: &Context) -> Result<()> {
        let lines = |entries: &[Omission]| {
            Vec::from_iter(entries.iter().map(|Omission { what, why }| format!("{what}: {why}")))
        };
        for (heading, lines) in [
            ("Restored", self.restored),
            ("Not restored", lines(&self.omissions)),
            ("Waiting for you", lines(&self.held)),
            ("Failed", lines(&self.failures)),
        ] {
            if !lines.is_empty() {
                ctx.io.line(format!("\n{heading}:\n  {}", lines.join("\n  ")));
            }
        }
        if self.failures.is_empty() {
            return Ok(());
        }
        Err(Error::msg(
            "the cluster runs without what has failed; the same command tries that again",
        ))
    }
}
