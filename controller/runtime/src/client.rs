//! The client through which components write.
//!
//! Every response goes straight into the kind's store (if there is one), so a component's next reconcile sees its own
//! writes even before the watch delivers them. The caller gets the trimmed object, as the store holds it.

use crate::{Cached, Caches, Metrics, ObjectKey, cache::Trimmed, decode};
use http::{HeaderName, HeaderValue, Request};
use kube::{
    Api,
    api::{ApiResource, DeleteParams, DynamicObject, Patch, PatchParams, PostParams},
    client::Body,
    core::request,
};
use serde_json::Value;
use std::{sync::Arc, time::Instant};
use thiserror::Error;
use tokio_util::sync::CancellationToken;

type BuiltRequest = Result<Request<Vec<u8>>, request::Error>;

/// The header that carries the writer's leader term.
pub const LEADER_TERM: HeaderName = HeaderName::from_static("rkube-leader-term");

/// A failed API request.
#[derive(Debug, Error)]
#[error("{verb} {kind} {key}: {}", message(source))]
pub struct ClientError {
    /// The attempted operation, such as `create` or `patch`.
    pub verb: &'static str,
    /// The object's kind, such as `Pod`.
    pub kind: String,
    pub key: ObjectKey,
    #[source]
    pub source: Box<kube::Error>,
}

impl ClientError {
    /// Returns a function that wraps the error of a request for an object of this kind.
    pub fn of<K: Cached>(
        verb: &'static str,
        key: &ObjectKey,
    ) -> impl FnOnce(kube::Error) -> ClientError {
        move |source| ClientError {
            verb,
            kind: K::kind(&()).into_owned(),
            key: key.clone(),
            source: Box::new(source),
        }
    }

    /// The object does not exist.
    pub fn is_not_found(&self) -> bool {
        self.reason() == "NotFound"
    }

    /// An object of that name already exists.
    pub fn is_already_exists(&self) -> bool {
        self.reason() == "AlreadyExists"
    }

    /// Whether a precondition (resource version, uid) failed.
    pub fn is_conflict(&self) -> bool {
        self.reason() == "Conflict"
    }

    /// The namespace is terminating and accepts no new objects.
    pub fn is_namespace_terminating(&self) -> bool {
        let causes = match self.source.as_ref() {
            kube::Error::Api(status) => status.details.as_ref().map(|d| d.causes.as_slice()),
            _ => None,
        };
        causes.unwrap_or_default().iter().any(|c| c.reason == "NamespaceTerminating")
    }

    /// The machine-readable reason from the API server, or an empty string.
    pub fn reason(&self) -> &str {
        match self.source.as_ref() {
            kube::Error::Api(status) => &status.reason,
            _ => "",
        }
    }

    /// The API server's error message.
    pub fn message(&self) -> String {
        message(&self.source)
    }
}

fn message(error: &kube::Error) -> String {
    match error {
        kube::Error::Api(status) => status.message.clone(),
        other => other.to_string(),
    }
}

/// The API client through which components write objects. Clones share their state.
#[derive(Clone)]
pub struct Client {
    kube: kube::Client,
    caches: Caches,
    manager: Arc<str>,
}

impl Client {
    /// A client that writes as field manager `manager` and stores the results in `caches`.
    pub fn new(kube: kube::Client, caches: Caches, manager: &str) -> Self {
        Client { kube, caches, manager: manager.into() }
    }

    /// A clone that uses another field manager.
    pub fn managed_by(&self, manager: &str) -> Self {
        Client { manager: manager.into(), ..self.clone() }
    }

    /// The field manager name that appears in `managedFields`.
    pub fn manager(&self) -> &str {
        &self.manager
    }

    /// The underlying client, for calls that have no method here.
    pub fn kube(&self) -> &kube::Client {
        &self.kube
    }

    pub async fn create<K: Cached>(&self, object: &K) -> Result<K, ClientError> {
        let key = ObjectKey::of(object.object_meta());
        let failed = || ClientError::of::<K>("create", &key);
        let body = serde_json::to_vec(object).map_err(kube::Error::SerdeError).map_err(failed())?;
        self.write(self.requests::<K>(&key).create(&self.post_params(), body))
            .await
            .map_err(failed())
    }

    pub async fn patch<K: Cached>(
        &self,
        key: &ObjectKey,
        patch: Patch<Value>,
    ) -> Result<K, ClientError> {
        let request = self.requests::<K>(key).patch(&key.name, &self.patch_params(&patch), &patch);
        self.write(request).await.map_err(ClientError::of::<K>("patch", key))
    }

    /// Patches an object's status.
    pub async fn patch_status<K: Cached>(
        &self,
        key: &ObjectKey,
        patch: Patch<Value>,
    ) -> Result<K, ClientError> {
        let params = self.patch_params(&patch);
        let request =
            self.requests::<K>(key).patch_subresource("status", &key.name, &params, &patch);
        self.write(request).await.map_err(ClientError::of::<K>("patch status of", key))
    }

    /// Deletes an object. A missing object is an error ([`is_not_found`](ClientError::is_not_found)).
    pub async fn delete<K: Cached>(
        &self,
        key: &ObjectKey,
        params: &DeleteParams,
    ) -> Result<(), ClientError> {
        let request = self.requests::<K>(key).delete(&key.name, params);
        let response = self.send(request).await.map_err(ClientError::of::<K>("delete", key))?;
        // The response may be a `Status` instead of the object.
        if let Ok(object) = K::read_trimmed(&response)
            && object.object_meta().deletion_timestamp.is_some()
        {
            self.remember(Trimmed(object));
        }
        Ok(())
    }

    /// Reads an object from the API server, bypassing the cache.
    pub async fn get_live<K: Cached>(&self, key: &ObjectKey) -> Result<Option<K>, ClientError> {
        let api = K::api(self.kube.clone(), &key.namespace);
        match decode::get(api, &key.name).await.map_err(ClientError::of::<K>("get", key)) {
            Err(error) if error.is_not_found() => Ok(None),
            found => found.map(Some),
        }
    }

    /// Reads an object of any kind from the API server.
    pub async fn get_live_dynamic(
        &self,
        resource: &ApiResource,
        key: &ObjectKey,
    ) -> Result<Option<DynamicObject>, ClientError> {
        let done = self.dynamic(resource, key).get_opt(&key.name).await;
        done.map_err(failed_dynamic("get", resource, key))
    }

    /// Creates an object of any kind.
    pub async fn create_dynamic(
        &self,
        resource: &ApiResource,
        object: &DynamicObject,
    ) -> Result<(), ClientError> {
        let key = ObjectKey::of(&object.metadata);
        let done = self.dynamic(resource, &key).create(&self.post_params(), object).await;
        done.map(drop).map_err(failed_dynamic("create", resource, &key))
    }

    /// Patches an object of any kind.
    pub async fn patch_dynamic(
        &self,
        resource: &ApiResource,
        key: &ObjectKey,
        patch: Patch<Value>,
    ) -> Result<(), ClientError> {
        let api = self.dynamic(resource, key);
        let done = api.patch(&key.name, &self.patch_params(&patch), &patch).await;
        done.map(drop).map_err(failed_dynamic("patch", resource, key))
    }

    /// Patches the status of an object of any kind.
    pub async fn patch_status_dynamic(
        &self,
        resource: &ApiResource,
        key: &ObjectKey,
        patch: Patch<Value>,
    ) -> Result<(), ClientError> {
        let params = self.patch_params(&patch);
        let done = self.dynamic(resource, key).patch_status(&key.name, &params, &patch).await;
        done.map(drop).map_err(failed_dynamic("patch status of", resource, key))
    }

    /// Deletes an object of any kind.
    pub async fn delete_dynamic(
        &self,
        resource: &ApiResource,
        key: &ObjectKey,
        params: &DeleteParams,
    ) -> Result<(), ClientError> {
        let done = self.dynamic(resource, key).delete(&key.name, params).await;
        done.map(drop).map_err(failed_dynamic("delete", resource, key))
    }

    fn dynamic(&self, resource: &ApiResource, key: &ObjectKey) -> Api<DynamicObject> {
        match key.namespace.as_str() {
            "" => Api::all_with(self.kube.clone(), resource),
            namespace => Api::namespaced_with(self.kube.clone(), namespace, resource),
        }
    }

    fn post_params(&self) -> PostParams {
        PostParams { field_manager: Some(self.manager.to_string()), ..PostParams::default() }
    }

    fn patch_params(&self, patch: &Patch<Value>) -> PatchParams {
        let params =
            PatchParams { field_manager: Some(self.manager.to_string()), ..PatchParams::default() };
        if matches!(patch, Patch::Apply(_)) { params.force() } else { params }
    }

    fn requests<K: Cached>(&self, key: &ObjectKey) -> request::Request {
        request::Request::new(K::api(self.kube.clone(), &key.namespace).resource_url())
    }

    async fn send(&self, request: BuiltRequest) -> kube::Result<String> {
        self.kube.request_text(request.map_err(kube::Error::BuildRequest)?).await
    }

    async fn write<K: Cached>(&self, request: BuiltRequest) -> kube::Result<K> {
        let response = self.send(request).await?;
        let object = K::read_trimmed(&response).map_err(kube::Error::SerdeError)?;
        self.remember(Trimmed(object.clone()));
        Ok(Arc::unwrap_or_clone(object))
    }

    fn remember<K: Cached>(&self, object: Trimmed<K>) {
        if let Some(store) = self.caches.opened::<K>() {
            store.keep(object);
        }
    }
}

fn failed_dynamic(
    verb: &'static str,
    resource: &ApiResource,
    key: &ObjectKey,
) -> impl FnOnce(kube::Error) -> ClientError {
    let kind = resource.kind.clone();
    let key = key.clone();
    move |source| ClientError { verb, kind, key, source: Box::new(source) }
}

/// Wraps a client to record request metrics and add the leader term, if any, to each request. Requests fail once
/// `cancelled` is cancelled.
pub fn instrument(
    client: kube::Client,
    metrics: Metrics,
    term: Option<u64>,
    cancelled: CancellationToken,
) -> kube::Client {
    let namespace = client.default_namespace().to_owned();
    let send = move |mut request: Request<Body>| {
        let client = client.clone();
        let metrics = metrics.clone();
        let cancelled = cancelled.clone();
        async move {
            if cancelled.is_cancelled() {
                return Err(kube::Error::Service("no longer the leader".into()));
            }
            if let Some(term) = term {
                request.headers_mut().insert(LEADER_TERM, HeaderValue::from(term));
            }
            let method = request.method().clone();
            let start = Instant::now();
            let response = client.send(request).await;
            let code =
                response.as_ref().map_or("<error>".into(), |a| a.status().as_u16().to_string());
            metrics.request(method.as_str(), &code, start.elapsed().as_secs_f64());
            response
        }
    };
    kube::Client::new(tower::service_fn(send), namespace)
}
