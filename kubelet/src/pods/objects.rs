//! Reads the ConfigMaps, Secrets and Services that the node's pods refer to.
//!
//! A read for a starting container is never cached. Objects that back volumes are watched individually for as long as a
//! pod uses them, because a node may read only what its pods need.

use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::authentication::v1::{
    BoundObjectReference, TokenRequest, TokenRequestSpec, TokenRequestStatus,
};
use k8s_openapi::api::certificates::v1::ClusterTrustBundle;
use k8s_openapi::api::core::v1::{
    ConfigMap, PersistentVolume, PersistentVolumeClaim, Pod, Secret, Service, ServiceAccount,
};
use k8s_openapi::api::node::v1::RuntimeClass;
use kube::api::{Api, ListParams, PostParams};
use kube::{Client, Resource, ResourceExt};
use parking_lot::Mutex;
use rkube_process::Tasks;
use rkube_runtime::list_watch::{Event, ListWatch};
use serde::de::DeserializeOwned;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;
use thiserror::Error;
use tokio::sync::{mpsc, watch};
use tokio_util::task::AbortOnDropHandle;

/// How long a starting container waits for the first list of Services.
const SERVICES_TIMEOUT: Duration = Duration::from_secs(2);

/// The delay before a forbidden watch is retried.
const FORBIDDEN_RETRY_DELAY: Duration = Duration::from_secs(300);

/// Why an object could not be read.
#[derive(Debug, Error)]
pub enum ObjectError {
    /// The object does not exist.
    #[error("{0} not found")]
    NotFound(String),
    /// The request failed.
    #[error("{what}: {}", error_message(cause))]
    Api {
        /// The object's kind and name.
        what: String,
        cause: Box<kube::Error>,
    },
}

/// An object that backs a volume.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Key {
    /// A ConfigMap's namespace and name.
    ConfigMap(String, String),
    /// A Secret's namespace and name.
    Secret(String, String),
    /// A PersistentVolumeClaim's namespace and name.
    Claim(String, String),
    /// All ClusterTrustBundles.
    TrustBundles,
}

struct Watched {
    users: BTreeSet<String>,
    versions: Arc<Mutex<Versions>>,
    _task: AbortOnDropHandle<()>,
}

/// An object's resource version; `None` if the object does not exist.
type Version = Option<String>;

/// The versions of one object. Reads and the watch are not ordered relative to each other, so the side that finds them
/// different triggers a volume refresh, whose read is at least as new as both.
#[derive(Default)]
struct Versions {
    /// The version from which volumes were last built.
    read: Option<Version>,
    /// The version that the watch last reported.
    seen: Option<Version>,
}

impl Versions {
    /// Records a read. Returns true if the watch has reported another version.
    fn record_read(&mut self, version: Version) -> bool {
        let is_changed = self.seen.as_ref().is_some_and(|seen| *seen != version);
        self.read = Some(version);
        is_changed
    }

    /// Records a watch event. Returns true if volumes may have been built from another version.
    fn record_seen(&mut self, version: Version) -> bool {
        let differs = |other: &Option<Version>| other.as_ref().is_some_and(|o| *o != version);
        let is_changed = differs(&self.seen) || differs(&self.read);
        self.seen = Some(version);
        is_changed
    }
}

/// Reads objects and reports which pods' volumes are out of date.
pub struct Objects {
    client: Client,
    watched: Mutex<BTreeMap<Key, Watched>>,
    changed: mpsc::Sender<Key>,
    services: watch::Receiver<Option<Arc<Vec<Service>>>>,
    tasks: Tasks,
    _watching: AbortOnDropHandle<()>,
}

impl Objects {
    /// Starts the watch on Services. Keys of changed objects are sent to `changed`.
    pub fn start(client: Client, changed: mpsc::Sender<Key>, tasks: Tasks) -> Arc<Self> {
        let (sender, services) = watch::channel(None);
        let watch_client = client.clone();
        let _watching = tasks
            .spawn("services-watch", move || watch_services(watch_client.clone(), sender.clone()));
        Arc::new(Self { client, watched: Mutex::default(), changed, services, tasks, _watching })
    }

    /// Reads a ConfigMap.
    pub async fn config_map(&self, namespace: &str, name: &str) -> Result<ConfigMap, ObjectError> {
        let found = self.get("configmap", namespace, name).await;
        self.check_read_version(Key::ConfigMap(namespace.into(), name.into()), &found).await;
        found
    }

    /// Reads a Secret.
    pub async fn secret(&self, namespace: &str, name: &str) -> Result<Secret, ObjectError> {
        let found = self.get("secret", namespace, name).await;
        self.check_read_version(Key::Secret(namespace.into(), name.into()), &found).await;
        found
    }

    /// Reads a ServiceAccount.
    pub async fn service_account(
        &self,
        namespace: &str,
        name: &str,
    ) -> Result<ServiceAccount, ObjectError> {
        self.get("serviceaccount", namespace, name).await
    }

    /// Reads a PersistentVolumeClaim.
    pub async fn claim(
        &self,
        namespace: &str,
        name: &str,
    ) -> Result<PersistentVolumeClaim, ObjectError> {
        let found = self.get("persistentvolumeclaim", namespace, name).await;
        self.check_read_version(Key::Claim(namespace.into(), name.into()), &found).await;
        found
    }

    /// Reads a PersistentVolume.
    pub async fn volume(&self, name: &str) -> Result<PersistentVolume, ObjectError> {
        let found = Api::<PersistentVolume>::all(self.client.clone()).get(name).await;
        found.map_err(|error| failed("persistentvolume", name, error))
    }

    /// The namespace and the name of a PersistentVolume's claim.
    pub async fn claim_of(&self, volume: &str) -> Result<Option<(String, String)>, ObjectError> {
        let claim = self.volume(volume).await?.spec.and_then(|spec| spec.claim_ref);
        Ok(claim.and_then(|claim| claim.namespace.zip(claim.name)))
    }

    /// Lists the ClusterTrustBundles.
    pub async fn trust_bundles(&self) -> Result<Vec<ClusterTrustBundle>, ObjectError> {
        let api = Api::<ClusterTrustBundle>::all(self.client.clone());
        match api.list(&ListParams::default()).await {
            Ok(list) => Ok(list.items),
            Err(error) => {
                Err(ObjectError::Api { what: "clustertrustbundles".into(), cause: Box::new(error) })
            }
        }
    }

    /// The runtime handler of a pod's RuntimeClass; empty if it has none.
    pub async fn runtime_handler(&self, pod: &Pod) -> Result<String, ObjectError> {
        let class = pod.spec.as_ref().and_then(|spec| spec.runtime_class_name.as_deref());
        let Some(name) = class.filter(|name| !name.is_empty()) else { return Ok(String::new()) };
        let found = Api::<RuntimeClass>::all(self.client.clone()).get(name).await;
        let class = found.map_err(|error| failed("runtimeclass.node.k8s.io", name, error))?;
        Ok(class.handler)
    }

    /// Requests a service account token that is bound to a pod.
    pub async fn token(
        &self,
        pod: &Pod,
        audiences: Option<Vec<String>>,
        expiration_seconds: Option<i64>,
    ) -> Result<TokenRequestStatus, ObjectError> {
        let account = pod.spec.as_ref().and_then(|spec| spec.service_account_name.as_deref());
        let account = account.unwrap_or("default");
        let bound_object = BoundObjectReference {
            api_version: Some("v1".into()),
            kind: Some("Pod".into()),
            name: pod.metadata.name.clone(),
            uid: pod.metadata.uid.clone(),
        };
        let spec = TokenRequestSpec {
            audiences,
            expiration_seconds,
            bound_object_ref: Some(bound_object),
            ..TokenRequestSpec::default()
        };
        let namespace = pod.namespace().unwrap_or_default();
        let api: Api<ServiceAccount> = Api::namespaced(self.client.clone(), &namespace);
        let request = TokenRequest { spec: Some(spec), ..TokenRequest::default() };
        let response = api.create_token_request(account, &PostParams::default(), &request).await;
        let created =
            response.map_err(|error| failed("token of serviceaccount", account, error))?;
        Ok(created.status.unwrap_or_default())
    }

    /// Returns all Services, waiting for the initial list.
    pub async fn services(&self) -> Arc<Vec<Service>> {
        let mut services = self.services.clone();
        let listed =
            tokio::time::timeout(SERVICES_TIMEOUT, services.wait_for(Option::is_some)).await;
        match listed {
            Ok(Ok(list)) => list.clone().unwrap_or_default(),
            _ => Arc::default(),
        }
    }

    /// Sets the objects that back a pod's volumes, and watches them.
    pub fn track(&self, uid: &str, keys: &BTreeSet<Key>) {
        let mut watched = self.watched.lock();
        for (key, entry) in watched.iter_mut() {
            if !keys.contains(key) {
                entry.users.remove(uid);
            }
        }
        watched.retain(|_, entry| !entry.users.is_empty());
        for key in keys {
            let entry = watched.entry(key.clone()).or_insert_with(|| self.watch(key));
            entry.users.insert(uid.to_owned());
        }
    }

    /// UIDs of the pods whose volumes an object backs.
    pub fn users(&self, key: &Key) -> Vec<String> {
        self.watched.lock().get(key).map(|w| w.users.iter().cloned().collect()).unwrap_or_default()
    }

    /// Triggers a volume refresh if the version that was read differs from the one that the watch reported.
    async fn check_read_version<K: ResourceExt>(&self, key: Key, found: &Result<K, ObjectError>) {
        let version = match found {
            Ok(object) => object.resource_version(),
            Err(ObjectError::NotFound(_)) => None,
            Err(ObjectError::Api { .. }) => return,
        };
        let versions = self.watched.lock().get(&key).map(|watched| watched.versions.clone());
        if versions.is_some_and(|versions| versions.lock().record_read(version)) {
            // The receiver is gone when the kubelet stops.
            let _ = self.changed.send(key).await;
        }
    }

    async fn get<K>(&self, what: &str, namespace: &str, name: &str) -> Result<K, ObjectError>
    where
        K: Resource<Scope = NamespaceResourceScope, DynamicType = ()>,
        K: Clone + DeserializeOwned + Debug,
    {
        let api: Api<K> = Api::namespaced(self.client.clone(), namespace);
        api.get(name).await.map_err(|error| failed(what, name, error))
    }

    fn watch(&self, key: &Key) -> Watched {
        match key {
            Key::ConfigMap(namespace, name) => {
                self.watch_kind::<ConfigMap>("configmap-watch", namespace, name, key)
            }
            Key::Secret(namespace, name) => {
                self.watch_kind::<Secret>("secret-watch", namespace, name, key)
            }
            Key::Claim(namespace, name) => {
                self.watch_kind::<PersistentVolumeClaim>("claim-watch", namespace, name, key)
            }
            Key::TrustBundles => {
                let client = self.client.clone();
                let changed = self.changed.clone();
                let task = self.tasks.spawn("trust-bundle-watch", move || {
                    watch_trust_bundles(client.clone(), changed.clone())
                });
                Watched { users: BTreeSet::new(), versions: Arc::default(), _task: task }
            }
        }
    }

    fn watch_kind<K>(&self, task: &'static str, namespace: &str, name: &str, key: &Key) -> Watched
    where
        K: Resource<Scope = NamespaceResourceScope, DynamicType = ()>,
        K: Clone + DeserializeOwned + Debug + Send + 'static,
    {
        let api: Api<K> = Api::namespaced(self.client.clone(), namespace);
        // A claim is watched only after it was read, so its first watched version counts as a change.
        let read = matches!(key, Key::Claim(..)).then_some(None);
        let versions = Arc::new(Mutex::new(Versions { read, seen: None }));
        let name = name.to_owned();
        let key = key.clone();
        let shared = versions.clone();
        let changed = self.changed.clone();
        let task = self.tasks.spawn(task, move || {
            watch_one(api.clone(), name.clone(), key.clone(), shared.clone(), changed.clone())
        });
        Watched { users: BTreeSet::new(), versions, _task: task }
    }
}

/// The API server's message, if the error has one.
fn error_message(error: &kube::Error) -> String {
    match error {
        kube::Error::Api(status) => status.message.clone(),
        other => other.to_string(),
    }
}

fn failed(what: &str, name: &str, error: kube::Error) -> ObjectError {
    let what = format!("{what} \"{name}\"");
    match &error {
        kube::Error::Api(status) if status.code == 404 => ObjectError::NotFound(what),
        _ => ObjectError::Api { what, cause: Box::new(error) },
    }
}

/// Sends the key whenever the object has a version from which volumes may not have been built.
async fn watch_one<K>(
    api: Api<K>,
    name: String,
    key: Key,
    versions: Arc<Mutex<Versions>>,
    changed: mpsc::Sender<Key>,
) where
    K: Resource + Clone + DeserializeOwned + Debug + Send + 'static,
{
    let mut object = ListWatch::new(api).fields(&format!("metadata.name={name}"));
    loop {
        let version = match object.next().await {
            Event::Undecodable(_) => continue,
            Event::Listed { skipped, .. } if !skipped.0.is_empty() => continue,
            Event::Listed { items, .. } => items.first().and_then(ResourceExt::resource_version),
            Event::Applied(object) => object.resource_version(),
            Event::Deleted(_) => None,
            Event::Failed(kube::Error::Api(status)) if status.code == 403 => {
                // The upstream API server allows nodes to get PVCs but not to watch them.
                if let Key::Claim(..) = key {
                    tokio::time::sleep(FORBIDDEN_RETRY_DELAY).await;
                }
                continue;
            }
            Event::Failed(_) => continue,
        };
        let is_changed = versions.lock().record_seen(version);
        if is_changed && changed.send(key.clone()).await.is_err() {
            return;
        }
    }
}

/// Sends the key at each change of any bundle, and after each list.
async fn watch_trust_bundles(client: Client, changed: mpsc::Sender<Key>) {
    let mut bundles = ListWatch::<ClusterTrustBundle>::new(Api::all(client));
    loop {
        if matches!(bundles.next().await, Event::Undecodable(_) | Event::Failed(_)) {
            continue;
        }
        if changed.send(Key::TrustBundles).await.is_err() {
            return;
        }
    }
}

async fn watch_services(client: Client, to: watch::Sender<Option<Arc<Vec<Service>>>>) {
    let mut services = ListWatch::<Service>::new(Api::all(client));
    let mut known: BTreeMap<(String, String), Service> = BTreeMap::new();
    let key = |service: &Service| (service.namespace().unwrap_or_default(), service.name_any());
    loop {
        let event = tokio::select! {
            event = services.next() => event,
            () = to.closed() => return,
        };
        match event {
            Event::Listed { items, skipped, .. } => {
                known.retain(|(namespace, name), _| skipped.contains(namespace, name));
                known.extend(items.into_iter().map(|service| (key(&service), service)));
            }
            Event::Applied(service) => {
                known.insert(key(&service), service);
            }
            Event::Deleted(service) => {
                known.remove(&key(&service));
            }
            // A node that may not list Services publishes an empty list, so that containers do not wait.
            Event::Failed(kube::Error::Api(status)) if status.code == 403 => {}
            Event::Undecodable(_) | Event::Failed(_) => continue,
        }
        to.send_replace(Some(Arc::new(known.values().cloned().collect())));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn change_between_a_read_and_the_first_list_is_detected() {
        let version = |number: &str| Some(number.to_owned());
        let mut versions = Versions::default();
        assert!(!versions.record_read(version("1")));
        assert!(versions.record_seen(version("2")));
        assert!(!versions.record_read(version("2")), "one refresh is enough");
        assert!(versions.record_seen(None), "it is gone");
        // A read's response may arrive after the watch event.
        let mut versions = Versions::default();
        assert!(!versions.record_seen(version("2")));
        assert!(versions.record_read(version("1")));
        assert!(!versions.record_read(version("2")));
    }
}
