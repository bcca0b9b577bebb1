//! Tests that keep docs/reference and the examples in the help consistent with the code.
//!
//! The command and settings pages consist of a handwritten introduction, [`MARKER`], and text that
//! is generated from clap's definitions. [`REGENERATE`] rewrites the generated part.

mod commands;
mod examples;
pub mod metrics;

use crate::cli::Cli;
use clap::{Command, CommandFactory};
use std::path::{Path, PathBuf};

const MARKER: &str = "<!-- The rest of this page is generated from the code. -->\n";
const REGENERATE: &str = "UPDATE_REFERENCE=1 cargo test --lib reference";

fn repository() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn page_path(name: &str) -> PathBuf {
    repository().join("docs/reference").join(name)
}

fn rkube() -> Command {
    let mut command = Cli::command().disable_help_subcommand(true);
    command.build();
    command
}

fn rkubectl() -> Command {
    let mut command = rkube_kubectl::cli::command();
    command.build();
    command
}

/// `command` and all its visible descendants, in the order of the help.
fn all_commands(command: &Command) -> Vec<&Command> {
    let visible = command.get_subcommands().filter(|sub| !sub.is_hide_set());
    std::iter::once(command).chain(visible.flat_map(all_commands)).collect()
}

/// The name as the user types it, such as `rkube token create`.
fn full_name(command: &Command) -> &str {
    command.get_bin_name().unwrap_or(command.get_name())
}

fn assert_current(name: &str, generated: &str) {
    let path = page_path(name);
    let page = std::fs::read_to_string(&path).unwrap();
    let (introduction, _) =
        page.split_once(MARKER).unwrap_or_else(|| panic!("{name} lacks the line {MARKER}"));
    let expected = format!("{introduction}{MARKER}{generated}");
    if std::env::var_os("UPDATE_REFERENCE").is_some() {
        std::fs::write(&path, expected).unwrap();
    } else {
        assert!(page == expected, "docs/reference/{name} is out of date; run: {REGENERATE}");
    }
}

#[test]
fn rkube_page_is_current() {
    assert_current("rkube.md", &commands::page(&rkube()));
}

#[test]
fn rkubectl_page_is_current() {
    assert_current("rkubectl.md", &commands::page(&rkubectl()));
}

#[test]
fn settings_page_is_current() {
    assert_current("settings.md", &commands::settings(&rkube()));
}
