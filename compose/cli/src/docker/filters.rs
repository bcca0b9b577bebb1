//! `--filter`, and the output of the commands that list.

use crate::commands::logs::parse_time;
use crate::names::short_id;
use crate::table::Columns;
use clap::Args;
use jiff::Timestamp;
use regex::Regex;
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use serde::Serialize;
use std::collections::BTreeMap;

/// One `KEY=VALUE`.
#[derive(Clone, Debug)]
pub struct Filter {
    pub key: String,
    pub value: String,
    /// The value as a regular expression, for the key `name`.
    pattern: Option<Regex>,
}

impl Filter {
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        let (key, value) = text.split_once('=').ok_or("expected KEY=VALUE")?;
        let pattern = (key == "name").then(|| Regex::new(value)).transpose();
        let pattern = pattern.map_err(|_| "expected a regular expression for the name")?;
        Ok(Filter { key: key.into(), value: value.into(), pattern })
    }

    pub fn matches_name(&self, name: &str) -> bool {
        self.pattern.as_ref().is_some_and(|pattern| pattern.is_match(name))
    }

    /// For the value `NAME` or `NAME=VALUE`.
    pub fn matches_labels(&self, labels: &BTreeMap<String, String>) -> bool {
        match self.value.split_once('=') {
            Some((name, value)) => labels.get(name).is_some_and(|actual| actual == value),
            None => labels.contains_key(&self.value),
        }
    }

    pub fn matches_boolean(&self, actual: bool) -> bool {
        matches!(self.value.as_str(), "true" | "1") == actual
    }
}

/// The flags of all commands that list.
#[derive(Args, Debug)]
pub struct ListFlags {
    /// Print only the IDs, or the names of volumes
    #[arg(long, short = 'q')]
    pub quiet: bool,
    /// Condition that the entries must meet; may be repeated
    #[arg(long, short = 'f', value_name = "KEY=VALUE", value_parser = Filter::parse)]
    pub filter: Vec<Filter>,
    /// Output format: table, json, a Go template, or `table` followed by a Go template
    #[arg(long, default_value = "table")]
    pub format: String,
    /// Do not shorten IDs and commands
    #[arg(long)]
    pub no_trunc: bool,
}

impl ListFlags {
    /// Rejects the filters that a command lacks. Ignoring one would select too much, perhaps for a removal.
    pub fn check_filters(&self, keys: &[&str]) -> Result<()> {
        for Filter { key, value, .. } in &self.filter {
            if !keys.contains(&key.as_str()) {
                return Err(Error::msg(format!(
                    "invalid filter {key:?}: expected one of {}",
                    keys.join(", ")
                )));
            }
            if key == "dangling" && !matches!(value.as_str(), "true" | "1" | "false" | "0") {
                return Err(Error::msg(format!(
                    "invalid filter dangling={value}: expected true or false"
                )));
            }
        }
        Ok(())
    }

    /// As in Docker, an entry must match each filter for a label, and one of the filters of each other key.
    pub fn selects(&self, matches: impl Fn(&Filter) -> bool) -> bool {
        self.filter.iter().all(|filter| {
            if filter.key == "label" {
                return matches(filter);
            }
            self.filter.iter().any(|other| other.key == filter.key && matches(other))
        })
    }

    /// An ID, shortened unless `--no-trunc` is given.
    pub fn id(&self, id: &str) -> String {
        if self.no_trunc { id } else { short_id(id) }.to_owned()
    }

    /// Prints rows in the requested format. `--quiet` prints only what `id` returns.
    pub fn print<Row: Default + Serialize>(
        &self,
        ctx: &Context,
        columns: &Columns,
        rows: &[Row],
        id: impl Fn(&Row) -> &str,
    ) -> Result<()> {
        if self.quiet {
            rows.iter().for_each(|row| ctx.io.line(id(row)));
        } else {
            ctx.io.print(columns.render(rows, &self.format)?);
        }
        Ok(())
    }
}

/// A condition of the commands that prune.
#[derive(Clone, Debug)]
enum PruneFilter {
    Until(Timestamp),
    Label(Filter),
    WithoutLabel(Filter),
}

impl PruneFilter {
    fn parse(text: &str) -> Result<Self, String> {
        let filter = Filter::parse(text)?;
        match filter.key.as_str() {
            "until" => parse_time(&filter.value, Timestamp::now())
                .map(Self::Until)
                .map_err(|error| error.unprefixed()),
            "label" => Ok(Self::Label(filter)),
            "label!" => Ok(Self::WithoutLabel(filter)),
            _ => Err("expected until=TIME, label=LABEL or label!=LABEL".into()),
        }
    }
}

/// The flags of the commands that prune.
#[derive(Args, Debug)]
pub struct PruneFlags {
    /// Do not prompt for confirmation
    #[arg(long, short = 'f')]
    force: bool,
    /// Condition for a removal: until=TIME, label=LABEL or label!=LABEL; may be repeated
    #[arg(long, value_name = "KEY=VALUE", value_parser = PruneFilter::parse)]
    filter: Vec<PruneFilter>,
}

impl PruneFlags {
    /// Asks whether the command may remove `what`, unless it is forced.
    pub fn confirm(&self, ctx: &Context, what: &str) -> Result<()> {
        confirm_prune(ctx, self.force, &format!("This removes {what}."))
    }

    pub fn selects(&self, labels: &BTreeMap<String, String>, created: Option<Timestamp>) -> bool {
        self.filter.iter().all(|filter| match filter {
            PruneFilter::Until(until) => created.is_some_and(|created| created < *until),
            PruneFilter::Label(filter) => filter.matches_labels(labels),
            PruneFilter::WithoutLabel(filter) => !filter.matches_labels(labels),
        })
    }

    pub fn has_label_filter(&self) -> bool {
        self.filter.iter().any(|filter| !matches!(filter, PruneFilter::Until(_)))
    }
}

pub fn confirm_prune(ctx: &Context, is_forced: bool, consequence: &str) -> Result<()> {
    if is_forced {
        return Ok(());
    }
    ctx.io.line(consequence);
    if ctx.io.confirm()? {
        Ok(())
    } else {
        Err(Error::msg("nothing was removed; confirm, or pass --force"))
    }
}
