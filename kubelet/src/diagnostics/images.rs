//! Finds the images that a user may have meant, in the registry from which a pull failed.
//!
//! The registry is queried with the pod's pull credentials, so a suggestion reveals only what the pod may pull. The
//! node's images and the shared images are not searched, because they may belong to other tenants.

use crate::images::pull::Images;
use crate::images::push::Registry;
use crate::keyed_locks::KeyedLocks;
use k8s_openapi::api::core::v1::{ContainerStateWaiting, Pod};
use kube::ResourceExt;
use parking_lot::Mutex;
use rkube_api::extensions::images::{
    digest_of, is_valid, qualified, registry_and_path, repository,
};
use rkube_wire::diagnostics::nearest;
use std::collections::HashMap;
use std::time::{Duration, Instant};

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);
/// The minimum time between two lookups for one image of a pod.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(30);
const MAX_SUGGESTIONS: usize = 3;
/// The largest edit distance at which another repository is suggested.
const MAX_REPOSITORY_DISTANCE: usize = 2;

/// Whether a container waits because its registry responded that it lacks the image. Some registries deny access to a
/// repository that does not exist.
pub fn may_be_misspelt(waiting: &ContainerStateWaiting) -> bool {
    let message = waiting.message.as_deref().unwrap_or_default().to_ascii_lowercase();
    let responses = ["not found", "manifest unknown", "name unknown", "denied", "forbidden"];
    matches!(waiting.reason.as_deref(), Some("ErrImagePull" | "ImagePullBackOff"))
        && responses.iter().any(|response| message.contains(response))
}

/// Recent results, by pod and image.
#[derive(Default)]
pub struct Suggestions {
    recent: Mutex<HashMap<String, (Instant, Vec<String>)>>,
    lookups: KeyedLocks,
}

impl Suggestions {
    /// Images like `image`, nearest first. Empty if the registry lists none, or does not respond in time.
    pub async fn similar(&self, images: &Images, pod: &Pod, image: &str) -> Vec<String> {
        let key = format!("{}/{image}", pod.uid().unwrap_or_default());
        let _guard = self.lookups.acquire(&key).await;
        {
            let mut recent = self.recent.lock();
            recent.retain(|_, (since, _)| since.elapsed() < LOOKUP_INTERVAL);
            if let Some((_, found)) = recent.get(&key) {
                return found.clone();
            }
            // A cancelled request also counts as a lookup.
            recent.insert(key.clone(), (Instant::now(), Vec::new()));
        }
        let lookup = async { search(&mut images.registry(pod, image).await?, image).await };
        let found = tokio::time::timeout(LOOKUP_TIMEOUT, lookup).await.map_err(|e| e.to_string());
        let found =
            found.and_then(|found| found.map_err(|error| error.0)).unwrap_or_else(|error| {
                tracing::debug!(error, image, "failed to list similar images");
                Vec::new()
            });
        self.recent.lock().insert(key, (Instant::now(), found.clone()));
        found
    }
}

/// The nearest tags of the image's repository, or else of the nearest repository in the registry's catalog.
async fn search(
    registry: &mut Registry,
    image: &str,
) -> crate::images::sharing::Result<Vec<String>> {
    if digest_of(image).is_some() {
        return Ok(Vec::new());
    }
    let full = qualified(image);
    let (host, path) = registry_and_path(repository(&full));
    let tag = full.rsplit(':').next().unwrap_or_default();
    let (name, tags) = match registry.tags().await {
        // The name is right, so the pull failed for another reason.
        Ok(tags) if tags.iter().any(|other| other == tag) => return Ok(Vec::new()),
        Ok(tags) if !tags.is_empty() => (repository(image).to_owned(), tags),
        _ => {
            let all = registry.catalog().await?;
            let others = all.iter().map(String::as_str).filter(|other| *other != path);
            let others = others.filter(|other| is_valid(&format!("{host}/{other}:{tag}")));
            let Some(&(..=MAX_REPOSITORY_DISTANCE, other)) = nearest(path, others, 1).first()
            else {
                return Ok(Vec::new());
            };
            registry.set_repository(other);
            (format!("{host}/{other}"), registry.tags().await?)
        }
    };
    let tags = tags.iter().map(String::as_str).filter(|tag| is_valid(&format!("image:{tag}")));
    let mut ranked = nearest(tag, tags, MAX_SUGGESTIONS);
    if let [(0, _), ..] = ranked[..] {
        ranked.truncate(1);
    }
    Ok(ranked.into_iter().map(|(_, tag)| format!("{name}:{tag}")).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use http::{Request, Response};
    use http_body_util::Full;
    use hyper::body::Incoming;
    use rkube_cri::config::AuthConfig;
    use tokio_util::task::AbortOnDropHandle;

    /// A registry that requires the password `p`, and denies access to the repository `private`.
    async fn respond(request: Request<Incoming>) -> http::Result<Response<Full<Bytes>>> {
        let is_known = request.headers().get("authorization").is_some_and(|v| v == "Basic dTpw");
        let (status, body) = match request.uri().path() {
            _ if !is_known => (401, ""),
            "/v2/_catalog" => (200, r#"{"repositories": ["web", "private"]}"#),
            "/v2/web/tags/list" => (200, r#"{"tags": ["stable", "1.2", "1.3\u001b"]}"#),
            "/v2/private/tags/list" => (403, ""),
            _ => (404, ""),
        };
        Response::builder().status(status).body(body.into())
    }

    #[tokio::test]
    async fn only_images_that_the_credentials_can_list_are_suggested() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let host = listener.local_addr().unwrap();
        let _server = AbortOnDropHandle::new(tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let stream = hyper_util::rt::TokioIo::new(stream);
                let service = hyper::service::service_fn(respond);
                let server = hyper::server::conn::http1::Builder::new();
                let _ = server.serve_connection(stream, service).await;
            }
        }));
        let settings = tempfile::tempdir().unwrap();
        for (typed, password, expected) in [
            ("web:1.3", "p", &["web:1.2", "web:stable"][..]),
            ("wbe:stable", "p", &["web:stable"]),
            ("web:1.2", "p", &[]),
            ("unrelated:1", "p", &[]),
            ("privat:1", "p", &[]),
            ("web:1.3", "wrong", &[]),
        ] {
            let image = format!("{host}/{typed}");
            let auth = AuthConfig {
                username: "u".into(),
                password: password.into(),
                ..Default::default()
            };
            let mut registry = Registry::for_pull(settings.path(), &image, auth).unwrap();
            let expected = Vec::from_iter(expected.iter().map(|name| format!("{host}/{name}")));
            assert_eq!(
                search(&mut registry, &image).await.unwrap_or_default(),
                expected,
                "{typed}"
            );
        }
    }
}
