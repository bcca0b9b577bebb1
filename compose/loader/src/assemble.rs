//! Combines the files of a project, and the projects that they include, into one tree.

use crate::context::Context;
use crate::error::Error;
use crate::expand::{check_complete, expand};
use crate::merge::{apply_tags, merge};
use crate::paths::{self, Scope};
use crate::schema::{INCLUDE, PROJECT};
use crate::tree::Node;
use crate::{defaults, dotenv, environment, extends, interpolate, yaml};
use std::path::{Path, PathBuf};

/// The limit on files that include each other.
const MAX_INCLUDE_DEPTH: usize = 32;
/// The top-level keys that `include` imports.
const IMPORTED: [&str; 6] = ["services", "networks", "volumes", "secrets", "configs", "models"];

/// A Compose file that has been parsed.
pub struct Source {
    pub path: PathBuf,
    pub documents: Vec<Node>,
}

pub fn read(context: &mut Context, paths: &[PathBuf]) -> Result<Vec<Source>, Error> {
    let read =
        |path: &PathBuf| Ok(Source { documents: yaml::read(context, path)?, path: path.clone() });
    paths.iter().map(read).collect()
}

/// Merges files in order. Returns `None` if all are empty. `includers` are the files that led to these by `include`.
pub fn assemble(
    context: &mut Context,
    scope: Scope,
    sources: Vec<Source>,
    includers: &[&Path],
) -> Result<Option<Node>, Error> {
    let mut project = None;
    for Source { path, documents } in sources {
        let includers = [includers, &[path.as_path()]].concat();
        for document in documents {
            let document = evaluate(context, scope, document, &includers)?;
            let mut merged = match project {
                Some(earlier) => merge(earlier, document, &PROJECT),
                None => document,
            };
            apply_tags(&mut merged);
            project = Some(merged);
        }
    }
    if let Some(project) = &mut project {
        check_complete(project, &PROJECT, "")?;
        defaults::apply_local(project, scope)?;
        environment::inherit(context, project, scope.environment)?;
    }
    Ok(project)
}

/// Evaluates one document, so that it no longer refers to variables or other Compose files.
fn evaluate(
    context: &mut Context,
    scope: Scope,
    mut document: Node,
    includers: &[&Path],
) -> Result<Node, Error> {
    interpolate::tree(context, &mut document, "", scope.environment)?;
    let mut document = expand(context, scope, document, &PROJECT, "")?;
    if let Some(version) = document.take("version") {
        context.warn(&version.at, "the attribute `version` is obsolete and is ignored");
    }
    let includes = document.items("include").to_vec();
    document.take("include");
    for entry in &includes {
        check_complete(entry, &INCLUDE, "include")?;
        let imported = include(context, scope, entry, includers).map_err(|e| e.or_at(&entry.at))?;
        if let Some(mut imported) = imported {
            imported.fields().retain(|key, _| IMPORTED.contains(&key.as_str()));
            imported.at = document.at.clone();
            document = merge(imported, document, &PROJECT);
        }
    }
    extends::apply(context, &mut document, scope.environment)?;
    Ok(document)
}

/// Loads an included project, which has its own directory and `.env` file.
fn include(
    context: &mut Context,
    scope: Scope,
    entry: &Node,
    includers: &[&Path],
) -> Result<Option<Node>, Error> {
    let paths = |key| entry.items(key).iter().filter_map(Node::as_str).map(PathBuf::from).collect();
    let files: Vec<_> = paths("path");
    let mut env_files: Vec<_> = paths("env_file");
    let Some(first) = files.first() else { return Ok(None) };
    if let Some(repeated) = files.iter().find(|file| includers.contains(&file.as_path())) {
        let chain = includers.iter().copied().chain([repeated.as_path()]);
        let names: Vec<_> = chain.map(|file| context.start_of(file).file).collect();
        return Err(Error::new(format!("include cycle detected: {}", names.join(" -> "))));
    }
    if includers.len() > MAX_INCLUDE_DEPTH {
        return Err(Error::new(format!("includes are nested more than {MAX_INCLUDE_DEPTH} deep")));
    }
    let directory = match entry.text("project_directory") {
        "" => paths::parent(first),
        directory => Path::new(directory),
    };
    if env_files.is_empty() {
        env_files.extend(Some(directory.join(".env")).filter(|file| context.files.is_file(file)));
    }
    context.charge(scope.environment.iter().map(|(name, value)| name.len() + value.len()).sum())?;
    let mut environment = scope.environment.clone();
    dotenv::extend(context, &mut environment, &env_files)?;
    let sources = read(context, &files)?;
    assemble(context, Scope { directory, environment: &environment }, sources, includers)
}
