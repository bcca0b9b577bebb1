//! Adoption and release of owned objects, and write preconditions. An orphan that matches a controller's selector is
//! adopted; an owned object that no longer matches is released.

use crate::common::{namespace, uid};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{
    LabelSelector as TypedSelector, ObjectMeta, OwnerReference,
};
use kube::api::{Patch, Preconditions};
use rkube_api::object::typed::controller_of;
use rkube_api::selector::LabelSelector;
use rkube_runtime::{Cached, Client, ClientError, ObjectKey, Store, Stored};
use serde_json::{Value, json};
use std::{collections::HashSet, sync::Arc};

/// The candidates that a controller owns, should adopt and should release.
#[derive(Debug)]
pub struct Claim<K> {
    pub owned: Vec<Arc<K>>,
    pub adopt: Vec<Arc<K>>,
    pub release: Vec<Arc<K>>,
}

/// Classifies `candidates` for `owner`. A terminating owner adopts nothing.
pub fn claim<K: Stored>(
    owner: &ObjectMeta,
    selector: &LabelSelector,
    candidates: &[Arc<K>],
) -> Claim<K> {
    let mut claim = Claim { owned: Vec::new(), adopt: Vec::new(), release: Vec::new() };
    for object in candidates {
        let meta = object.object_meta();
        let matches = selector.matches(&meta.labels);
        let is_deleted = meta.deletion_timestamp.is_some() || owner.deletion_timestamp.is_some();
        match controller_of(meta) {
            Some(controller) if controller.uid != uid(owner) => {}
            Some(_) if matches || is_deleted => claim.owned.push(object.clone()),
            Some(_) => claim.release.push(object.clone()),
            None if matches && !is_deleted => claim.adopt.push(object.clone()),
            None => {}
        }
    }
    claim
}

/// The owners of kind `O` to enqueue for an object: its controller or, for an orphan, those whose selector matches.
pub fn owners_of<O: Cached>(
    owners: &Store<O>,
    meta: &ObjectMeta,
    selector: impl Fn(&Arc<O>) -> LabelSelector,
) -> Vec<ObjectKey> {
    let namespace = namespace(meta);
    if let Some(owner) = controller_of(meta) {
        let ours = owner.kind == O::kind(&()) && owner.api_version == O::api_version(&());
        return ours.then(|| ObjectKey::new(namespace, &owner.name)).into_iter().collect();
    }
    let nearby = owners.in_namespace(namespace);
    let matching = nearby.iter().filter(|owner| selector(owner).matches(&meta.labels));
    matching.map(|owner| ObjectKey::of(owner.object_meta())).collect()
}

/// The selector of a spec. An invalid one selects nothing; the API server rejects those anyway.
pub fn selector_of(typed: &TypedSelector) -> LabelSelector {
    LabelSelector::from_typed(typed).unwrap_or(LabelSelector::nothing())
}

/// Delete precondition: the same uid, in any version.
pub fn this_object(meta: &ObjectMeta) -> Preconditions {
    Preconditions { uid: meta.uid.clone(), resource_version: None }
}

/// Delete precondition: the same uid and resource version.
pub fn this_version(meta: &ObjectMeta) -> Preconditions {
    Preconditions { resource_version: meta.resource_version.clone(), ..this_object(meta) }
}

/// The patch that adds `owner` to an object, on condition that its uid is unchanged.
fn adoption(object_uid: &str, owner: &OwnerReference) -> Patch<Value> {
    Patch::Strategic(json!({ "metadata": { "uid": object_uid, "ownerReferences": [owner] } }))
}

/// Whether a live read shows that the owner still exists and is not being deleted.
pub async fn can_adopt<O: Cached>(
    client: &Client,
    owner: &ObjectMeta,
) -> Result<bool, ClientError> {
    let live = client.get_live::<O>(&ObjectKey::of(owner)).await?;
    Ok(live.is_some_and(|live| {
        let live = live.object_meta();
        live.uid == owner.uid && live.deletion_timestamp.is_none()
    }))
}

/// Adopts an object, unless a live read shows that the owner is gone or being deleted.
pub async fn adopt<O: Cached, K: Cached>(
    client: &Client,
    owner: &ObjectMeta,
    object: &K,
    reference: &OwnerReference,
) -> Result<(), ClientError> {
    if can_adopt::<O>(client, owner).await? {
        let patch = adoption(uid(object.object_meta()), reference);
        client.patch::<K>(&ObjectKey::of(object.object_meta()), patch).await?;
    }
    Ok(())
}

/// The patch that removes an owner reference.
pub fn release(object_uid: &str, owner_uid: &str) -> Patch<Value> {
    Patch::Strategic(json!({ "metadata": {
        "uid": object_uid,
        "ownerReferences": [{ "$patch": "delete", "uid": owner_uid }],
    } }))
}

/// A merge patch with a uid precondition, so that a recreated object of the same name is not modified.
pub fn if_same_uid(meta: &ObjectMeta, mut patch: Value) -> Patch<Value> {
    patch["metadata"]["uid"] = uid(meta).into();
    Patch::Merge(patch)
}

/// A merge patch with a resource version precondition: it fails if the object has changed since it was read.
pub fn if_same_version(meta: &ObjectMeta, mut patch: Value) -> Patch<Value> {
    patch["metadata"]["resourceVersion"] = meta.resource_version.clone().into();
    if_same_uid(meta, patch)
}

/// The patch that removes a finalizer, with a resource version precondition.
pub fn without_finalizer(meta: &ObjectMeta, finalizer: &str) -> Patch<Value> {
    let left: Vec<_> = meta.finalizers.iter().flatten().filter(|f| *f != finalizer).collect();
    if_same_version(meta, json!({"metadata": {"finalizers": left}}))
}

/// Treats `NotFound` as success.
pub fn ignore_not_found<T>(done: Result<T, ClientError>) -> Result<(), ClientError> {
    match done {
        Err(error) if !error.is_not_found() => Err(error),
        _ => Ok(()),
    }
}

/// Treats `AlreadyExists` as success.
pub fn ignore_already_exists<T>(done: Result<T, ClientError>) -> Result<(), ClientError> {
    match done {
        Err(error) if !error.is_already_exists() => Err(error),
        _ => Ok(()),
    }
}

/// Whether the outcome of a request is unknown: there was no response, or a 5xx one.
pub fn is_outcome_unknown(error: &ClientError) -> bool {
    match error.source.as_ref() {
        kube::Error::Api(status) => status.code >= 500,
        _ => true,
    }
}

/// A `Conflict` error for an action that was planned from a stale cache. It is retried like a conflict from the API
/// server.
pub fn stale_cache_error<K: Cached>(key: &ObjectKey) -> ClientError {
    let status = kube::core::Status::failure("the cache is stale", "Conflict");
    ClientError::of::<K>("act on", key)(kube::Error::Api(status.boxed()))
}

/// The names that a new object of this owner could collide with.
pub fn taken_names<K: Cached>(objects: &Store<K>, owner: &ObjectKey) -> HashSet<String> {
    // A long name is truncated to fit a suffix and a Job's index, but never below this length.
    const MIN_PREFIX_LEN: usize = 40;
    objects.names(&owner.namespace, &owner.name[..owner.name.floor_char_boundary(MIN_PREFIX_LEN)])
}

#[cfg(test)]
mod tests {
    use super::*;
    use rkube_runtime::Pod;
    use std::collections::BTreeMap;

    fn pod(name: &str, app: &str, owner: Option<&str>) -> Arc<Pod> {
        let owner = owner.map(|uid| OwnerReference {
            uid: uid.into(),
            controller: Some(true),
            ..Default::default()
        });
        let metadata = ObjectMeta {
            name: Some(name.into()),
            labels: Some(BTreeMap::from([("app".into(), app.into())])),
            owner_references: owner.map(|o| vec![o]),
            ..Default::default()
        };
        Arc::new(Pod { metadata, ..Default::default() })
    }

    #[test]
    fn outcome_is_known_only_for_client_errors() {
        let failed = |code: u16| {
            let status = kube::core::Status { code, ..kube::core::Status::failure("", "") };
            ClientError::of::<Pod>("create", &ObjectKey::default())(kube::Error::Api(
                status.boxed(),
            ))
        };
        assert!(is_outcome_unknown(&failed(504)));
        assert!(!is_outcome_unknown(&failed(409)));
        assert!(!is_outcome_unknown(&stale_cache_error::<Pod>(&ObjectKey::default())));
        let broken = kube::Error::Service("broken".into());
        assert!(is_outcome_unknown(&ClientError::of::<Pod>("create", &ObjectKey::default())(
            broken
        )));
    }

    #[test]
    fn if_same_uid_adds_uid_precondition() {
        let seen = ObjectMeta { uid: Some("me".into()), ..Default::default() };
        let whole = |patch| match if_same_uid(&seen, patch) {
            Patch::Merge(patch) => patch,
            other => panic!("{other:?}"),
        };
        let status = json!({ "status": { "replicas": 1 } });
        let expected = json!({ "metadata": { "uid": "me" }, "status": { "replicas": 1 } });
        assert_eq!(whole(status), expected);
        let notes = json!({ "metadata": { "annotations": { "a": null } } });
        let expected = json!({ "metadata": { "annotations": { "a": null }, "uid": "me" } });
        assert_eq!(whole(notes), expected);
    }

    #[test]
    fn orphans_are_adopted_and_non_matching_objects_released() {
        let owner = ObjectMeta { uid: Some("me".into()), ..Default::default() };
        let selector = LabelSelector::from_map([("app", "web")]);
        let pods = [
            pod("mine", "web", Some("me")),
            pod("stray", "db", Some("me")),
            pod("orphan", "web", None),
            pod("yours", "web", Some("you")),
            pod("other", "db", None),
        ];
        let claimed = claim(&owner, &selector, &pods);
        let names = |pods: &[Arc<Pod>]| -> Vec<String> {
            pods.iter().filter_map(|p| p.metadata.name.clone()).collect()
        };
        assert_eq!(names(&claimed.owned), ["mine"]);
        assert_eq!(names(&claimed.adopt), ["orphan"]);
        assert_eq!(names(&claimed.release), ["stray"]);
    }
}
