//! Finds out whether the objects have changed in a way that is worth a backup.
//!
//! Leases, events, statuses and the objects that controllers derive from others do not count as changes.

use rkube_api::extensions::annotations;
use rkube_apiserver::plans::{Key, Object, Scope, View};
use rkube_wire::{backups, notifications};
use serde_json::Value;
use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

/// Resources that only record what happens, or what nodes have.
const RECORDS: [&str; 7] = [
    "certificatesigningrequests.certificates.k8s.io",
    "csistoragecapacities.storage.k8s.io",
    "endpoints",
    "events",
    "leases.coordination.k8s.io",
    "resourceslices.resource.k8s.io",
    "volumeattachments.storage.k8s.io",
];
/// Resources whose objects an owner creates again.
const DERIVED: [&str; 6] = [
    "controllerrevisions.apps",
    "endpointslices.discovery.k8s.io",
    "jobs.batch",
    "pods",
    "replicasets.apps",
    "resourceclaims.resource.k8s.io",
];
const STATUS_CONFIG_MAPS: [(&str, &str); 2] = [backups::CONFIG_MAP, notifications::OBJECTS];
/// The fields of `metadata` that a write of the status may change too.
const BOOKKEEPING: [&str; 3] = ["generation", "managedFields", "resourceVersion"];

/// The settings of all objects at one moment.
pub struct Fingerprint(HashMap<Key, Version>);

struct Version {
    revision: u64,
    settings_hash: u64,
}

impl Fingerprint {
    /// Decodes each object.
    pub fn of(view: &View) -> Self {
        let entry = |object: Arc<Object>| {
            let settings_hash = settings_hash(&object);
            (object.key.clone(), Version { revision: object.revision, settings_hash })
        };
        Fingerprint(significant_objects(view).into_iter().map(entry).collect())
    }

    /// Decodes only the objects that were written since.
    pub fn matches(&self, view: &View) -> bool {
        let is_unchanged = |object: &Arc<Object>| {
            let Some(known) = self.0.get(&object.key) else { return false };
            known.revision == object.revision || known.settings_hash == settings_hash(object)
        };
        let objects = significant_objects(view);
        objects.len() == self.0.len() && objects.iter().all(is_unchanged)
    }
}

fn significant_objects(view: &View) -> Vec<Arc<Object>> {
    let mut objects = Vec::new();
    for (resource, _) in view.resources() {
        if !RECORDS.contains(&&*resource) && !Key::is_internal(&resource) {
            let scope = Scope::all(&resource);
            objects.extend(view.range(&scope, None).filter(|object| !is_routine(object)));
        }
    }
    objects
}

fn is_routine(object: &Object) -> bool {
    let Key { resource, namespace, name } = &object.key;
    let has_owner = object.header.index.iter().any(|term| term.starts_with("owner="));
    let is_derived = has_owner && DERIVED.contains(&&**resource);
    let is_status = &**resource == "configmaps" && STATUS_CONFIG_MAPS.contains(&(namespace, name));
    is_derived || is_status
}

fn settings_hash(object: &Object) -> u64 {
    let json = object.json();
    let mut hasher = DefaultHasher::new();
    match serde_json::from_slice(&json) {
        Ok(value) => without_status(value).hash(&mut hasher),
        // Each write of such an object then counts as a change.
        Err(_) => json.hash(&mut hasher),
    }
    hasher.finish()
}

fn without_status(mut object: Value) -> Value {
    let Some(fields) = object.as_object_mut() else { return object };
    fields.remove("status");
    if let Some(Value::Object(metadata)) = fields.get_mut("metadata") {
        metadata.retain(|field, _| !BOOKKEEPING.contains(&field.as_str()));
        // The map is always present, so that an object's first status is no difference.
        let entry = metadata.entry("annotations").or_insert(Value::Object(Default::default()));
        if let Some(settings) = entry.as_object_mut() {
            settings.retain(|key, _| !annotations::is_status(key));
        }
    }
    object
}

#[cfg(test)]
mod tests {
    use super::*;
    use rkube_apiserver::{ApiServer, ApiServerConfig, Identity};
    use serde_json::json;

    const CLAIMS: &str = "/api/v1/namespaces/default/persistentvolumeclaims";
    const CLAIM: &str = "/api/v1/namespaces/default/persistentvolumeclaims/data";
    const PODS: &str = "/api/v1/namespaces/default/pods";
    const SYSTEM: &str = "/api/v1/namespaces/kube-system";

    #[tokio::test]
    async fn only_settings_count_as_changes() {
        let dir = tempfile::tempdir().unwrap();
        let server = ApiServer::start(ApiServerConfig::new(dir.path())).await.unwrap();
        let client = kube::Client::new(server.local(Identity::component("test")), "default");
        // `None` if the server has made a write of its own at the same time, as it does after its start.
        let is_change = async |method: &str, path: &str, body: Value| {
            let before = server.store().view();
            let media_type = if method == "PATCH" { "merge-patch+json" } else { "json" };
            let request = http::Request::builder().method(method).uri(path);
            let request = request.header("content-type", format!("application/{media_type}"));
            client.request_text(request.body(body.to_string().into()).unwrap()).await.unwrap();
            let after = server.store().view();
            let is_only_write = after.revision() <= before.revision() + 1;
            is_only_write.then(|| !Fingerprint::of(&before).matches(&after))
        };
        let named = |name: &str| json!({"metadata": {"name": name}});
        let annotated = |key: &str| json!({"metadata": {"annotations": {key: "live"}}});
        let pod = |name: &str, owners: Value| {
            let spec = json!({"containers": [{"name": "c", "image": "web"}]});
            json!({"metadata": {"name": name, "ownerReferences": owners}, "spec": spec})
        };
        let claim = json!({"metadata": {"name": "data"},
            "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}});
        let config_maps = format!("{SYSTEM}/configmaps");
        let secrets = format!("{SYSTEM}/secrets");

        for (method, path, body) in [
            ("POST", CLAIMS, claim),
            ("POST", PODS, pod("bare", json!([]))),
            ("POST", &config_maps, named("acme-settings")),
            ("PATCH", &format!("{config_maps}/acme-settings"), json!({"data": {"a": "b"}})),
            ("DELETE", &format!("{config_maps}/acme-settings"), json!({})),
            ("POST", &secrets, named(notifications::OBJECTS.1)),
        ] {
            assert_ne!(is_change(method, path, body).await, Some(false), "{method} {path}");
        }

        let job = json!([{"apiVersion": "batch/v1", "kind": "Job", "name": "run", "uid": "1"}]);
        let event = json!({"metadata": {"name": "e"}, "involvedObject": {"namespace": "default"}});
        for (method, path, body) in [
            ("POST", "/apis/coordination.k8s.io/v1/namespaces/default/leases", named("lock")),
            ("POST", "/api/v1/namespaces/default/events", event),
            ("POST", PODS, pod("run-1", job)),
            ("PATCH", &format!("{CLAIM}/status"), json!({"status": {"phase": "Lost"}})),
            ("PATCH", CLAIM, annotated(rkube_wire::volumes::STATUS)),
            ("POST", &config_maps, named(backups::CONFIG_MAP.1)),
            ("POST", &config_maps, named(notifications::OBJECTS.1)),
        ] {
            assert_ne!(is_change(method, path, body).await, Some(true), "{method} {path}");
        }
        assert_ne!(
            is_change("PATCH", CLAIM, annotated(rkube_wire::volumes::MODE)).await,
            Some(false)
        );
    }
}
