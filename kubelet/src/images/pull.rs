//! Checks whether an image is present, and gets it from another node or pulls it with the pod's credentials.
//!
//! Pulls of the same image are serialized, so that later ones find the image already present.

use super::sharing::Viewer;
use crate::config::KubeletConfig;
use crate::images::push::{Registry, hosts};
use crate::images::sharing::{self, Sharing, local_name};
use crate::images::{credentials, pause};
use crate::keyed_locks::KeyedLocks;
use crate::node::images::reported;
use crate::pod::spec::mounted;
use crate::pods::objects::Objects;
use crate::recorder::Recorder;
use anyhow::{Context as _, Result};
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::api::core::v1::{Container, ContainerImage, Pod};
use kube::{Client, ResourceExt};
use rkube_api::extensions::images::{
    COPY_REPOSITORY, PAUSE_IMAGE, PullPolicy, SharedImage, digest_of, is_shared_reference,
    is_valid, pod_reference, qualified, repository,
};
use rkube_cri::config::AuthConfig;
use rkube_cri::store::PlatformImage;
use rkube_cri::{CriError, Image, Runtime, Store};
use rkube_runtime::EventType;
use rkube_wire::logins::{self, Logins};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;
use tokio::sync::watch;

/// Why a container's image is unavailable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImageError {
    /// `ErrImagePull`, `ErrImageNeverPull`, `InvalidImageName` or `ImageInspectError`.
    pub reason: &'static str,
    /// The message of the registry or the runtime.
    pub message: String,
    pub image: String,
}

/// An image that is present and unpacked.
pub struct Resolved {
    /// The name for a pod, with a digest if every node can resolve that.
    pub reference: String,
    /// The digest of the manifest or index.
    pub digest: String,
    pub image: PlatformImage,
    pub is_shared: bool,
}

/// Finds and pulls images.
pub struct Images {
    pub store: Store,
    pub sharing: Sharing,
    runtime: Arc<dyn Runtime>,
    /// The runtime's socket.
    socket: PathBuf,
    objects: Arc<Objects>,
    recorder: Recorder,
    pull_locks: KeyedLocks,
    /// The images to report in the node's status; `None` until they were listed.
    reported: watch::Sender<Option<Vec<ContainerImage>>>,
    /// An image was added or removed since the last list.
    changed: AtomicBool,
}

impl Images {
    pub fn new(
        config: &KubeletConfig,
        client: Client,
        runtime: Arc<dyn Runtime>,
        objects: Arc<Objects>,
        recorder: Recorder,
    ) -> Self {
        let reported = watch::Sender::new(None);
        let changed = AtomicBool::new(true);
        let endpoint = &config.container_runtime_endpoint;
        let node = config.node_name.clone();
        let store = Store::new(endpoint);
        let sharing = Sharing::new(client, runtime.clone(), store.clone(), endpoint.into(), node);
        Self {
            store,
            sharing,
            runtime,
            socket: endpoint.into(),
            objects,
            recorder,
            pull_locks: KeyedLocks::default(),
            reported,
            changed,
        }
    }

    /// Lists all images on the node and updates the list for the node's status.
    pub async fn list(&self) -> Result<Vec<Image>, CriError> {
        self.changed.store(false, Ordering::Relaxed);
        let images = self.runtime.list_images().await.inspect_err(|_| self.mark_changed())?;
        self.reported.send_replace(Some(reported(&images)));
        Ok(images)
    }

    /// Lists the images if one was added or removed, so that an idle node makes no calls.
    pub async fn list_if_changed(&self) {
        if self.changed.load(Ordering::Relaxed)
            && let Err(error) = self.list().await
        {
            tracing::debug!(%error, "failed to list images, will retry");
        }
    }

    /// Records that an image was added or removed.
    pub fn mark_changed(&self) {
        self.changed.store(true, Ordering::Relaxed);
    }

    /// The images to report in the node's status.
    pub fn reported(&self) -> watch::Receiver<Option<Vec<ContainerImage>>> {
        self.reported.subscribe()
    }

    /// Ensures that a container's image is present. Returns the reference from which to create the container.
    pub async fn ensure(&self, pod: &Pod, container: &Container) -> Result<String, ImageError> {
        let image = container.image.clone().unwrap_or_default();
        let name = Some(container.name.as_str());
        if !is_valid(&image) {
            let message = format!(
                "Failed to apply default image tag \"{image}\": couldn't parse image name \"{image}\": invalid reference format"
            );
            self.recorder.pod(pod, name, EventType::Warning, "InspectFailed", &message);
            return Err(ImageError { reason: "InvalidImageName", message, image });
        }
        let events = PullEvents { recorder: &self.recorder, pod, container: name, image: &image };
        if image == PAUSE_IMAGE {
            // The host's containerd uses another image for sandboxes.
            let imported = pause::import(&*self.runtime, &self.socket).await;
            imported.map_err(|error| events.failed(format!("{error:#}")))?;
        }
        let shared = self.ensure_shared(&events).await;
        if let Some(id) = shared.map_err(|error| events.failed(error.0))? {
            return Ok(id);
        }
        let policy = policy(container);
        if policy != "Always"
            && let Some(found) = self.inspect_for(pod, &image).await?
        {
            events.present();
            return Ok(found.id);
        }
        if policy == "Never" {
            let message =
                format!("Container image \"{image}\" is not present with pull policy of Never");
            self.recorder.pod(pod, name, EventType::Warning, "ErrImageNeverPull", &message);
            return Err(ImageError { reason: "ErrImageNeverPull", message, image });
        }
        self.pull(&events, policy).await
    }

    /// Returns the ID of a shared image, or `None` for any other. Pull policies concern registries, so they do not
    /// apply.
    async fn ensure_shared(&self, events: &PullEvents<'_>) -> sharing::Result<Option<String>> {
        let namespace = events.pod.metadata.namespace.as_deref();
        let Some(shared) = self.sharing.find(namespace, events.image).await? else {
            return Ok(None);
        };
        let began = Instant::now();
        let is_present = self.sharing.copy(&shared.digest).await?.is_some();
        if !is_present {
            events.pulling();
        }
        let manifest = self.prepare(events.image, &shared).await?.manifest;
        if is_present {
            events.present();
        } else {
            events.pulled(began, began, manifest.blobs().map(|blob| blob.size).sum());
        }
        Ok(Some(manifest.config.digest))
    }

    async fn prepare(&self, name: &str, shared: &SharedImage) -> sharing::Result<PlatformImage> {
        self.sharing.prepare(name, shared).await.inspect(|_| self.mark_changed())
    }

    /// Finds an image for a build or a client, and pulls it as the policy requires. Returns `None` only for
    /// [`PullPolicy::Never`].
    pub async fn resolve(
        &self,
        viewer: &Viewer,
        name: &str,
        policy: PullPolicy,
        credentials: Vec<AuthConfig>,
    ) -> Result<Option<Resolved>> {
        let resolve = async {
            let may_reuse = policy != PullPolicy::Always || is_shared_reference(name);
            let catalogs = self.sharing.latest().await?;
            let shared = match viewer {
                Viewer::Tenant(namespace) if may_reuse => catalogs.find(Some(namespace), name),
                // A pull replaces a shared name, which a tenant may not do to those of the cluster.
                Viewer::Tenant(_) => catalogs.find(None, name),
                Viewer::Administrator(search) if may_reuse => catalogs.find_preferred(search, name),
                Viewer::Administrator(_) => None,
            };
            if let Some(shared) = sharing::required_if_shared(name, shared)? {
                return self.resolve_shared(name, shared).await.map(Some);
            }
            if may_reuse {
                if let Some(present) = self.present(name).await? {
                    return Ok(Some(present));
                }
                if let Viewer::Administrator(search) = viewer
                    && let Some(borrowed) = catalogs.borrow(search, name)
                {
                    return self.resolve_shared(name, borrowed).await.map(Some);
                }
                if policy == PullPolicy::Never {
                    return Ok(None);
                }
            }
            let _guard = self.pull_locks.acquire(name).await;
            self.pull_with_any(name, credentials)
                .await
                .map_err(|error| sharing::Error(error.message))?;
            let removed = || sharing::Error("the image was removed after its pull".to_owned());
            self.present(name).await?.ok_or_else(removed).map(Some)
        };
        resolve.await.with_context(|| format!("failed to get the image {name}"))
    }

    async fn resolve_shared(&self, name: &str, shared: SharedImage) -> sharing::Result<Resolved> {
        let image = self.prepare(name, &shared).await?;
        let reference = pod_reference(Some(name), &shared.digest);
        Ok(Resolved { reference, digest: shared.digest, image, is_shared: true })
    }

    /// An image that was pulled, or loaded without being shared.
    async fn present(&self, name: &str) -> Result<Option<Resolved>, CriError> {
        let full = qualified(name);
        let Some(record) = self.store.image(&full).await? else { return Ok(None) };
        let image = self.store.platform_image(&record.target).await?;
        let digest = record.target.digest;
        let is_pulled =
            self.store.image(&format!("{}@{digest}", repository(&full))).await?.is_some();
        let reference = if is_pulled && digest_of(name).is_none() {
            format!("{name}@{digest}")
        } else {
            name.to_owned()
        };
        Ok(Some(Resolved { reference, digest, image, is_shared: false }))
    }

    /// Ensures that the images of a container's image volumes are present. They are pulled like the container's own
    /// image.
    pub async fn ensure_volumes(&self, pod: &Pod, container: &Container) -> Result<(), ImageError> {
        for volume in mounted::images(pod, container).into_values() {
            let request = Container {
                name: container.name.clone(),
                image: volume.reference.clone(),
                image_pull_policy: volume.pull_policy.clone(),
                ..Container::default()
            };
            self.ensure(pod, &request).await?;
        }
        Ok(())
    }

    /// The names by which the runtime knows the images of a container's image volumes, by volume.
    pub async fn volume_names<'a>(
        &self,
        pod: &'a Pod,
        container: &Container,
    ) -> Result<BTreeMap<&'a str, String>> {
        let mut names = BTreeMap::new();
        for (volume, source) in mounted::images(pod, container) {
            let name = source.reference.as_deref().unwrap_or_default();
            let shared = self.sharing.find(pod.metadata.namespace.as_deref(), name).await?;
            names.insert(volume, shared.map_or(name.to_owned(), |image| local_name(name, &image)));
        }
        Ok(names)
    }

    /// Like [`Images::inspect`], without the builds of other namespaces. The runtime would find those by their ID, and
    /// even by its first digits.
    async fn inspect_for(&self, pod: &Pod, image: &str) -> Result<Option<Image>, ImageError> {
        let Some(found) = self.inspect(image).await? else { return Ok(None) };
        let name = qualified(image);
        let is_named = found.tags.contains(&name) || found.digests.contains(&name);
        let is_copy = |name: &&String| repository(name) == COPY_REPOSITORY;
        let copies = Vec::from_iter(found.digests.iter().filter(is_copy));
        let mut is_visible = is_named || copies.is_empty();
        for copy in copies {
            let namespace = pod.metadata.namespace.as_deref();
            is_visible = is_visible || self.sharing.find(namespace, copy).await.is_ok();
        }
        Ok(is_visible.then_some(found))
    }

    /// The runtime's status of an image.
    pub async fn inspect(&self, image: &str) -> Result<Option<Image>, ImageError> {
        self.runtime.image_status(image).await.map_err(|error| ImageError {
            reason: "ImageInspectError",
            message: format!("Failed to inspect image \"{image}\": {}", error.message),
            image: image.to_owned(),
        })
    }

    async fn pull(&self, events: &PullEvents<'_>, policy: &str) -> Result<String, ImageError> {
        let image = events.image;
        let waited = Instant::now();
        let _guard = self.pull_locks.acquire(image).await;
        if policy != "Always"
            && let Some(found) = self.inspect_for(events.pod, image).await?
        {
            return Ok(found.id);
        }
        events.pulling();
        let began = Instant::now();
        let pulled = self.pull_with_any(image, self.credentials(events.pod, image).await).await;
        let reference = pulled.map_err(|error| events.failed(error.message))?;
        let size = self.inspect(image).await.ok().flatten().map_or(0, |image| image.size);
        events.pulled(waited, began, size);
        Ok(reference)
    }

    /// Tries each of the credentials, or pulls anonymously if there are none.
    async fn pull_with_any(
        &self,
        image: &str,
        credentials: Vec<AuthConfig>,
    ) -> Result<String, CriError> {
        let mut credentials = Vec::from_iter(credentials.into_iter().map(Some));
        if credentials.is_empty() {
            credentials.push(None);
        }
        let mut failures: Vec<CriError> = Vec::new();
        for auth in credentials {
            match self.runtime.pull_image(image, auth).await {
                Ok(reference) => {
                    self.mark_changed();
                    return Ok(reference);
                }
                Err(error) if failures.contains(&error) => {}
                Err(error) => failures.push(error),
            }
        }
        Err(joined(failures, image))
    }

    /// The repository of a pod's image, with the first credentials that a pull tries.
    pub async fn registry(&self, pod: &Pod, image: &str) -> sharing::Result<Registry> {
        let credentials = self.credentials(pod, image).await.into_iter().next();
        self.repository(image, credentials.unwrap_or_default())
    }

    /// The repository from which an image is pulled.
    pub fn repository(&self, image: &str, credentials: AuthConfig) -> sharing::Result<Registry> {
        Registry::for_pull(&hosts::directory(&self.socket), image, credentials)
    }

    /// The plain credentials of a Secret, and its sealed login for an image.
    async fn read_pull_secret(
        &self,
        namespace: &str,
        name: &str,
        image: &str,
    ) -> anyhow::Result<Vec<credentials::Credential>> {
        let field = |secret: Secret, key: &str| {
            secret.data.and_then(|mut data| data.remove(key)).map(|bytes| bytes.0)
        };
        let secret = self.objects.secret(namespace, name).await?;
        let mut found = credentials::read(&secret)?;
        let Some(sealed) = field(secret, logins::SEALED) else { return Ok(found) };
        let scope = logins::scope(image);
        if let Some(login) = serde_json::from_slice::<Logins>(&sealed)?.get(&scope) {
            let (within, key_name) = logins::KEY_SECRET;
            let key = field(self.objects.secret(within, key_name).await?, logins::KEY_FIELD)
                .unwrap_or_default();
            found.extend(credentials::parse(&logins::open(&key, (namespace, &scope), login)?)?);
        }
        Ok(found)
    }

    async fn credentials(&self, pod: &Pod, image: &str) -> Vec<AuthConfig> {
        let namespace = pod.namespace().unwrap_or_default();
        let mut names: Vec<String> = pod
            .spec
            .iter()
            .flat_map(|s| s.image_pull_secrets.iter().flatten())
            .map(|secret| secret.name.clone())
            .collect();
        if names.is_empty() {
            let account = pod.spec.as_ref().and_then(|s| s.service_account_name.as_deref());
            let account =
                self.objects.service_account(&namespace, account.unwrap_or("default")).await;
            let secrets = account.ok().and_then(|a| a.image_pull_secrets).unwrap_or_default();
            names = secrets.into_iter().map(|secret| secret.name).collect();
        }
        let mut found = Vec::new();
        for name in names {
            match self.read_pull_secret(&namespace, &name, image).await {
                Ok(credentials) => found.extend(credentials),
                Err(error) => {
                    let message = format!(
                        "Unable to retrieve some image pull secrets ({name}); attempting to pull the image may not succeed: {error:#}"
                    );
                    self.recorder.pod(
                        pod,
                        None,
                        EventType::Warning,
                        "FailedToRetrieveImagePullSecret",
                        message,
                    );
                }
            }
        }
        credentials::for_image(found, image)
    }
}

/// Records upstream's events about the image of one container.
struct PullEvents<'a> {
    recorder: &'a Recorder,
    pod: &'a Pod,
    container: Option<&'a str>,
    image: &'a str,
}

impl PullEvents<'_> {
    fn record(&self, kind: EventType, reason: &str, message: &str) {
        self.recorder.pod(self.pod, self.container, kind, reason, message);
    }

    fn present(&self) {
        let message = format!("Container image \"{}\" already present on machine", self.image);
        self.record(EventType::Normal, "Pulled", &message);
    }

    fn pulling(&self) {
        self.record(EventType::Normal, "Pulling", &format!("Pulling image \"{}\"", self.image));
    }

    fn pulled(&self, waited: Instant, began: Instant, size: u64) {
        let message = format!(
            "Successfully pulled image \"{}\" in {}ms ({}ms including waiting). Image size: {size} bytes.",
            self.image,
            began.elapsed().as_millis(),
            waited.elapsed().as_millis()
        );
        self.record(EventType::Normal, "Pulled", &message);
    }

    fn failed(&self, message: String) -> ImageError {
        let image = self.image.to_owned();
        self.record(
            EventType::Warning,
            "Failed",
            &format!("Failed to pull image \"{image}\": {message}"),
        );
        self.record(EventType::Warning, "Failed", "Error: ErrImagePull");
        ImageError { reason: "ErrImagePull", message, image }
    }
}

/// Combines the distinct errors of all attempts.
fn joined(mut failures: Vec<CriError>, image: &str) -> CriError {
    if failures.len() == 1 {
        return failures.remove(0);
    }
    let messages: Vec<&str> = failures.iter().map(|failure| failure.message.as_str()).collect();
    let message = format!("[{}]", messages.join(", "));
    CriError::new("PullImage", image, rkube_cri::Code::Other, message)
}

/// The container's pull policy; derived from the image's tag if unset.
pub fn policy(container: &Container) -> &str {
    let image = container.image.as_deref().unwrap_or_default();
    match container.image_pull_policy.as_deref().filter(|policy| !policy.is_empty()) {
        Some(policy) => policy,
        None if image.contains('@') => "IfNotPresent",
        None => {
            let last = image.rsplit('/').next().unwrap_or_default();
            match last.split_once(':') {
                None | Some((_, "latest")) => "Always",
                Some(_) => "IfNotPresent",
            }
        }
    }
}

/// Whether garbage collection may remove an image once it is unused. The runtime records a digest in the
/// repository from which it pulls, so a tag without one came from an archive and cannot be pulled again. A copy of a
/// shared image stays until the catalog drops it.
pub fn is_collectable(image: &Image) -> bool {
    let is_pulled = |tag: &String| image.digests.iter().any(|d| repository(d) == repository(tag));
    let is_shared = image.digests.iter().any(|name| repository(name) == COPY_REPOSITORY);
    !image.pinned && !is_shared && image.tags.iter().all(is_pulled)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_pull_policy_depends_on_the_tag() {
        let of = |image: &str| {
            policy(&Container { image: Some(image.into()), ..Container::default() }).to_owned()
        };
        assert_eq!(of("busybox"), "Always");
        assert_eq!(of("host:5000/busybox"), "Always");
        assert_eq!(of("busybox:latest"), "Always");
        assert_eq!(of("host:5000/busybox:1.36"), "IfNotPresent");
        assert_eq!(of("busybox@sha256:00"), "IfNotPresent");
    }
}
