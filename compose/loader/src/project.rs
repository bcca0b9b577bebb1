//! The entry points, and the project that they produce.

use crate::context::Context;
use crate::error::{Error, Location, suggestion};
use crate::files::{Entry, Files, Memory};
use crate::paths::Scope;
use crate::render::{escape_dollars, render};
use crate::schema::{PROJECT, SERVICE};
use crate::tree::{Kind, Map, Node};
use crate::{assemble, check, defaults, discover, environment, expand};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::path::{Path, PathBuf};

/// What the command line and the process contribute. Relative paths start at `working_dir`.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// `-f`, where `-` is standard input.
    pub files: Vec<PathBuf>,
    /// `-p`
    pub project_name: Option<String>,
    /// `--project-directory`
    pub project_directory: Option<PathBuf>,
    /// `--env-file`
    pub env_files: Vec<PathBuf>,
    /// `--profile`, where `*` activates all profiles.
    pub profiles: Vec<String>,
    /// The services named on the command line. They must exist, and their profiles are activated. Other services stay
    /// in the project.
    pub services: Vec<String>,
    /// Whether an `env_file` that cannot be read fails only [`Project::require_environment`].
    pub defers_env_files: bool,
    /// The variables of the process.
    pub environment: BTreeMap<String, String>,
    /// The absolute path of the working directory.
    pub working_dir: PathBuf,
}

/// A loaded project.
#[derive(Clone, Debug)]
pub struct Project {
    pub name: String,
    /// The directory at which relative paths start.
    pub directory: PathBuf,
    /// The Compose files in the order of merging, without those that they include or extend.
    pub files: Vec<PathBuf>,
    /// The output of `docker compose config --format json`, except that `$` is not doubled. It has the active services
    /// and the resources that those use.
    pub model: Value,
    /// Messages for the user, each with its file and line.
    pub warnings: Vec<String>,
    /// The variables of the process and of `.env`.
    pub environment: BTreeMap<String, String>,
    /// The services of inactive profiles, in the shape of `model`. Their `env_file` has not been read.
    pub disabled_services: BTreeMap<String, Value>,
    /// The contents of some paths that services mount. It is empty after loading; the planner adds those that it needs.
    pub mounted: BTreeMap<PathBuf, Entry>,
    /// By service: why its `env_file` is missing from `model`.
    unread_env_files: BTreeMap<String, Error>,
    tree: Node,
}

/// Loads a project.
///
/// # Errors
/// If a file is missing or invalid, or if the project is inconsistent.
pub fn load(options: &Options, files: &dyn Files) -> Result<Project, Error> {
    let context = &mut Context::new(files, &options.working_dir);
    load_in(context, options).map_err(|error| context.explain(error))
}

fn load_in(context: &mut Context, options: &Options) -> Result<Project, Error> {
    let mut inputs = discover::inputs(context, options)?;
    let sources = assemble::read(context, inputs.required_files()?)?;
    let name = match inputs.explicit_name(options)? {
        Some(name) => name,
        None => inputs.derived_name(context, &sources)?,
    };
    inputs.environment.insert(discover::NAME_VARIABLE.into(), name.clone());
    let discover::Inputs { files, directory, environment } = inputs;

    let scope = Scope { directory: &directory, environment: &environment };
    let tree = assemble::assemble(context, scope, sources, &[])?;
    let mut tree = tree
        .filter(|tree| matches!(&tree.kind, Kind::Map(keys) if !keys.is_empty()))
        .ok_or_else(|| context.start_of(&files[0]).error("empty compose file"))?;
    defaults::apply(context, &mut tree, &name)?;
    let disabled = remove_disabled(&mut tree, options, &environment)?;
    check::check(&tree, &disabled)?;
    let mut unread_env_files = BTreeMap::new();
    for (name, service) in tree.entries_mut("services") {
        match environment::read_env_files(context, service, &environment) {
            Err(error) if options.defers_env_files => {
                unread_env_files.insert(name.to_owned(), context.explain(error));
            }
            read => read?,
        }
        environment::read_label_files(context, service)?;
    }
    remove_unused_resources(&mut tree);

    let mut model = render(&tree, &PROJECT);
    model["name"] = name.as_str().into();
    for (key, extension) in tree.fields().iter().filter(|(key, _)| key.starts_with("x-")) {
        model[key] = extension.to_json();
    }
    let disabled_services =
        disabled.iter().map(|(n, s)| (n.clone(), render(s, &SERVICE))).collect();
    let warnings = std::mem::take(&mut context.warnings);
    let mounted = BTreeMap::new();
    Ok(Project {
        name,
        directory,
        files,
        model,
        warnings,
        environment,
        disabled_services,
        mounted,
        unread_env_files,
        tree,
    })
}

/// Determines only the name of the project. If the options or the environment give the name, no Compose file is
/// needed; otherwise the files need to be valid YAML and nothing more.
///
/// # Errors
/// If the name is invalid or cannot be determined.
pub fn project_name(options: &Options, files: &dyn Files) -> Result<String, Error> {
    let context = &mut Context::new(files, &options.working_dir);
    let inputs = discover::inputs(context, options)?;
    if let Some(name) = inputs.explicit_name(options)? {
        return Ok(name);
    }
    let sources = assemble::read(context, inputs.required_files()?)?;
    inputs.derived_name(context, &sources)
}

impl Project {
    /// Loads files given as text, for tests. Their paths are relative to `directory`, which is the working directory.
    ///
    /// # Errors
    /// As for [`load`].
    pub fn from_texts(directory: impl AsRef<Path>, files: &[(&str, &str)]) -> Result<Self, Error> {
        let directory = directory.as_ref();
        let files = Memory::new(files.iter().map(|(path, text)| (directory.join(path), *text)));
        load(&Options { working_dir: directory.into(), ..Options::default() }, &files)
    }

    /// Where a key of the model, or else its nearest ancestor, was written. A list item is named by its index, as in
    /// `["services", "web", "ports", "0"]`.
    pub fn location(&self, path: &[&str]) -> Option<Location> {
        let (first, rest) = path.split_first()?;
        let mut node = self.tree.get(first)?;
        for key in rest {
            let child = match &node.kind {
                Kind::List(items) => key.parse().ok().and_then(|index: usize| items.get(index)),
                _ => node.get(key),
            };
            let Some(child) = child else { break };
            node = child;
        }
        Some(node.at.clone())
    }

    /// Makes sure that `model` has all variables of a service.
    ///
    /// # Errors
    /// One of its `env_file` could not be read. See [`Options::defers_env_files`].
    pub fn require_environment(&self, service: &str) -> Result<(), Error> {
        self.unread_env_files.get(service).cloned().map_or(Ok(()), Err)
    }

    /// Whether a variable of the environment or of `.env` is true.
    pub fn is_enabled(&self, variable: &str) -> bool {
        let value = self.environment.get(variable).map(|value| value.to_lowercase());
        matches!(value.as_deref(), Some("1" | "t" | "true" | "y" | "yes"))
    }

    /// The model as `config` prints it, with `$$` for each `$`.
    pub fn printable(&self) -> Value {
        escape_dollars(&self.model)
    }

    /// The sources of bind mounts, as `model` has them, that were written as relative or `~` paths. These clearly mean
    /// the client's files, while an absolute path may mean a node's.
    pub fn relative_bind_sources(&self) -> BTreeSet<&str> {
        let mounts =
            self.tree.entries("services").flat_map(|(_, service)| service.items("volumes"));
        let relative = mounts.filter(|mount| mount.flag(expand::RELATIVE_KEY) == Some(true));
        relative.map(|mount| mount.text("source")).collect()
    }

    /// The content of a secret or config that has the key `environment`, if that variable is set. `section` is
    /// `secrets` or `configs`. The value may come from the `.env` file of an included project.
    pub fn content_from_environment(&self, section: &str, name: &str) -> Option<&str> {
        self.tree.find(&[section, name, environment::VALUE_KEY])?.as_str()
    }
}

/// Removes and returns the services that have profiles, of which none is active.
fn remove_disabled(
    project: &mut Node,
    options: &Options,
    environment: &BTreeMap<String, String>,
) -> Result<Map, Error> {
    fn profiles(service: &Node) -> impl Iterator<Item = &str> {
        service.items("profiles").iter().filter_map(Node::as_str)
    }
    let is_active = |service: &Node, active: &HashSet<String>| {
        service.items("profiles").is_empty()
            || active.contains("*")
            || profiles(service).any(|profile| active.contains(profile))
    };
    let mut requested: HashSet<String> = options.profiles.iter().cloned().collect();
    if requested.is_empty() {
        // Without the variable, the empty profile is active. Projects rely on that in `profiles: ["${PROFILE:-}"]`.
        let list = environment.get("COMPOSE_PROFILES").map_or("", String::as_str);
        requested.extend(list.split(',').map(|profile| profile.trim().to_owned()));
    }
    let mut active = requested.clone();
    for name in &options.services {
        let Some(service) = project.find(&["services", name]) else {
            let hint = suggestion(name, project.entries("services").map(|(name, _)| name));
            return Err(Error::new(format!("no such service: {name}{hint}")));
        };
        if !is_active(service, &requested) {
            active.extend(profiles(service).map(String::from));
        }
    }
    Ok(project
        .section("services")
        .extract_if(.., |_, service| !is_active(service, &active))
        .collect())
}

fn remove_unused_resources(project: &mut Node) {
    let references =
        project.entries("services").flat_map(|(_, service)| check::references(service));
    let used: HashSet<_> =
        references.map(|(section, name, _)| (section, name.to_owned())).collect();
    for section in defaults::RESOURCES {
        project.section(section).retain(|name, _| used.contains(&(section, name.clone())));
    }
}
