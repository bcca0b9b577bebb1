//! Resolves a service's volumes, bind mounts and tmpfs mounts to the sources that Kubernetes has.

use crate::model::{Mount, MountKind, Volume, VolumeExtension, is_clients, is_engine_socket};
use crate::object::compact;
use crate::planner::{Member, Planner};
use crate::report::Key;
use crate::size::claim_size;
use crate::storage::{Claim, Purpose, UPLOAD_PATH};
use crate::{Binds, engine_socket, names, tmpfs};
use rkube_api::extensions::docker::{DIRECTORY_CLASS, MountRestriction, Tmpfs};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// What is mounted at a path.
#[derive(Clone)]
pub(crate) struct Resolved {
    pub source: Source,
    pub sub_path: Option<String>,
    pub read_only: bool,
    pub propagation: Option<&'static str>,
    /// Whether an empty volume receives the image's files.
    pub populate: bool,
    pub tmpfs: Option<Tmpfs>,
    /// Those that the options of its volume name.
    pub restrictions: BTreeSet<MountRestriction>,
    /// Whether `read_only` applies to mounts below the source.
    pub covers_mounts_below: bool,
}

impl Resolved {
    pub fn all_restrictions(&self) -> BTreeSet<MountRestriction> {
        let is_recursive = self.read_only && self.covers_mounts_below;
        let recursive = is_recursive.then_some(MountRestriction::RecursiveReadOnly);
        self.restrictions.iter().copied().chain(recursive).collect()
    }
}

#[derive(Clone)]
pub(crate) enum Source {
    Claim(Claim),
    /// A claim that is created and deleted with the pod.
    Ephemeral,
    /// A path on the node.
    Host(String),
    /// A tmpfs, with its size in bytes.
    Memory(Option<i64>),
    /// Any other source of a pod's volume.
    Other(Value),
}

impl From<Source> for Resolved {
    fn from(source: Source) -> Self {
        Resolved {
            source,
            sub_path: None,
            read_only: false,
            propagation: None,
            populate: false,
            tmpfs: None,
            restrictions: BTreeSet::new(),
            covers_mounts_below: false,
        }
    }
}

impl Planner<'_> {
    /// A service's mounts by target. Its own replace those of `volumes_from`, and both replace the image's volumes.
    pub fn mounts(&self, member: &Member) -> BTreeMap<String, Resolved> {
        self.mounts_below(member, &[])
    }

    /// `borrowers` are the services whose `volumes_from` lead to this one.
    fn mounts_below(&self, member: &Member, borrowers: &[&str]) -> BTreeMap<String, Resolved> {
        let service = member.service;
        let mut mounts = BTreeMap::new();
        for target in member.image.volumes.iter().flat_map(BTreeMap::keys).map(|t| clean(t)) {
            let source = self.anonymous(member, &target);
            mounts.insert(target, Resolved { populate: true, ..source.into() });
        }
        let borrowers = [borrowers, &[member.name]].concat();
        for (key, entry) in member.key.items("volumes_from", &service.volumes_from) {
            let (lender, mode) = entry.split_once(':').unwrap_or((entry, ""));
            if !self.model.services.contains_key(lender) || borrowers.contains(&lender) {
                key.reject("expected another service of the project; share a named volume instead");
                continue;
            }
            for (target, mut mount) in self.mounts_below(&self.member(lender), &borrowers) {
                if !matches!(mount.source, Source::Memory(_)) {
                    mount.read_only |= mode == "ro";
                    mount.populate = false;
                    mounts.insert(target, mount);
                }
            }
        }
        if let Some(size) = service.shm_size.filter(|size| size.0 > 0) {
            mounts.insert("/dev/shm".into(), Source::Memory(Some(size.0)).into());
        }
        for (key, entry) in member.key.items("tmpfs", &service.tmpfs) {
            let (target, options) = entry.split_once(':').unwrap_or((entry, ""));
            mounts.insert(clean(target), tmpfs::of_text(options, &key));
        }
        for (key, mount) in member.key.items("volumes", &service.volumes) {
            if let Some(resolved) = self.resolve(member, mount, &key) {
                let read_only = mount.read_only || resolved.read_only;
                mounts.insert(clean(&mount.target), Resolved { read_only, ..resolved });
            }
        }
        mounts
    }

    fn resolve(&self, member: &Member, mount: &Mount, key: &Key) -> Option<Resolved> {
        let source = mount.source.as_deref().filter(|source| !source.is_empty());
        let mut resolved: Resolved = match (mount.kind, source) {
            (MountKind::Bind, Some(path)) => self.bind(member, mount, path, key),
            (MountKind::Volume, Some(name)) => self.named(member, mount, name, key),
            (MountKind::Volume, None) => self.anonymous(member, &clean(&mount.target)).into(),
            (MountKind::Image, Some(image)) => {
                let reference = self.inputs.volume_images.get(image).map_or(image, String::as_str);
                Source::Other(json!({"image": {"reference": reference}})).into()
            }
            (MountKind::Tmpfs, _) => tmpfs::of_mount(&mount.tmpfs, key),
            _ => {
                key.reject(
                    "expected the type `volume` or `tmpfs`, or `bind` or `image` with a source",
                );
                return None;
            }
        };
        let is_claim = matches!(resolved.source, Source::Claim(_) | Source::Ephemeral);
        resolved.populate =
            is_claim && !mount.volume.nocopy && self.model.bind_source(mount).is_none();
        if let Some(below) = mount.volume.subpath.as_ref().or(mount.image.subpath.as_ref()) {
            let above = resolved.sub_path.map(|above| format!("{above}/")).unwrap_or_default();
            resolved.sub_path = Some(format!("{above}{}", below.trim_start_matches('/')));
        }
        Some(resolved)
    }

    /// Replicas and one-off pods must not share an anonymous volume, unless `volumes_from` needs a name for it.
    fn anonymous(&self, member: &Member, target: &str) -> Source {
        let is_lent = self.lenders.contains(member.name);
        let origin = match member.replica {
            _ if member.is_one_off => return Source::Ephemeral,
            None if !is_lent => return Source::Ephemeral,
            Some(number @ 2..) if !is_lent => format!("{}#{number}:{target}", member.name),
            _ => format!("{}:{target}", member.name),
        };
        let name = self.claim_name_for(&origin);
        Source::Claim(Claim { name, origin, purpose: Purpose::Anonymous { is_lent } })
    }

    /// The name of the current claim with this origin, or else one that no claim has.
    fn claim_name_for(&self, origin: &str) -> String {
        let claims = &self.inputs.claims;
        let current = claims.iter().find(|(_, other)| other.as_deref() == Some(origin));
        current.map(|(name, _)| name.clone()).unwrap_or_else(|| {
            let later = (2..).map(|number: usize| format!("{origin} {number}"));
            let mut names =
                std::iter::once(origin.to_owned()).chain(later).map(|name| names::hashed(&name));
            names.find(|name| !claims.contains_key(name)).expect("endless names")
        })
    }

    /// The claim whose backups include a path of the client's node, with the path for which it stands: the outermost
    /// source around this one to which a service may write.
    pub fn linked_claim(&self, path: &str) -> Option<(Claim, &str)> {
        if !self.inputs.links_binds {
            return None;
        }
        let written = self.model.all_bind_sources().filter(|source| !source.read_only);
        let around = written
            .map(|source| source.path)
            .filter(|source| self.is_clients(source) && Path::new(path).starts_with(source));
        let root = around.min_by_key(|source| Path::new(source).components().count())?;
        let origin = relative(Path::new(root), &self.project.directory);
        let name = self.claim_name_for(&names::bind_origin(&origin));
        Some((Claim { name, origin, purpose: Purpose::Bind }, root))
    }

    fn named(&self, member: &Member, mount: &Mount, name: &str, key: &Key) -> Resolved {
        // `compose run` can name a volume that the project does not define.
        let undefined = Volume { name: name.into(), ..Volume::default() };
        let volume = self.model.volumes.get(name).unwrap_or(&undefined);
        let claim = |claim_name: String, purpose| {
            Source::Claim(Claim { name: claim_name, origin: volume.name.clone(), purpose }).into()
        };
        let definition = self.root.at("volumes").at(name);
        self.check_extension(volume, &definition.at("x-rkube"));
        let existing = self.inputs.claims_by_volume.get(&volume.name).cloned();
        if volume.external {
            let claim_name = existing.unwrap_or_else(|| names::external(&volume.name));
            return claim(claim_name, Purpose::External);
        }
        if volume.driver.as_deref().is_some_and(|driver| driver != "local") {
            definition.at("driver").reject(
                "volume plugins need Docker; create a claim with a CSI driver, and set `external: true`",
            );
        } else if let Some(path) = volume.bind_source() {
            return restricted(self.bind(member, mount, path, key), volume);
        } else if let Some(export) = nfs(volume, &definition) {
            return restricted(Source::Other(export).into(), volume);
        } else if volume.has_driver_options() {
            definition.at("driver_opts").reject(
                "only bind mounts and NFS exports are supported; create a claim, and set `external: true`",
            );
        }
        if let Some(claim_name) = existing {
            let is_of_project = self.inputs.claims.contains_key(&claim_name);
            let purpose =
                if is_of_project { Purpose::Named(name.into()) } else { Purpose::External };
            return claim(claim_name, purpose);
        }
        let short_name = self.model.short_name(name, &volume.name);
        let claim_name = self.claim_names.get(short_name).cloned();
        claim(claim_name.unwrap_or_else(|| names::label_value(name)), Purpose::Named(name.into()))
    }

    fn check_extension(&self, volume: &Volume, key: &Key) {
        let VolumeExtension { class, size } = &volume.extension;
        let is_size = |size: &String| claim_size(size).is_some();
        if (class.is_some() || size.is_some()) && (volume.external || volume.has_driver_options()) {
            key.reject("this volume gets no new claim, because it has `external` or `driver_opts`");
        } else if !size.iter().all(is_size) {
            key.at("size").reject("expected a size of at least 1Mi, such as 5Gi");
        } else if size.is_some()
            && class.as_deref().unwrap_or(self.storage_class()) == DIRECTORY_CLASS
        {
            key.at("size")
                .reject("the default class has no size limit; set `class` to local or standby");
        }
        if let Some(class) = class
            && let Some(known) = &self.inputs.classes
            && rkube_api::claims::find_class(class, |name| known.get(name)).is_none()
        {
            let hint = rkube_compose_loader::suggestion(class, known.iter().map(String::as_str));
            key.at("class").reject(format!("the cluster has no class {class:?}{hint}"));
        }
    }

    fn bind(&self, member: &Member, mount: &Mount, path: &str, key: &Key) -> Resolved {
        if is_engine_socket(path) {
            key.reject(engine_socket::rejection(member.service));
        }
        if self.is_clients(path) && matches!(self.inputs.binds, Binds::Upload { .. }) {
            return self.upload(member, Path::new(path));
        }
        let propagation = match mount.bind.as_ref().and_then(|bind| bind.propagation.as_deref()) {
            Some("shared" | "rshared") if member.service.privileged => Some("Bidirectional"),
            Some("shared" | "rshared") => {
                key.warn("mounts propagate only into the container; the other direction needs `privileged`");
                Some("HostToContainer")
            }
            Some("slave" | "rslave") => Some("HostToContainer"),
            _ => None,
        };
        let recursive = mount.bind.as_ref().and_then(|bind| bind.recursive.as_deref());
        if recursive == Some("disabled") {
            key.at("bind").at("recursive").reject(
                "a bind mount always includes the mounts below its source; mount the directories that you need",
            );
        }
        let covers_mounts_below = recursive != Some("writable");
        Resolved { propagation, covers_mounts_below, ..Source::Host(path.into()).into() }
    }

    /// Whether a path stands for files of the client, rather than for those of whichever node runs the pod.
    fn is_clients(&self, path: &str) -> bool {
        is_clients(path, &self.project.directory, &self.relative_binds)
    }

    /// Sources that contain one another share the claim of the outermost one, so that they see the same files. If no
    /// service writes to it, each pod has its own copy and can run on any node.
    fn upload(&self, member: &Member, path: &Path) -> Resolved {
        let sources =
            Vec::from_iter(self.model.all_bind_sources().filter(|s| self.is_clients(s.path)));
        let around = sources.iter().map(|s| Path::new(s.path)).filter(|s| path.starts_with(s));
        let root = around.min_by_key(|source| source.components().count()).unwrap_or(path);
        let mut inside = sources.iter().filter(|s| Path::new(s.path).starts_with(root));
        let origin = relative(root, &self.project.directory);
        let name = if inside.all(|source| source.read_only) {
            names::hashed(&format!("{} files {origin}", self.model.pod_owner(member.name)))
        } else {
            names::shared_upload(&origin)
        };
        let claim = Claim { name, origin, purpose: Purpose::Upload(root.into()) };
        let sub_path = match relative(path, root).as_str() {
            "." => UPLOAD_PATH.to_owned(),
            below => format!("{UPLOAD_PATH}/{below}"),
        };
        Resolved { sub_path: Some(sub_path), ..Source::Claim(claim).into() }
    }
}

/// Adds what the mount options of a volume deny.
fn restricted(mount: Resolved, volume: &Volume) -> Resolved {
    let is_named =
        |restriction: &MountRestriction| volume.mount_option(restriction.option()).is_some();
    let restrictions = MountRestriction::OF_KERNEL.into_iter().filter(is_named).collect();
    Resolved { restrictions, read_only: volume.mount_option("ro").is_some(), ..mount }
}

/// The source for a volume whose options describe an NFS export.
fn nfs(volume: &Volume, key: &Key) -> Option<Value> {
    volume.driver_opts.get("type").filter(|kind| matches!(kind.as_str(), "nfs" | "nfs4"))?;
    let (host, path) = volume.driver_opts.get("device")?.rsplit_once(':')?;
    let server = volume.mount_option("addr").unwrap_or(host);
    let is_applied = |option: &str| {
        option.starts_with("addr=") || ["ro", "rw", "noexec", "nosuid", "nodev"].contains(&option)
    };
    let protects_traffic = volume.mount_option("sec").is_some_and(|flavor| flavor != "sys")
        || volume.mount_option("xprtsec").is_some_and(|policy| policy != "none");
    let key = key.at("driver_opts").at("o");
    if protects_traffic {
        key.reject("`sec` and `xprtsec` need a PersistentVolume with `mountOptions`; create its claim, and set `external: true`");
    } else if volume.driver_opts.get("o").is_some_and(|all| !all.split(',').all(is_applied)) {
        key.warn("only `addr`, `ro`, `noexec`, `nosuid` and `nodev` apply to an NFS export");
    }
    let read_only = volume.mount_option("ro").map(|_| true);
    Some(json!({"nfs": compact(json!({"server": server, "path": path, "readOnly": read_only}))}))
}

/// An absolute path in a container, without empty and `.` components.
fn clean(target: &str) -> String {
    let parts = target.split('/').filter(|part| !matches!(*part, "" | "."));
    format!("/{}", Vec::from_iter(parts).join("/"))
}

/// The way from `base` to `path`, with slashes. It stays the same when the project moves to another directory.
fn relative(path: &Path, base: &Path) -> String {
    let common = path.components().zip(base.components()).take_while(|(a, b)| a == b).count();
    let up = base.components().skip(common).map(|_| "..".into());
    let down = path.components().skip(common).map(|part| part.as_os_str().to_string_lossy());
    let parts = Vec::from_iter(up.chain(down));
    if parts.is_empty() { ".".into() } else { parts.join("/") }
}
