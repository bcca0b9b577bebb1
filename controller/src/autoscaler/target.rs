//! Reads and writes the scale subresource of a target of any kind.

use k8s_openapi::api::autoscaling::{v1::Scale, v2::CrossVersionObjectReference};
use kube::{
    Client, Error, Resource,
    api::{ApiResource, DynamicObject},
    core::GroupVersionKind,
    discovery,
};
use rkube_api::{meta::split_api_version, uri::escape};

/// How often a scale write is attempted on conflicts, which mostly come from the target's own controller.
const MAX_WRITE_ATTEMPTS: usize = 5;

/// A target's scale subresource.
#[derive(Clone, Debug, Default)]
pub struct Target {
    /// `spec.replicas`
    pub wanted: i32,
    /// `status.replicas`
    pub present: i32,
    /// `status.selector`
    pub selector: String,
    path: String,
    scale: Scale,
}

/// The API server's message, or the transport error.
pub(super) fn text(error: Error) -> String {
    match error {
        Error::Api(status) => status.message.clone(),
        other => other.to_string(),
    }
}

/// Discovers the resource of a kind, in the given version or else in the group's preferred one.
pub(super) async fn resource(
    client: &Client,
    api_version: Option<&str>,
    kind: &str,
) -> Result<ApiResource, String> {
    let api_version = api_version.unwrap_or("v1");
    let (group, version) = split_api_version(api_version);
    let exact = GroupVersionKind::gvk(group, version, kind);
    if let Ok((resource, _)) = discovery::pinned_kind(client, &exact).await {
        return Ok(resource);
    }
    let found = match discovery::group(client, group).await {
        Ok(group) => group.recommended_kind(kind),
        Err(Error::Discovery(_)) => None,
        Err(error) => return Err(text(error)),
    };
    let none = || format!("no matches for kind {kind:?} in group {group:?}");
    found.map(|(resource, _)| resource).ok_or_else(none)
}

impl Target {
    /// Reads the target's `scale` subresource.
    pub(super) async fn read(
        client: &Client,
        namespace: &str,
        target: &CrossVersionObjectReference,
    ) -> Result<Self, String> {
        let resource = resource(client, target.api_version.as_deref(), &target.kind).await?;
        let base = DynamicObject::url_path(&resource, Some(namespace));
        let path = format!("{base}/{}/scale", escape(&target.name));
        Ok(Self::of(get(client, &path).await.map_err(text)?, path))
    }

    fn of(scale: Scale, path: String) -> Self {
        let status = scale.status.clone().unwrap_or_default();
        Target {
            wanted: scale.spec.as_ref().and_then(|spec| spec.replicas).unwrap_or(0),
            present: status.replicas,
            selector: status.selector.unwrap_or_default(),
            path,
            scale,
        }
    }

    /// Sets the target's replicas, unless another client has changed them since they were read.
    pub(super) async fn write(
        &self,
        client: &Client,
        manager: &str,
        replicas: i32,
    ) -> Result<(), String> {
        let mut scale = self.scale.clone();
        let mut conflict = String::new();
        for _ in 0..MAX_WRITE_ATTEMPTS {
            scale.spec.get_or_insert_default().replicas = Some(replicas);
            let body = serde_json::to_vec(&scale).map_err(|error| error.to_string())?;
            let path = format!("{}?fieldManager={manager}", self.path);
            let request = http::Request::put(path).header("content-type", "application/json");
            let request = request.body(body).map_err(|error| error.to_string())?;
            match client.request::<Scale>(request).await {
                Ok(_) => return Ok(()),
                Err(Error::Api(status)) if status.reason == "Conflict" => {
                    conflict = status.message.clone();
                }
                Err(error) => return Err(text(error)),
            }
            scale = get(client, &self.path).await.map_err(text)?;
            let is_same = scale.metadata.uid == self.scale.metadata.uid;
            if !is_same || scale.spec != self.scale.spec {
                break;
            }
        }
        Err(conflict)
    }
}

async fn get(client: &Client, path: &str) -> Result<Scale, Error> {
    let request = http::Request::get(path).body(Vec::new()).map_err(Error::HttpError)?;
    client.request(request).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::{Request, Response};
    use kube::client::Body;
    use parking_lot::Mutex;
    use serde_json::{Value, json};
    use std::sync::Arc;

    fn scale(replicas: i32, version: &str) -> Value {
        json!({"kind": "Scale", "apiVersion": "autoscaling/v1",
            "metadata": {"name": "web", "uid": "u", "resourceVersion": version},
            "spec": {"replicas": replicas}})
    }

    /// Scales from 2 to 4 while another writer gets in first and leaves `between`. Returns the result and the resource
    /// versions of the attempted writes.
    async fn write_with_conflict(between: i32) -> (Result<(), String>, Vec<String>) {
        let written: Arc<Mutex<Vec<String>>> = Arc::default();
        let log = Arc::clone(&written);
        let service = tower::service_fn(move |request: Request<Body>| {
            let log = Arc::clone(&log);
            async move {
                let is_read = request.method() == http::Method::GET;
                let body = request.into_body().collect_bytes().await.unwrap_or_default();
                let sent: Value = serde_json::from_slice(&body).unwrap_or_default();
                let version = sent["metadata"]["resourceVersion"].as_str().unwrap_or("").to_owned();
                let (code, payload) = match version.as_str() {
                    _ if is_read => (200, scale(between, "2")),
                    "2" => (200, sent),
                    _ => (
                        409,
                        json!({"kind": "Status", "status": "Failure", "code": 409,
                        "reason": "Conflict", "message": "it has been modified"}),
                    ),
                };
                if !is_read {
                    log.lock().push(version);
                }
                let response = Response::builder()
                    .status(code)
                    .body(Body::from(payload.to_string().into_bytes()));
                Ok::<_, !>(response.unwrap())
            }
        });
        let client = Client::new(service, "default");
        let seen = Target::of(serde_json::from_value(scale(2, "1")).unwrap(), "/scale".into());
        let done = seen.write(&client, "test", 4).await;
        let written = written.lock().clone();
        (done, written)
    }

    #[tokio::test]
    async fn scale_write_is_retried_only_if_replicas_are_unchanged() {
        assert_eq!(write_with_conflict(2).await, (Ok(()), vec!["1".to_owned(), "2".to_owned()]));
        let conflict = Err("it has been modified".to_owned());
        assert_eq!(write_with_conflict(7).await, (conflict, vec!["1".to_owned()]));
    }
}
