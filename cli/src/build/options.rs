//! The inputs of one build, as `rkubectl build` and `rkubectl compose` specify them.

use rkube_dockerfile::Network;
use rkube_dockerfile::protocol::ExtraHost;
use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

/// What to build.
#[derive(Clone, Debug, Default)]
pub struct BuildOptions {
    /// The directory of the main context; empty for a build without files.
    pub context: PathBuf,
    pub dockerfile: DockerfileSource,
    /// The names of the image, as the user wrote them.
    pub tags: Vec<String>,
    pub audience: crate::images::Audience,
    pub target: Option<String>,
    /// `OS/ARCHITECTURE[/VARIANT]`
    pub platform: Option<String>,
    pub args: BTreeMap<String, String>,
    pub labels: BTreeMap<String, String>,
    /// By ID.
    pub secrets: BTreeMap<String, SecretSource>,
    /// Additional contexts, by name.
    pub contexts: BTreeMap<String, ContextSource>,
    pub no_cache: bool,
    /// The stages that are built without the cache.
    pub no_cache_stages: Vec<String>,
    /// Whether base images are pulled even if the node has them.
    pub pull: bool,
    /// Whether each tag is pushed to its registry.
    pub push: bool,
    /// Where the image's files are written. The image is then shared only if it has a name.
    pub output: Option<Output>,
    pub network: Network,
    pub extra_hosts: Vec<ExtraHost>,
    /// The node that builds; by default [`super::choose_node`] selects one.
    pub node: Option<String>,
    pub progress: Progress,
    /// Precedes each line of progress, to distinguish builds that run at the same time.
    pub prefix: String,
}

#[derive(Clone, Debug, Default)]
pub enum DockerfileSource {
    /// `Dockerfile` in the context.
    #[default]
    Default,
    /// A file. A relative path starts at the current directory.
    Path(PathBuf),
    /// Text, and its name in messages.
    Inline { name: String, text: String },
}

#[derive(Clone)]
pub enum SecretSource {
    File(PathBuf),
    /// The name of an environment variable.
    Environment(String),
    Value(Vec<u8>),
}

impl fmt::Debug for SecretSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SecretSource::File(path) => write!(f, "file {path:?}"),
            SecretSource::Environment(name) => write!(f, "variable {name}"),
            SecretSource::Value(_) => f.write_str("[redacted]"),
        }
    }
}

#[derive(Clone, Debug, Eq, PartialEq)]
pub enum ContextSource {
    Directory(PathBuf),
    /// An image reference, without `docker-image://`.
    Image(String),
}

/// How progress is shown on stderr. A failed step's output is part of the error in every mode.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq, clap::ValueEnum)]
pub enum Progress {
    /// `tty` on a terminal, otherwise `plain`
    #[default]
    Auto,
    /// One line for each step, and the latest output of running steps
    Tty,
    /// Every line of output
    Plain,
    /// Only warnings
    #[value(alias = "none")]
    Quiet,
}

/// Where an image's files are written.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Output {
    /// Files of the same name are replaced, and others stay.
    Directory(PathBuf),
    Archive(PathBuf),
    /// An archive on stdout.
    Stdout,
}

impl FromStr for Output {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const EXPECTED: &str = "expected DIR, type=local,dest=DIR or type=tar,dest=FILE";
        let mut kind = None;
        let mut destination = None;
        for field in text.split(',') {
            match field.split_once('=') {
                _ if !text.contains('=') => destination = Some(text),
                Some(("type", value)) => kind = Some(value),
                Some(("dest", value)) => destination = Some(value),
                _ => return Err(EXPECTED),
            }
        }
        match (kind, destination) {
            (_, Some("")) | (Some("local"), Some("-")) => Err(EXPECTED),
            (None, Some("-")) | (Some("tar"), None | Some("-")) => Ok(Output::Stdout),
            (None | Some("local"), Some(path)) => Ok(Output::Directory(path.into())),
            (Some("tar"), Some(path)) => Ok(Output::Archive(path.into())),
            _ => Err(EXPECTED),
        }
    }
}
