//! The flags that all mutating commands share.

use crate::client::query;
use crate::context::Context;
use crate::error::{Error, Result};
use crate::printers::output::{Format, OutputFlags};
use crate::resource::Info;
use serde_json::Value;
use std::sync::atomic::Ordering;

/// The dry-run strategy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum DryRun {
    /// Make the change.
    #[default]
    None,
    /// Send no write requests.
    Client,
    /// Have the server process the request without persisting it.
    Server,
}

/// The flags of mutating commands.
#[derive(clap::Args, Clone, Debug, Default)]
pub struct ChangeFlags {
    /// Dry run mode: client sends no changes; server runs all checks without persisting
    #[arg(long, value_name = "WHERE", num_args = 0..=1, require_equals = true, default_value = "none", default_missing_value = "client")]
    pub dry_run: DryRun,
    /// Name of the field manager that owns the changed fields
    #[arg(long, value_name = "NAME")]
    pub field_manager: Option<String>,
    #[command(flatten)]
    pub output: OutputFlags,
}

impl ChangeFlags {
    /// The query parameters of a write.
    pub fn query(&self, manager: &str) -> Vec<(&'static str, String)> {
        let manager = self.field_manager.as_deref().unwrap_or(manager);
        let mut pairs = vec![("fieldManager", manager.to_owned())];
        if self.dry_run == DryRun::Server {
            pairs.push(("dryRun", "All".into()));
        }
        pairs
    }

    /// The query string of a write.
    pub fn query_text(&self, manager: &str) -> String {
        query(&self.query(manager))
    }

    /// Prints what was done, or the object if `-o` is set.
    pub fn report(&self, ctx: &Context, info: &Info, object: &Value, done: &str) -> Result<()> {
        let format = self.output.format(true)?;
        let object = self.output.shown(object.clone());
        if matches!(format, Format::Yaml) && ctx.printed_yaml.swap(true, Ordering::Relaxed) {
            ctx.io.line("---");
        }
        match format.render(&object, &info.shown())? {
            Some(text) => ctx.io.print_raw(text),
            None => ctx.io.line(format!("{} {done}{}", info.shown(), self.suffix())),
        }
        Ok(())
    }

    /// The suffix of result messages: ` (dry run)`, ` (server dry run)` or nothing.
    pub fn suffix(&self) -> &'static str {
        match self.dry_run {
            DryRun::None => "",
            DryRun::Client => " (dry run)",
            DryRun::Server => " (server dry run)",
        }
    }
}

/// The `--validate` flag, which controls how unknown fields are handled.
#[derive(clap::Args, Clone, Debug, Default)]
pub struct ValidateFlag {
    /// Handling of unknown and duplicate fields: strict (or true), warn, ignore (or false)
    #[arg(long, value_name = "HOW", num_args = 0..=1, require_equals = true, default_value = "strict", default_missing_value = "strict")]
    validate: String,
}

impl ValidateFlag {
    /// The `fieldValidation` query parameter.
    pub fn pair(&self) -> Result<(&'static str, String)> {
        let value = match self.validate.as_str() {
            "" | "strict" | "true" => "Strict",
            "warn" => "Warn",
            "ignore" | "false" => "Ignore",
            other => {
                return Err(Error::msg(format!(
                    "invalid - validate option {other:?}; must be one of: strict (or true), warn, ignore (or false)"
                )));
            }
        };
        Ok(("fieldValidation", value.into()))
    }
}
