//! The files that a proxy would find in its container.
//!
//! A file that cannot be read may have access control, so it rejects the project. Only a path that is known to be empty
//! counts as absent.

use super::proxy::Proxy;
use crate::Model;
use crate::model::{FileReference, FileSource, Mount, MountKind, is_clients};
use crate::report::Key;
use rkube_compose_loader::{Entry, clean_target};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

const UNKNOWN_CONTENT: &str = "the proxy reads its configuration there, which may restrict access; \
    mount the files from the project's directory, or give a relative path";

/// The content of a mount.
enum Source {
    /// A file or a directory of the client.
    Path(PathBuf),
    Text(String),
    Empty,
    /// A volume, or a path that may be one of another machine.
    Unknown,
}

/// A file of the container.
pub struct File<'a> {
    /// The key of its mount.
    pub key: Key<'a>,
    /// The path in the container.
    pub path: String,
    /// The name for messages: the client's path, if it has one.
    pub name: String,
    pub text: String,
}

/// The mounts, configs and secrets of a proxy.
pub struct Mounted<'a> {
    working_dir: String,
    /// By their absolute paths in the container.
    mounts: BTreeMap<String, (Key<'a>, Source)>,
}

impl<'a> Mounted<'a> {
    pub fn of(model: &Model, Proxy { key, service }: &Proxy<'a>) -> Self {
        let project = key.project();
        let relative_sources = project.relative_bind_sources();
        let is_of_client = |path: &str| is_clients(path, &project.directory, &relative_sources);
        let mut mounts = BTreeMap::new();
        for (key, mount) in key.items("volumes", &service.volumes) {
            let source = source_of_volume(model, mount, is_of_client);
            mounts.insert(absolute("/", &mount.target), (key, source));
        }
        for (section, directory, references, sources) in [
            ("configs", FileReference::CONFIGS_DIRECTORY, &service.configs, &model.configs),
            ("secrets", FileReference::SECRETS_DIRECTORY, &service.secrets, &model.secrets),
        ] {
            for (key, file) in key.items(section, references) {
                let path = clean_target(&file.path(directory));
                let source = &file.source;
                let from_variable = project.content_from_environment(section, source);
                mounts.insert(path, (key, source_of_file(sources.get(source), from_variable)));
            }
        }
        Mounted { working_dir: service.working_dir.clone().unwrap_or("/".into()), mounts }
    }

    /// The key and the path in the container of each mount.
    pub fn targets(&self) -> impl Iterator<Item = (&Key<'a>, &str)> {
        self.mounts.iter().map(|(target, (key, _))| (key, target.as_str()))
    }

    /// A file. `None` if it is absent, or after a rejection.
    pub fn read(&self, path: &str) -> Option<File<'a>> {
        let path = absolute(&self.working_dir, path);
        let (key, source, rest) = self.mount_of(&path)?;
        let (name, text) = match source {
            Source::Text(text) if rest.is_empty() => (path.clone(), text.clone()),
            Source::Text(_) | Source::Empty | Source::Unknown => return None,
            Source::Path(source) => match entry(key, source, rest)? {
                Entry::File(text) => (shown(key, &below(source, rest)), text.clone()),
                _ => {
                    key.reject(format!("expected a file for {path}, but found a directory"));
                    return None;
                }
            },
        };
        Some(File { key: key.clone(), path, name, text })
    }

    /// The paths of the files in a directory, at any depth.
    pub fn list(&self, directory: &str) -> BTreeSet<String> {
        let directory = absolute(&self.working_dir, directory);
        let inner = self.mounts.keys().filter(|target| relative(target, &directory).is_some());
        let mut paths = BTreeSet::new();
        for start in inner.chain([&directory]) {
            match self.mount_of(start) {
                Some((key, Source::Path(source), rest)) => match entry(key, source, rest) {
                    Some(Entry::Directory(names)) => {
                        paths.extend(names.iter().map(|name| absolute(start, name)))
                    }
                    Some(_) => _ = paths.insert(start.clone()),
                    None => {}
                },
                Some((_, Source::Text(_), "")) => _ = paths.insert(start.clone()),
                _ => {}
            }
        }
        paths
    }

    /// The innermost mount that has an absolute path, and the path within it. An unknown one is rejected.
    fn mount_of<'p>(&self, path: &'p str) -> Option<(&Key<'a>, &Source, &'p str)> {
        let mut innermost_first = self.mounts.iter().rev();
        let (key, source, rest) = innermost_first
            .find_map(|(target, (key, source))| Some((key, source, relative(path, target)?)))?;
        if matches!(source, Source::Unknown) {
            key.reject(UNKNOWN_CONTENT);
        }
        Some((key, source, rest))
    }
}

fn source_of_volume(model: &Model, mount: &Mount, is_of_client: impl Fn(&str) -> bool) -> Source {
    match (model.bind_source(mount), mount.kind, &mount.source) {
        (Some(path), ..) if is_of_client(path) => Source::Path(path.into()),
        (_, MountKind::Tmpfs, _) | (_, MountKind::Volume, None) => Source::Empty,
        _ => Source::Unknown,
    }
}

fn source_of_file(definition: Option<&FileSource>, from_variable: Option<&str>) -> Source {
    let Some(definition) = definition.filter(|definition| !definition.external) else {
        return Source::Unknown;
    };
    match (&definition.file, definition.content.as_deref().or(from_variable)) {
        (Some(file), _) => Source::Path(file.into()),
        (None, Some(text)) => Source::Text(text.into()),
        (None, None) => Source::Unknown,
    }
}

/// The file or directory at a path within a mount. `None` if it is absent, or after a rejection.
fn entry<'a>(key: &Key<'a>, source: &Path, rest: &str) -> Option<&'a Entry> {
    let path = below(source, rest);
    let problem = match key.mounted(&path) {
        Some(Entry::Missing) if rest.is_empty() => "it does not exist",
        Some(Entry::Missing) => {
            // If the whole source is missing, the user has not copied the configuration.
            let lacks_source = matches!(key.mounted(source), Some(Entry::Missing));
            return if lacks_source { entry(key, source, "") } else { None };
        }
        Some(Entry::Unreadable(cause)) => cause,
        Some(entry) => return Some(entry),
        None => "this command reads no files of a proxy",
    };
    key.reject(format!("cannot read the proxy's configuration {:?}: {problem}", shown(key, &path)));
    None
}

/// Unlike `join`, it adds no slash to the path of a file.
fn below(source: &Path, rest: &str) -> PathBuf {
    if rest.is_empty() { source.into() } else { source.join(rest) }
}

fn shown(key: &Key, path: &Path) -> String {
    path.strip_prefix(&key.project().directory).unwrap_or(path).to_string_lossy().into()
}

fn absolute(directory: &str, path: &str) -> String {
    if path.starts_with('/') {
        clean_target(path)
    } else {
        clean_target(&format!("{directory}/{path}"))
    }
}

/// The rest of an absolute path, if it is a directory or below it.
fn relative<'p>(path: &'p str, directory: &str) -> Option<&'p str> {
    let rest = path.strip_prefix(directory.trim_end_matches('/'))?;
    if rest.is_empty() { Some(rest) } else { rest.strip_prefix('/') }
}
