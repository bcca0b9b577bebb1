//! Loads the document of one container, and reports its problems by the flags that have caused them.

use super::flags::RunFlags;
use super::translate::Directories;
use crate::project::{self, COMMAND_LINE, Checked};
use rkube_cli::error::{Error, Result};
use rkube_compose_loader::Project;
use rkube_compose_planner::Diagnostic;
use serde_json::Value;

pub struct Loader<'a> {
    pub name: &'a str,
    pub flags: &'a RunFlags,
    pub directories: &'a Directories,
}

impl Loader<'_> {
    /// Parses a document, without the planner's checks.
    pub fn load(&self, document: &Value) -> Result<Project> {
        project::load_document(document, &self.directories.home)?.map_err(|error| {
            let is_in_file =
                error.location.as_ref().is_some_and(|at| !at.file.ends_with(COMMAND_LINE));
            Error::msg(if is_in_file { error.to_string() } else { self.by_flag(&error.message) })
        })
    }

    /// Loads and checks a document. Also returns its warnings.
    pub fn check(&self, document: &Value) -> Result<(Checked, Vec<String>)> {
        let describe = |diagnostic: &Diagnostic| {
            self.by_flag(&format!("{}: {}", diagnostic.key, diagnostic.message))
        };
        let checked = Checked::new(self.load(document)?, &[]).map_err(|rejections| {
            Error::Many(
                rejections.0.iter().map(|rejection| Error::msg(describe(rejection))).collect(),
            )
        })?;
        if !checked.model.services.contains_key(self.name) {
            return Err(Error::msg(
                "there is no Docker daemon whose socket this proxy could read; the built-in proxy replaces it",
            ));
        }
        let without_location = |warning: &String| match warning.split_once(COMMAND_LINE) {
            Some((_, rest)) => {
                rest.split_once(": ").map_or(rest, |(_line, message)| message).to_owned()
            }
            None => warning.clone(),
        };
        let of_loader = checked.project.warnings.iter().map(without_location);
        let warnings = of_loader.chain(checked.warnings.iter().map(describe)).collect();
        Ok((checked, warnings))
    }

    /// Replaces the path of a service's key at the start of a message with its flag.
    fn by_flag(&self, message: &str) -> String {
        let Some(rest) = message.strip_prefix(&format!("services.{}", self.name)) else {
            return message.into();
        };
        let Some((path, problem)) = rest.split_once(": ") else { return message.into() };
        let path = path.trim_start_matches('.');
        let key = path.split(['.', '[']).next().unwrap_or(path);
        let path = if key == "network_mode" { "networks" } else { path };
        match self.flags.origin_of(&path.replace('[', ".")) {
            Some(flag) => format!("{flag} (Compose key {key}): {problem}"),
            None => problem.into(),
        }
    }
}
