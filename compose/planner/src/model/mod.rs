//! The typed form of a loaded project. Fields have the names and the normalized shapes of `docker compose config`.
//!
//! Keys that `keys.tbl` rejects or ignores have no field.

mod build;
mod extension;
pub(crate) mod route;
mod scalar;
mod service;

pub use build::{Build, Develop, WatchAction, WatchRule};
pub use extension::{Auth, Extension, Rate, RouteKeys};
use rkube_api::extensions::ownership::Restrictions;
pub use scalar::{Interval, Number};
pub use service::*;

use route::Route;
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::OnceLock;

/// The sockets of container engines, which no node has.
const ENGINE_SOCKETS: [&str; 4] =
    ["docker.sock", "docker.raw.sock", "podman.sock", "docker_engine"];

pub(crate) fn is_engine_socket(path: &str) -> bool {
    ENGINE_SOCKETS.iter().any(|socket| path.rsplit(['/', '\\']).next() == Some(socket))
}

/// Whether the source of a bind mount stands for files of the client. `relative` are those that were written so.
pub(crate) fn is_clients(path: &str, project_directory: &Path, relative: &BTreeSet<&str>) -> bool {
    Path::new(path).starts_with(project_directory)
        || relative.contains(path)
        || !path.starts_with('/')
}

/// A project.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Model {
    pub name: String,
    pub services: BTreeMap<String, Service>,
    pub networks: BTreeMap<String, Network>,
    pub volumes: BTreeMap<String, Volume>,
    pub secrets: BTreeMap<String, FileSource>,
    pub configs: BTreeMap<String, FileSource>,
    /// The services of inactive profiles. Plans allow for them, so that activating a profile replaces no other service.
    #[serde(skip)]
    pub(crate) inactive: BTreeMap<String, Service>,
    /// What the built-in proxy serves.
    #[serde(skip)]
    pub(crate) routes: Vec<Route>,
    /// The services that run in the pod of another one.
    #[serde(skip)]
    without_pod: OnceLock<Vec<String>>,
}

/// A top-level network.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Network {
    /// The name that Docker would give it: `PROJECT_KEY` unless the file specifies one.
    pub name: String,
    pub driver: Option<String>,
    pub driver_opts: BTreeMap<String, String>,
    pub external: bool,
    pub internal: bool,
    pub labels: BTreeMap<String, String>,
    /// What other projects have declared for a shared network.
    #[serde(skip)]
    pub inherited: Restrictions,
}

impl Network {
    pub(crate) fn is_internal(&self) -> bool {
        self.internal || self.inherited.internal
    }
}

/// A top-level volume.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Volume {
    /// The name that Docker would give it: `PROJECT_KEY` unless the file specifies one.
    pub name: String,
    pub driver: Option<String>,
    pub driver_opts: BTreeMap<String, String>,
    pub external: bool,
    pub labels: BTreeMap<String, String>,
    #[serde(rename = "x-rkube")]
    pub extension: VolumeExtension,
}

/// `x-rkube` of a volume.
#[derive(Clone, Debug, Default, Deserialize, PartialEq)]
#[serde(default)]
pub struct VolumeExtension {
    pub class: Option<String>,
    pub size: Option<String>,
}

impl Volume {
    /// Empty values stem from variables that are not set, and Docker ignores them.
    pub fn has_driver_options(&self) -> bool {
        self.driver_opts.values().any(|value| !value.is_empty())
    }

    /// The value of one of the comma-separated mount options; empty for an option without a value.
    pub fn mount_option(&self, name: &str) -> Option<&str> {
        let options = self.driver_opts.get("o")?.split(',');
        let mut options = options.map(|option| option.split_once('=').unwrap_or((option, "")));
        options.find(|(key, _)| key.trim() == name).map(|(_, value)| value)
    }

    /// The directory that the volume stands for, if its options describe a bind mount.
    pub fn bind_source(&self) -> Option<&str> {
        self.mount_option("bind").or(self.mount_option("rbind"))?;
        self.driver_opts.get("device").map(String::as_str)
    }
}

/// A top-level secret or config.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct FileSource {
    pub name: String,
    /// An absolute path on the client.
    pub file: Option<String>,
    /// The name of a variable in the project's environment.
    pub environment: Option<String>,
    pub content: Option<String>,
    pub external: bool,
    pub labels: BTreeMap<String, String>,
}

/// The source of a bind mount.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct BindSource<'a> {
    pub service: &'a str,
    /// An absolute path.
    pub path: &'a str,
    pub read_only: bool,
    /// Whether a missing source is created as a directory. Otherwise it is an error.
    pub create: bool,
}

impl Model {
    /// Whether the built-in proxy publishes any service.
    pub fn has_routes(&self) -> bool {
        !self.routes.is_empty()
    }

    /// The service that containers reach under a host name.
    pub(crate) fn service_at(&self, host: &str) -> Option<&str> {
        let has_name = |(name, service): &(&String, &Service)| {
            let aliases =
                service.networks.values().flatten().flat_map(|attachment| &attachment.aliases);
            let mut names =
                aliases.chain([*name]).chain(&service.container_name).chain(&service.hostname);
            names.any(|name| name.eq_ignore_ascii_case(host))
        };
        self.services.iter().find(has_name).map(|(name, _)| name.as_str())
    }

    /// The name of a service's image: its `image`, or the name that a build gives it.
    pub fn image_name(&self, service: &str) -> String {
        let image = self.services.get(service).and_then(|service| service.image.clone());
        image.unwrap_or_else(|| format!("{}-{service}", self.name).to_ascii_lowercase())
    }

    /// The name of a volume without the project's prefix: its key, unless the file specifies a name.
    pub(crate) fn short_name<'a>(&self, key: &'a str, name: &'a str) -> &'a str {
        if name == format!("{}_{key}", self.name) { key } else { name }
    }

    /// The service in whose pod `service` runs: itself, unless it has `network_mode: service:NAME`.
    pub fn pod_owner<'a>(&'a self, service: &'a str) -> &'a str {
        let next = |name: &&'a str| match self.services.get(*name)?.network_mode() {
            NetworkMode::Service(owner) => self.services.contains_key(owner).then_some(owner),
            _ => None,
        };
        let mut chain = std::iter::successors(Some(service), next).take(self.services.len());
        // A cycle has no owner; each of its services is then rejected as its own.
        chain.find(|name| next(name).is_none()).unwrap_or(service)
    }

    /// The services in the pod of `owner`, which comes first.
    pub fn pod_members<'a>(&'a self, owner: &'a str) -> Vec<&'a str> {
        let without_pod = self.without_pod.get_or_init(|| {
            let joins = |name: &&String| {
                matches!(self.services[*name].network_mode(), NetworkMode::Service(_))
            };
            self.services.keys().filter(joins).cloned().collect()
        });
        let others = without_pod.iter().map(String::as_str);
        let others = others.filter(|name| *name != owner && self.pod_owner(name) == owner);
        std::iter::once(owner).chain(others).collect()
    }

    /// The given services, those that share their pods and, if requested, everything that these depend on.
    pub fn select<'a>(
        &'a self,
        services: impl IntoIterator<Item = &'a str>,
        with_dependencies: bool,
    ) -> BTreeSet<String> {
        let mut selected = BTreeSet::new();
        let mut pending = Vec::from_iter(services);
        while let Some(name) = pending.pop() {
            let Some(service) = self.services.get(name) else { continue };
            if selected.insert(name.to_owned()) {
                pending.extend(self.pod_members(self.pod_owner(name)));
                if with_dependencies {
                    pending.extend(service.depends_on.keys().map(String::as_str));
                }
            }
        }
        selected
    }

    /// The active and the inactive services.
    pub(crate) fn all_services(&self) -> impl Iterator<Item = (&String, &Service)> {
        self.services.iter().chain(&self.inactive)
    }

    /// The bind mounts of the active services, including volumes whose options describe one.
    pub fn bind_sources(&self) -> impl Iterator<Item = BindSource<'_>> {
        self.all_bind_sources().filter(|source| self.services.contains_key(source.service))
    }

    /// Whether plans depend on [`Binds`](crate::Binds), whichever services are selected. A service without a bind mount
    /// also does if it shares a volume with one that has one.
    pub fn uses_machine(&self) -> bool {
        self.all_bind_sources().next().is_some()
            || self.all_services().any(|(_, s)| s.uses_machine(|_| false))
    }

    /// The bind mounts of the active and the inactive services.
    pub fn all_bind_sources(&self) -> impl Iterator<Item = BindSource<'_>> {
        self.all_services().flat_map(move |(service, definition)| {
            definition.volumes.iter().filter_map(move |mount| {
                let path = self.bind_source(mount)?;
                let is_refused =
                    mount.bind.as_ref().is_some_and(|bind| bind.create_host_path == Some(false));
                let create = mount.kind == MountKind::Bind && !is_refused;
                Some(BindSource { service, path, read_only: mount.read_only, create })
            })
        })
    }

    /// The path that a mount binds, if it is a bind mount.
    pub fn bind_source<'a>(&'a self, mount: &'a Mount) -> Option<&'a str> {
        match mount.kind {
            MountKind::Bind => mount.source.as_deref(),
            MountKind::Volume => self.volumes.get(mount.source.as_ref()?)?.bind_source(),
            _ => None,
        }
    }
}
