//! Reads and checks the local inputs of a build: the Dockerfile, ignore files and secrets.

use super::scan::Directory;
use super::{BuildOptions, ContextSource, DockerfileSource, SecretSource};
use crate::error::{Error, Result};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rkube_dockerfile::ignore::Ignore;
use rkube_dockerfile::protocol::{self, BuildRequest, MAX_SECRET_BYTES, Sensitive};
use rkube_dockerfile::{Build, Dockerfile, MAX_DOCKERFILE_BYTES, NamedContext, Options};
use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};

/// The files that are tried if the options name none.
const DEFAULT_NAMES: [&str; 3] = ["Dockerfile", "dockerfile", "Containerfile"];

/// Reads at most one byte more than `limit`, so that the caller can detect a larger file.
fn read_up_to(path: &Path, limit: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(limit as u64 + 1).read_to_end(&mut bytes)?;
    Ok(bytes)
}

pub fn unreadable(path: &Path, error: &io::Error) -> Error {
    Error::msg(format!("failed to read {path:?}: {error}"))
}

/// A path for messages: relative to the current directory if it is below it.
fn shown(path: &Path) -> String {
    let relative = std::env::current_dir().ok().and_then(|here| path.strip_prefix(here).ok());
    relative.or(path.strip_prefix(".").ok()).unwrap_or(path).display().to_string()
}

fn dockerfile_path(options: &BuildOptions) -> Option<PathBuf> {
    match &options.dockerfile {
        DockerfileSource::Default => {
            let candidates = DEFAULT_NAMES.map(|name| options.context.join(name));
            Some(candidates.iter().find(|path| path.exists()).unwrap_or(&candidates[0]).clone())
        }
        DockerfileSource::Path(path) => Some(path.clone()),
        DockerfileSource::Inline { .. } => None,
    }
}

pub fn read_dockerfile(options: &BuildOptions) -> Result<Dockerfile> {
    let (name, bytes) = match &options.dockerfile {
        DockerfileSource::Inline { name, text } => (name.clone(), text.clone().into_bytes()),
        _ => {
            let path = dockerfile_path(options).unwrap_or_default();
            (
                shown(&path),
                read_up_to(&path, MAX_DOCKERFILE_BYTES).map_err(|e| unreadable(&path, &e))?,
            )
        }
    };
    Dockerfile::parse(&name, bytes).map_err(|e| Error::msg(e.to_string()))
}

/// Reads `DOCKERFILE.dockerignore` if it exists, and otherwise the context's `.dockerignore`.
pub fn read_ignore(context: &Path, dockerfile: Option<&Path>) -> Result<Ignore> {
    let specific = dockerfile.map(|path| path.with_added_extension("dockerignore"));
    for path in specific.into_iter().chain([context.join(".dockerignore")]) {
        match read_up_to(&path, MAX_DOCKERFILE_BYTES) {
            Ok(bytes) => {
                return Ignore::parse(&shown(&path), bytes).map_err(|e| Error::msg(e.to_string()));
            }
            Err(e) if e.kind() == ErrorKind::NotFound => {}
            Err(e) => return Err(unreadable(&path, &e)),
        }
    }
    Ok(Ignore::default())
}

/// The request without files and credentials.
pub fn request(options: &BuildOptions, dockerfile: &Dockerfile) -> Result<BuildRequest> {
    for tag in &options.tags {
        rkube_api::extensions::images::check_tag(tag).map_err(Error::msg)?;
    }
    if options.push && options.tags.is_empty() {
        return Err(Error::msg("pushing an image requires a name: add --tag"));
    }
    let platform = options.platform.as_deref().filter(|text| !text.is_empty());
    let context = |(name, source): (&String, &ContextSource)| match source {
        ContextSource::Directory(_) => (name.clone(), NamedContext::Directory),
        ContextSource::Image(image) => (name.clone(), NamedContext::Image(image.clone())),
    };
    let secrets =
        options.secrets.iter().map(|(id, source)| Ok((id.clone(), read_secret(id, source)?)));
    Ok(BuildRequest {
        version: protocol::VERSION,
        dockerfile: dockerfile.text().into(),
        dockerfile_name: dockerfile.name().into(),
        options: Options {
            target: options.target.clone(),
            build_args: options.args.clone(),
            labels: options.labels.clone(),
            platform: platform.map(str::parse).transpose().map_err(Error::Message)?,
            network: options.network,
            contexts: options.contexts.iter().map(context).collect(),
            secrets: options.secrets.keys().cloned().collect(),
        },
        secrets: secrets.collect::<Result<_>>()?,
        no_cache: options.no_cache,
        no_cache_stages: options.no_cache_stages.clone(),
        pull: options.pull,
        extra_hosts: options.extra_hosts.clone(),
        ..BuildRequest::default()
    })
}

fn read_secret(id: &str, source: &SecretSource) -> Result<Sensitive> {
    let failed = |why: String| Error::msg(format!("failed to read the secret {id:?}: {why}"));
    let bytes = match source {
        SecretSource::File(path) => {
            read_up_to(path, MAX_SECRET_BYTES).map_err(|e| failed(format!("{path:?}: {e}")))?
        }
        SecretSource::Environment(name) => std::env::var_os(name)
            .ok_or_else(|| failed(format!("the variable {name} is not set")))?
            .into_encoded_bytes(),
        SecretSource::Value(bytes) => bytes.clone(),
    };
    if bytes.len() > MAX_SECRET_BYTES {
        return Err(failed(format!("it exceeds {MAX_SECRET_BYTES} bytes")));
    }
    Ok(Sensitive(STANDARD.encode(bytes)))
}

/// The local contexts, each with what the build can read from it.
pub fn directories(options: &BuildOptions, build: &Build) -> Result<Vec<Directory>> {
    let main = Some((None, &options.context)).filter(|(_, root)| !root.as_os_str().is_empty());
    let named = options.contexts.iter().filter_map(|(name, source)| match source {
        ContextSource::Directory(root) => Some((Some(name), root)),
        ContextSource::Image(_) => None,
    });
    let directory = |(name, root): (Option<&String>, &PathBuf)| {
        if !root.is_dir() {
            return Err(Error::msg(format!("the context {root:?} is not a directory")));
        }
        let dockerfile = if name.is_none() { dockerfile_path(options) } else { None };
        Ok(Directory {
            name: name.cloned(),
            root: root.clone(),
            ignore: read_ignore(root, dockerfile.as_deref())?,
            filter: build.context_filter(name.map(String::as_str)),
        })
    };
    main.into_iter().chain(named).map(directory).collect()
}

/// Lists or reads a context on a blocking thread.
pub(super) async fn blocking<T: Send + 'static>(
    verb: &str,
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(|e| Error::msg(format!("failed to {verb} the context: {e}")))?
}
