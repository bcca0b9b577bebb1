//! Determines the files, the directory, the variables and the name of a project.

use crate::assemble::Source;
use crate::context::Context;
use crate::error::Error;
use crate::project::Options;
use crate::{Environment, dotenv, interpolate, paths};
use std::path::{Path, PathBuf};

/// The default files, in order of preference.
const FILE_NAMES: [&str; 4] =
    ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"];
const OVERRIDE_NAMES: [&str; 4] = [
    "compose.override.yml",
    "compose.override.yaml",
    "docker-compose.override.yml",
    "docker-compose.override.yaml",
];
const STDIN: &str = "-";
pub const NAME_VARIABLE: &str = "COMPOSE_PROJECT_NAME";

/// What is known about a project before its Compose files are read.
pub struct Inputs {
    /// Empty if no file was named or found.
    pub files: Vec<PathBuf>,
    pub directory: PathBuf,
    pub environment: Environment,
}

pub fn inputs(context: &mut Context, options: &Options) -> Result<Inputs, Error> {
    let absolute = |path: &Path| paths::join(&options.working_dir, path);
    let locate = |path: &Path| {
        paths::require_local(&path.to_string_lossy())?;
        Ok::<_, Error>(if path == Path::new(STDIN) { path.into() } else { absolute(path) })
    };
    let directory_of = |files: &[PathBuf]| match &options.project_directory {
        Some(directory) => absolute(directory),
        None => {
            let first = files.iter().find(|file| *file != Path::new(STDIN));
            first.map_or(options.working_dir.as_path(), |file| paths::parent(file)).into()
        }
    };
    let mut environment = options.environment.clone();
    environment.entry("PWD".into()).or_insert_with(|| options.working_dir.to_string_lossy().into());
    let mut env_files: Vec<_> = options.env_files.iter().map(|file| absolute(file)).collect();
    if env_files.is_empty() {
        env_files
            .extend(list(&environment, "COMPOSE_ENV_FILES", ",").map(|f| absolute(f.as_ref())));
    }
    let mut files = options.files.iter().map(|file| locate(file)).collect::<Result<Vec<_>, _>>()?;

    // A first `.env` can name the Compose files, whose directory can have a second one.
    let start = directory_of(&files);
    dotenv::extend(context, &mut environment, &env_files)?;
    if env_files.is_empty() {
        read_default_env_file(context, &mut environment, &start)?;
    }
    if files.is_empty() {
        let default = if cfg!(windows) { ";" } else { ":" };
        let separator = variable(&environment, "COMPOSE_PATH_SEPARATOR").unwrap_or(default);
        let named = list(&environment, "COMPOSE_FILE", separator).map(|file| locate(file.as_ref()));
        files = named.collect::<Result<_, _>>()?;
    }
    if files.is_empty() {
        files = start.ancestors().find_map(|parent| search(context, parent)).unwrap_or_default();
    }
    let directory = directory_of(&files);
    if env_files.is_empty() && directory != start {
        read_default_env_file(context, &mut environment, &directory)?;
    }
    Ok(Inputs { files, directory, environment })
}

fn variable<'a>(environment: &'a Environment, name: &str) -> Option<&'a str> {
    environment.get(name).map(String::as_str).filter(|value| !value.is_empty())
}

/// The parts of a variable that holds a list.
fn list<'a>(
    environment: &'a Environment,
    name: &str,
    separator: &'a str,
) -> impl Iterator<Item = &'a str> + use<'a> {
    let parts = variable(environment, name).unwrap_or_default().split(separator);
    parts.map(str::trim).filter(|part| !part.is_empty())
}

fn read_default_env_file(
    context: &mut Context,
    environment: &mut Environment,
    directory: &Path,
) -> Result<(), Error> {
    const SWITCH: &str = "COMPOSE_DISABLE_ENV_FILE";
    let file = directory.join(".env");
    match variable(environment, SWITCH).unwrap_or("0").to_lowercase().as_str() {
        "0" | "f" | "false" if context.files.is_file(&file) => {
            dotenv::extend(context, environment, &[file])
        }
        "0" | "f" | "false" | "1" | "t" | "true" => Ok(()),
        other => Err(Error::new(format!("{SWITCH} must be true or false, not {other:?}"))),
    }
}

/// The default file of a directory, followed by its override file.
fn search(context: &mut Context, directory: &Path) -> Option<Vec<PathBuf>> {
    let mut choose = |names: [&str; 4]| {
        let files = context.files;
        let mut found = names.into_iter().filter(|name| files.is_file(&directory.join(name)));
        let chosen = directory.join(found.next()?);
        for other in found {
            let at = context.start_of(&chosen);
            context
                .warn(&at, format!("using this file and ignoring {other} in the same directory"));
        }
        Some(chosen)
    };
    let main = choose(FILE_NAMES)?;
    Some([main].into_iter().chain(choose(OVERRIDE_NAMES)).collect())
}

impl Inputs {
    /// The files, of which there is at least one.
    pub fn required_files(&self) -> Result<&[PathBuf], Error> {
        if self.files.is_empty() {
            return Err(Error::new(format!(
                "no configuration file provided: {} and its parents have no compose.yaml or \
                 docker-compose.yml; name a file with -f",
                self.directory.display()
            )));
        }
        Ok(&self.files)
    }

    /// The name from `-p` or the environment, which must already be valid.
    pub fn explicit_name(&self, options: &Options) -> Result<Option<String>, Error> {
        let flag = options.project_name.as_deref().filter(|name| !name.is_empty());
        match flag.or_else(|| variable(&self.environment, NAME_VARIABLE)) {
            Some(name) if normalize(name) != name => Err(Error::new(format!(
                "invalid project name {name:?}: must consist only of lowercase alphanumeric \
                 characters, hyphens, and underscores as well as start with a letter or number"
            ))),
            name => Ok(name.map(String::from)),
        }
    }

    /// The name from the last `name` key, or else from the directory.
    pub fn derived_name(&self, context: &mut Context, sources: &[Source]) -> Result<String, Error> {
        let keys = sources.iter().flat_map(|s| &s.documents).filter_map(|d| d.get("name"));
        let key = keys.rev().find(|key| !key.is_null() && key.as_str() != Some(""));
        let name = match key {
            Some(key) => {
                let template = key.string().map_err(|error| error.within("name"))?;
                let lookup = |name: &str| self.environment.get(name).cloned();
                interpolate::text(context, template, &key.at, &lookup)?
            }
            None => self.directory.file_name().unwrap_or_default().to_string_lossy().into(),
        };
        Some(normalize(&name)).filter(|name| !name.is_empty()).ok_or_else(|| {
            let message = format!("cannot derive a project name from {name:?}; set one with -p");
            Error { location: key.map(|key| key.at.clone()), ..Error::new(message) }
        })
    }
}

fn normalize(name: &str) -> String {
    let mut name = name.to_lowercase();
    name.retain(|c| c.is_ascii_alphanumeric() || c == '_' || c == '-');
    name.trim_start_matches(['_', '-']).into()
}
