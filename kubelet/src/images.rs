//! Checks whether an image is present, and pulls it with the pod's credentials.
//!
//! Pulls of the same image are serialized, so that later ones find the image already present.

use crate::credentials;
use crate::keyed_locks::KeyedLocks;
use crate::node::images::reported;
use crate::objects::Objects;
use crate::pod::mounted;
use crate::recorder::Recorder;
use k8s_openapi::api::core::v1::{Container, ContainerImage, Pod};
use kube::ResourceExt;
use rkube_cri::config::AuthConfig;
use rkube_cri::{CriError, Image, Runtime};
use rkube_runtime::EventType;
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

/// Finds and pulls images.
pub struct Images {
    runtime: Arc<dyn Runtime>,
    objects: Arc<Objects>,
    recorder: Recorder,
    pull_locks: KeyedLocks,
    /// The images to report in the node's status; `None` until they were listed.
    reported: watch::Sender<Option<Vec<ContainerImage>>>,
    /// An image was added or removed since the last list.
    changed: AtomicBool,
}

impl Images {
    pub fn new(runtime: Arc<dyn Runtime>, objects: Arc<Objects>, recorder: Recorder) -> Self {
        let (reported, changed) = (watch::Sender::new(None), AtomicBool::new(true));
        Self { runtime, objects, recorder, pull_locks: KeyedLocks::default(), reported, changed }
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
        let policy = policy(container);
        if policy != "Always"
            && let Some(found) = self.inspect(&image).await?
        {
            let message = format!("Container image \"{image}\" already present on machine");
            self.recorder.pod(pod, name, EventType::Normal, "Pulled", message);
            return Ok(found.id);
        }
        if policy == "Never" {
            let message =
                format!("Container image \"{image}\" is not present with pull policy of Never");
            self.recorder.pod(pod, name, EventType::Warning, "ErrImageNeverPull", &message);
            return Err(ImageError { reason: "ErrImageNeverPull", message, image });
        }
        self.pull(pod, container, &image, policy).await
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

    /// The runtime's status of an image.
    pub async fn inspect(&self, image: &str) -> Result<Option<Image>, ImageError> {
        self.runtime.image_status(image).await.map_err(|error| ImageError {
            reason: "ImageInspectError",
            message: format!("Failed to inspect image \"{image}\": {}", error.message),
            image: image.to_owned(),
        })
    }

    async fn pull(
        &self,
        pod: &Pod,
        container: &Container,
        image: &str,
        policy: &str,
    ) -> Result<String, ImageError> {
        let name = Some(container.name.as_str());
        let waited = Instant::now();
        let _guard = self.pull_locks.acquire(image).await;
        if policy != "Always"
            && let Some(found) = self.inspect(image).await?
        {
            return Ok(found.id);
        }
        self.recorder.pod(
            pod,
            name,
            EventType::Normal,
            "Pulling",
            format!("Pulling image \"{image}\""),
        );
        let began = Instant::now();
        match self.pull_with_any(pod, image).await {
            Ok(reference) => {
                let size = self.inspect(image).await.ok().flatten().map_or(0, |image| image.size);
                let message = format!(
                    "Successfully pulled image \"{image}\" in {}ms ({}ms including waiting). Image size: {size} bytes.",
                    began.elapsed().as_millis(),
                    waited.elapsed().as_millis()
                );
                self.recorder.pod(pod, name, EventType::Normal, "Pulled", message);
                Ok(reference)
            }
            Err(error) => {
                let message = format!("Failed to pull image \"{image}\": {}", error.message);
                self.recorder.pod(pod, name, EventType::Warning, "Failed", message);
                self.recorder.pod(pod, name, EventType::Warning, "Failed", "Error: ErrImagePull");
                let image = image.to_owned();
                Err(ImageError { reason: "ErrImagePull", message: error.message, image })
            }
        }
    }

    /// Tries each of the pod's credentials for the registry, or pulls anonymously if there are none.
    async fn pull_with_any(&self, pod: &Pod, image: &str) -> Result<String, CriError> {
        let mut credentials: Vec<Option<AuthConfig>> =
            self.credentials(pod, image).await.into_iter().map(Some).collect();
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
            let secret = self.objects.secret(&namespace, &name).await;
            match secret.map_err(|error| error.to_string()).and_then(|s| credentials::read(&s)) {
                Ok(credentials) => found.extend(credentials),
                Err(error) => {
                    let message = format!(
                        "Unable to retrieve some image pull secrets ({name}); attempting to pull the image may not succeed: {error}"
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

/// Strips the tag and the digest from an image name.
pub fn repository(image: &str) -> &str {
    let name = image.split('@').next().unwrap_or(image);
    name.rsplit_once(':').filter(|(_, tag)| !tag.contains('/')).map_or(name, |(name, _)| name)
}

/// The registry and the path of a repository. A name without a registry belongs to Docker Hub.
pub fn registry_and_path(repository: &str) -> (&str, &str) {
    match repository.split_once('/') {
        Some((first, path)) if first.contains(['.', ':']) || first == "localhost" => (first, path),
        _ => ("docker.io", repository),
    }
}

/// Whether garbage collection may remove an image once it is unused. The runtime records a digest in the
/// repository from which it pulls, so a tag without one came from an archive and cannot be pulled again.
pub fn is_collectable(image: &Image) -> bool {
    let is_pulled = |tag: &String| image.digests.iter().any(|d| repository(d) == repository(tag));
    !image.pinned && image.tags.iter().all(is_pulled)
}

/// Whether a name has the form `[registry[:port]/]path[:tag][@digest]`.
pub fn is_valid(image: &str) -> bool {
    let (name, digest) = image.split_once('@').map_or((image, None), |(n, d)| (n, Some(d)));
    let (path, tag) = match name.rsplit_once(':') {
        Some((path, tag)) if !tag.contains('/') => (path, Some(tag)),
        _ => (name, None),
    };
    let parts: Vec<&str> = path.split('/').collect();
    let is_host = parts.len() > 1
        && (parts[0].contains(['.', ':'])
            || parts[0] == "localhost"
            || parts[0].chars().any(char::is_uppercase));
    let rest = if is_host { &parts[1..] } else { &parts[..] };
    let is_part = |part: &&str| {
        let edges = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
        part.starts_with(edges)
            && part.ends_with(edges)
            && part.chars().all(|c| edges(c) || "._-".contains(c))
    };
    let is_tag = |tag: &str| {
        let word = |c: char| c.is_ascii_alphanumeric() || c == '_';
        tag.len() <= 128
            && tag.starts_with(word)
            && tag.chars().all(|c| word(c) || ".-".contains(c))
    };
    !rest.is_empty()
        && rest.iter().all(is_part)
        && tag.is_none_or(is_tag)
        && digest.is_none_or(|d| d.split_once(':').is_some_and(|(_, hex)| hex.len() >= 32))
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

    #[test]
    fn image_names_are_validated() {
        let good = [
            "busybox",
            "a/b/c:1",
            "localhost:5000/x/y:v1.2-3",
            "host.x/a_b",
            "x@sha256:0123456789abcdef0123456789abcdef",
        ];
        let bad = ["", "Busybox", "a//b", ":tag", "x:", "x:a b", "-x", "http://x/y"];
        assert_eq!(good.iter().filter(|i| !is_valid(i)).collect::<Vec<_>>(), Vec::<&&str>::new());
        assert_eq!(bad.iter().filter(|i| is_valid(i)).collect::<Vec<_>>(), Vec::<&&str>::new());
    }
}
