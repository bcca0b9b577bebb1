//! Which objects a controller owns, adopts and lets go: an object that its selector matches and
//! nobody controls is adopted, one that it controls and its selector no longer matches is released.

use crate::common::{controller_of, namespace, uid};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{
    LabelSelector as TypedSelector, ObjectMeta, OwnerReference,
};
use kube::api::{Patch, Preconditions};
use rkube_api::selector::LabelSelector;
use rkube_runtime::{Cached, Client, ClientError, ObjectKey, Store, Stored};
use serde_json::{Value, json};
use std::{collections::HashSet, sync::Arc};

/// A controller's share of the objects that it might own.
#[derive(Debug)]
pub struct Claim<K> {
    /// Its own.
    pub owned: Vec<Arc<K>>,
    /// To be made its own.
    pub adopt: Vec<Arc<K>>,
    /// To be let go.
    pub release: Vec<Arc<K>>,
}

/// Sorts `candidates` for `owner`. An owner that is going away adopts nothing.
pub fn claim<K: Stored>(
    owner: &ObjectMeta,
    selector: &LabelSelector,
    candidates: &[Arc<K>],
) -> Claim<K> {
    let mut claim = Claim { owned: Vec::new(), adopt: Vec::new(), release: Vec::new() };
    for object in candidates {
        let meta = object.object_meta();
        let matches = selector.matches(&meta.labels);
        let going = meta.deletion_timestamp.is_some() || owner.deletion_timestamp.is_some();
        match controller_of(meta) {
            Some(controller) if controller.uid != uid(owner) => {}
            Some(_) if matches || going => claim.owned.push(object.clone()),
            Some(_) => claim.release.push(object.clone()),
            None if matches && !going => claim.adopt.push(object.clone()),
            None => {}
        }
    }
    claim
}

/// The owners of a kind that an object may concern: its own, or, for one that nobody controls, those whose
/// selector matches.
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

/// The selector of a spec. One that does not parse selects nothing; the API server lets none pass.
pub fn selector_of(typed: &TypedSelector) -> LabelSelector {
    LabelSelector::from_typed(typed).unwrap_or(LabelSelector::nothing())
}

/// Deletes only the object that was seen, whatever has become of it.
pub fn this_object(meta: &ObjectMeta) -> Preconditions {
    Preconditions { uid: meta.uid.clone(), resource_version: None }
}

/// Deletes the object only as it was seen: nobody has written it since.
pub fn this_version(meta: &ObjectMeta) -> Preconditions {
    Preconditions { resource_version: meta.resource_version.clone(), ..this_object(meta) }
}

/// The patch that makes an object `owner`'s, if it still is the object that was seen.
fn adoption(object_uid: &str, owner: &OwnerReference) -> Patch<Value> {
    Patch::Strategic(json!({ "metadata": { "uid": object_uid, "ownerReferences": [owner] } }))
}

/// Whether the API server says that an owner still is and stays. Only then does it adopt.
pub async fn stays<O: Cached>(client: &Client, owner: &ObjectMeta) -> Result<bool, ClientError> {
    let live = client.get_live::<O>(&ObjectKey::of(owner)).await?;
    Ok(live.is_some_and(|live| {
        let live = live.object_meta();
        live.uid == owner.uid && live.deletion_timestamp.is_none()
    }))
}

/// Makes an object `owner`'s, as long as that stays.
pub async fn adopt<O: Cached, K: Cached>(
    client: &Client,
    owner: &ObjectMeta,
    object: &K,
    reference: &OwnerReference,
) -> Result<(), ClientError> {
    if stays::<O>(client, owner).await? {
        let patch = adoption(uid(object.object_meta()), reference);
        client.patch::<K>(&ObjectKey::of(object.object_meta()), patch).await?;
    }
    Ok(())
}

/// The patch that takes an owner away from an object.
pub fn release(object_uid: &str, owner_uid: &str) -> Patch<Value> {
    Patch::Strategic(json!({ "metadata": {
        "uid": object_uid,
        "ownerReferences": [{ "$patch": "delete", "uid": owner_uid }],
    } }))
}

/// The merge patch as one of the object that was seen: a later object of its name stays untouched.
pub fn of_seen(meta: &ObjectMeta, mut patch: Value) -> Patch<Value> {
    patch["metadata"]["uid"] = uid(meta).into();
    Patch::Merge(patch)
}

/// The merge patch as one of the version that was seen: it fails if anybody has written since.
pub fn of_version(meta: &ObjectMeta, mut patch: Value) -> Patch<Value> {
    patch["metadata"]["resourceVersion"] = meta.resource_version.clone().into();
    of_seen(meta, patch)
}

/// The patch that lets go of the version that was seen, as far as this finalizer holds it.
pub fn without_finalizer(meta: &ObjectMeta, finalizer: &str) -> Patch<Value> {
    let left: Vec<_> = meta.finalizers.iter().flatten().filter(|f| *f != finalizer).collect();
    of_version(meta, json!({"metadata": {"finalizers": left}}))
}

/// That an object is gone already is as good as having changed it.
pub fn unless_gone<T>(done: Result<T, ClientError>) -> Result<(), ClientError> {
    match done {
        Err(error) if !error.is_not_found() => Err(error),
        _ => Ok(()),
    }
}

/// That an object is there already is as good as having made it.
pub fn unless_there<T>(done: Result<T, ClientError>) -> Result<(), ClientError> {
    match done {
        Err(error) if !error.is_already_exists() => Err(error),
        _ => Ok(()),
    }
}

/// Whether nobody knows what became of a request: there was no answer, or one that does not say.
pub fn is_unknown(error: &ClientError) -> bool {
    match error.source.as_ref() {
        kube::Error::Api(status) => status.code >= 500,
        _ => true,
    }
}

/// The refusal of what was decided from a cache that lags behind. It is tried again like one that the
/// API server made.
pub fn overtaken<K: Cached>(key: &ObjectKey) -> ClientError {
    let status = kube::core::Status::failure("the cache is stale", "Conflict");
    ClientError::of::<K>("act on", key)(kube::Error::Api(status.boxed()))
}

/// The names that a new object of this owner could collide with.
pub fn taken_names<K: Cached>(objects: &Store<K>, owner: &ObjectKey) -> HashSet<String> {
    // A long name is cut for a suffix and a job's index, but never shorter than this.
    const KEPT: usize = 40;
    objects.names(&owner.namespace, &owner.name[..owner.name.floor_char_boundary(KEPT)])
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
    fn only_a_refusal_says_that_nothing_was_done() {
        let failed = |code: u16| {
            let status = kube::core::Status { code, ..kube::core::Status::failure("", "") };
            ClientError::of::<Pod>("create", &ObjectKey::default())(kube::Error::Api(
                status.boxed(),
            ))
        };
        assert!(is_unknown(&failed(504)));
        assert!(!is_unknown(&failed(409)));
        assert!(!is_unknown(&overtaken::<Pod>(&ObjectKey::default())));
        let broken = kube::Error::Service("broken".into());
        assert!(is_unknown(&ClientError::of::<Pod>("create", &ObjectKey::default())(broken)));
    }

    #[test]
    fn a_patch_of_what_was_seen_names_it() {
        let seen = ObjectMeta { uid: Some("me".into()), ..Default::default() };
        let whole = |patch| match of_seen(&seen, patch) {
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
    fn orphans_are_adopted_and_strays_released() {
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
