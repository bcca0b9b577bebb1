//! The parts of a service that the client implements: `build` and `develop`.

use super::{FileReference, Hook};
use serde::Deserialize;
use std::collections::BTreeMap;

/// How a service's image is built.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Build {
    /// An absolute path.
    pub context: String,
    /// A path, absolute or relative to the context.
    pub dockerfile: Option<String>,
    pub dockerfile_inline: Option<String>,
    pub target: Option<String>,
    /// An argument without a value is not passed.
    pub args: BTreeMap<String, Option<String>>,
    /// The ID of a secret is its `target`, or else its `source`.
    pub secrets: Vec<FileReference>,
    /// Each value is an absolute path, `docker-image://REFERENCE` or `service:NAME`.
    pub additional_contexts: BTreeMap<String, String>,
    pub labels: BTreeMap<String, String>,
    pub tags: Vec<String>,
    pub no_cache: bool,
    /// The stages that are built without the cache.
    pub no_cache_filter: Vec<String>,
    pub pull: bool,
    /// `default`, `host` or `none`.
    pub network: Option<String>,
    /// Each entry is `HOST=ADDRESS`.
    pub extra_hosts: Vec<String>,
    /// Ignored if there are several.
    pub platforms: Vec<String>,
}

/// The settings of `compose watch`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Develop {
    pub watch: Vec<WatchRule>,
}

/// What happens when files below a path change.
#[derive(Clone, Debug, Deserialize)]
pub struct WatchRule {
    /// An absolute path.
    pub path: String,
    pub action: WatchAction,
    /// The path in the container.
    pub target: Option<String>,
    #[serde(default)]
    pub ignore: Vec<String>,
    #[serde(default)]
    pub include: Vec<String>,
    /// The command of `sync+exec`. It is present but empty for other actions.
    pub exec: Option<Hook>,
    #[serde(default)]
    pub initial_sync: bool,
}

/// The `action` of a [`WatchRule`].
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq)]
#[serde(rename_all = "lowercase")]
pub enum WatchAction {
    Rebuild,
    Restart,
    Sync,
    #[serde(rename = "sync+restart")]
    SyncRestart,
    #[serde(rename = "sync+exec")]
    SyncExec,
}
