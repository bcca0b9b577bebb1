//! Renders clap's definitions of commands and flags as Markdown.

use super::{all_commands, full_name};
use clap::builder::StyledStr;
use clap::{Arg, ArgAction, Command};
use std::collections::HashMap;

/// The subcommands that accept `--config`.
const CONFIGURABLE: [&str; 3] = ["server", "agent", "up"];

/// One section for each command. A titled group of flags that repeats becomes a link.
pub fn page(root: &Command) -> String {
    let mut page = String::new();
    let mut first_use = HashMap::new();
    for command in all_commands(root) {
        let name = full_name(command);
        let level = if name.split(' ').count() > 2 { "###" } else { "##" };
        let usage = command.clone().render_usage().to_string();
        let usage = usage.trim_start_matches("Usage: ").replace("\n       ", "\n");
        let about = markdown(command.get_about());
        page += &format!("\n{level} {name}\n\n{about}.\n\n```text\n{usage}\n```\n");
        if command.has_subcommands() {
            page += "\n| Command | Description |\n| --- | --- |\n";
        }
        for sub in command.get_subcommands().filter(|sub| !sub.is_hide_set()) {
            page += &format!("| {} | {} |\n", link("", sub), markdown(sub.get_about()));
        }
        let is_own = |arg: &&Arg| name == root.get_name() || !arg.is_global_set();
        let rows = arguments(command).filter(is_own).map(|arg| (arg, flag_row(arg)));
        for (heading, rows) in by_heading(rows) {
            let first = *first_use.entry((heading, rows.clone())).or_insert(command);
            let is_titled = command.get_arguments().any(|a| a.get_help_heading() == Some(heading));
            page += &if is_titled && full_name(first) != name {
                format!("\n**{heading}:** the same flags as for {}.\n", link("", first))
            } else {
                format!("\n| {heading} | Default | Description |\n| --- | --- | --- |\n{rows}")
            };
        }
        if let Some(text) = command.get_after_help().map(ToString::to_string) {
            page += &match text.strip_prefix("Examples:\n  ") {
                Some(lines) => {
                    format!("\nExamples:\n\n```sh\n{}\n```\n", lines.replace("\n  ", "\n"))
                }
                None => format!("\n```text\n{text}\n```\n"),
            };
        }
    }
    page
}

/// Every key of the configuration file, with links to the commands that describe it.
pub fn settings(root: &Command) -> String {
    let commands = CONFIGURABLE.map(|name| root.find_subcommand(name).unwrap());
    let mut keys: Vec<(&Arg, String)> = Vec::new();
    let mut users: HashMap<String, Vec<String>> = HashMap::new();
    for command in commands {
        for arg in arguments(command).filter(|arg| arg.get_id() != "config" && !arg.is_positional())
        {
            let variable = arg.get_env().map(|name| format!("`{}`", name.display()));
            let key = arg.get_long().unwrap();
            let variable = variable.unwrap_or_default();
            let value = match arg.get_action() {
                _ if crate::cli::service_config::is_boolean(arg) => "boolean".into(),
                ArgAction::Append => format!("list of `{}`", value_name(arg)),
                _ => format!("`{}`", value_name(arg)),
            };
            let row = format!("| `{key}` | {value} | {variable} | {} |", default(arg));
            if !users.contains_key(&row) {
                keys.push((arg, row.clone()));
            }
            users.entry(row).or_default().push(link("rkube.md", command));
        }
    }
    let rows = keys.iter().map(|(arg, row)| (*arg, format!("{row} {} |\n", users[row].join(", "))));
    let table = |(heading, rows)| {
        format!(
            "\n### {heading}\n\n| Key | Value | Environment variable | Default | Commands |\n\
             | --- | --- | --- | --- | --- |\n{rows}"
        )
    };
    by_heading(rows).into_iter().map(table).collect()
}

fn arguments(command: &Command) -> impl Iterator<Item = &Arg> {
    let is_builtin = |arg: &Arg| matches!(arg.get_action(), ArgAction::Help | ArgAction::Version);
    command.get_arguments().filter(move |arg| !is_builtin(arg))
}

/// Concatenates the rows of each heading: arguments and options first, hidden flags last.
fn by_heading<'a>(rows: impl Iterator<Item = (&'a Arg, String)>) -> Vec<(&'a str, String)> {
    let mut groups: Vec<((u8, &str), String)> = Vec::new();
    for (arg, row) in rows {
        let key = match arg.get_help_heading() {
            _ if arg.is_positional() => (0, "Arguments"),
            _ if arg.is_hide_set() => (3, "Hidden options"),
            None => (1, "Options"),
            Some(heading) => (2, heading),
        };
        match groups.iter_mut().find(|(known, _)| *known == key) {
            Some((_, rows)) => *rows += &row,
            None => groups.push((key, row)),
        }
    }
    groups.sort_by_key(|((rank, _), _)| *rank);
    groups.into_iter().map(|((_, heading), rows)| (heading, rows)).collect()
}

fn flag_row(arg: &Arg) -> String {
    let values = Vec::from_iter(arg.get_possible_values().into_iter().filter(|v| !v.is_hide_set()));
    let is_boolean = values.iter().map(|value| value.get_name()).eq(["true", "false"]);
    let short = arg.get_short().map(|short| format!("-{short}, ")).unwrap_or_default();
    let syntax = match arg.get_long() {
        None => value_name(arg),
        Some(long) if !arg.get_action().takes_values() => format!("{short}--{long}"),
        Some(long) if !arg.is_require_equals_set() => {
            format!("{short}--{long} {}", value_name(arg))
        }
        Some(long) if is_boolean => format!("{short}--{long}"),
        Some(long) => format!("{short}--{long}[={}]", value_name(arg)),
    };
    let mut sentences = Vec::from_iter(arg.get_help().map(|help| markdown(Some(help))));
    if !values.is_empty() && !is_boolean {
        let values = values.iter().map(|value| match value.get_help() {
            Some(help) => format!("<br>`{}`: {}", value.get_name(), markdown(Some(help))),
            None => format!("<br>`{}`", value.get_name()),
        });
        sentences.push(format!("Values:{}", String::from_iter(values)));
    }
    let mut description = sentences.join(". ");
    if let Some(variable) = arg.get_env() {
        description += &format!("<br>Environment: `{}`", variable.display());
    }
    format!("| `{syntax}` | {} | {description} |\n", default(arg))
}

fn value_name(arg: &Arg) -> String {
    let name = arg.get_value_names().map(|names| names.join(" "));
    name.unwrap_or_else(|| arg.get_id().as_str().to_uppercase()).replace('|', "\\|")
}

/// Only declared defaults appear, so the result does not depend on the machine or its environment.
fn default(arg: &Arg) -> String {
    let values = Vec::from_iter(arg.get_default_values().iter().map(|v| v.to_string_lossy()));
    match &*values.join(",") {
        _ if arg.is_required_set() => "required".into(),
        "" | "false" => String::new(),
        value => format!("`{}`", value.replace('|', "\\|")),
    }
}

fn link(page: &str, command: &Command) -> String {
    let name = full_name(command);
    format!("[`{name}`]({page}#{})", name.replace(' ', "-"))
}

/// Escapes help text for a table cell. Text in backticks is already Markdown.
fn markdown(help: Option<&StyledStr>) -> String {
    let mut text = String::new();
    let mut in_code = false;
    for c in help.map(ToString::to_string).unwrap_or_default().chars() {
        in_code ^= c == '`';
        if c == '|' || (!in_code && "<*[".contains(c)) {
            text.push('\\');
        }
        text.push(c);
    }
    text
}
