//! ControllerRevisions: the past pod templates of a StatefulSet or DaemonSet.
//!
//! A revision's data is the patch that restores its template, so that `kubectl rollout undo` can send it unchanged. The
//! data never changes. Returning to an earlier template renumbers its revision; only a new template creates a new
//! object.

use crate::{
    claim::{self, ignore_not_found},
    common::{controlled_by, fnv32, generated_name, letters_of, name, namespace, uid},
};
use jiff::Timestamp;
use k8s_openapi::{
    api::{apps::v1::ControllerRevision, core::v1::PodTemplateSpec},
    apimachinery::pkg::{apis::meta::v1::ObjectMeta, runtime::RawExtension},
};
use kube::api::DeleteParams;
use rkube_api::object::typed::controller_of;
use rkube_runtime::{Cached, Client, ClientError, ObjectKey};
use serde_json::json;
use std::sync::Arc;

/// A kind that owns ControllerRevisions.
#[derive(Debug, PartialEq)]
pub struct OwnerKind {
    /// The kind, as in owner references.
    pub kind: &'static str,
    /// The label that holds a revision's hash.
    pub hash_label: &'static str,
}

/// StatefulSet pods are labeled with their revision's name.
pub const STATEFUL_SET: &OwnerKind =
    &OwnerKind { kind: "StatefulSet", hash_label: "controller.kubernetes.io/hash" };
/// DaemonSet pods are labeled with their revision's hash, under the same label as the revision.
pub const DAEMON_SET: &OwnerKind = &OwnerKind { kind: "DaemonSet", hash_label: POD_LABEL };

/// The label with a pod's revision: its name for StatefulSets, its hash for DaemonSets.
pub const POD_LABEL: &str = "controller-revision-hash";

/// A change to a revision history.
#[derive(Debug, PartialEq)]
pub enum Change {
    /// Adopt a revision.
    Adopt(Arc<ControllerRevision>),
    /// Release a revision.
    Release(Arc<ControllerRevision>),
    /// Create the revision of a new template.
    Create(Box<ControllerRevision>),
    /// Give a revision this number, since its template is current again.
    Renumber(Arc<ControllerRevision>, i64),
    /// Delete a revision that is no longer needed.
    Delete(Arc<ControllerRevision>),
}

/// The fields of a StatefulSet or DaemonSet that its history depends on.
#[derive(Clone, Copy, Debug)]
pub struct Owner<'a> {
    pub owner_kind: &'static OwnerKind,
    pub meta: &'a ObjectMeta,
    /// The current template.
    pub template: &'a PodTemplateSpec,
    /// `status.collisionCount`
    pub collisions: i32,
}

/// The revision of the current template.
#[derive(Debug)]
pub struct UpdateRevision {
    /// The revision as it is once `change` has been executed.
    pub revision: Arc<ControllerRevision>,
    /// The change that makes it the newest revision.
    pub change: Option<Change>,
    /// The new `status.collisionCount`.
    pub collisions: i32,
}

/// The ControllerRevisions of one owner, oldest first.
#[derive(Debug)]
pub struct History(Vec<Arc<ControllerRevision>>);

impl History {
    /// Sorts the revisions.
    pub fn new(mut revisions: Vec<Arc<ControllerRevision>>) -> Self {
        revisions.sort_by(|a, b| order(a).cmp(&order(b)));
        History(revisions)
    }

    pub fn named(&self, wanted: &str) -> Option<&Arc<ControllerRevision>> {
        self.0.iter().find(|revision| name(&revision.metadata) == wanted)
    }

    /// The revision of the owner's template. `nearby` holds all revisions of the namespace, whatever their owner.
    pub fn present(&self, owner: &Owner, nearby: &[Arc<ControllerRevision>]) -> UpdateRevision {
        let data = data_of(owner.template);
        let number = self.0.last().and_then(|newest| newest.revision).unwrap_or(0) + 1;
        let same = self.0.iter().rposition(|revision| revision.data == data);
        let Some(same) = same else { return new_revision(owner, data, number, nearby) };
        let revision = self.0[same].clone();
        let collisions = owner.collisions;
        if same + 1 == self.0.len() {
            return UpdateRevision { revision, change: None, collisions };
        }
        let raised = ControllerRevision { revision: Some(number), ..revision.as_ref().clone() };
        let change = Some(Change::Renumber(revision, number));
        UpdateRevision { revision: Arc::new(raised), change, collisions }
    }

    /// Deletes the oldest revisions beyond `kept`. Live revisions (the current one and those that a pod uses) are
    /// neither deleted nor counted.
    pub fn surplus(
        &self,
        is_live: impl Fn(&ControllerRevision) -> bool,
        kept: usize,
    ) -> Vec<Change> {
        let past: Vec<_> = self.0.iter().filter(|revision| !is_live(revision)).collect();
        let surplus = past.len().saturating_sub(kept);
        past.into_iter().take(surplus).cloned().map(Change::Delete).collect()
    }
}

fn order(revision: &ControllerRevision) -> (i64, Option<Timestamp>, &str) {
    let created = revision.metadata.creation_timestamp.as_ref().map(|at| at.0);
    (revision.revision.unwrap_or(0), created, name(&revision.metadata))
}

/// The patch that restores a template.
fn data_of(template: &PodTemplateSpec) -> RawExtension {
    let mut template = json!(template);
    template["$patch"] = "replace".into();
    RawExtension(json!({ "spec": { "template": template } }))
}

/// The template of a revision; `None` if its data has another format.
pub fn template_of(revision: &ControllerRevision) -> Option<PodTemplateSpec> {
    serde_json::from_value(revision.data.0.pointer("/spec/template")?.clone()).ok()
}

/// The value of [`POD_LABEL`] on the pods of a revision.
pub fn pod_label<'a>(owner_kind: &OwnerKind, revision: &'a ControllerRevision) -> &'a str {
    let labels = revision.metadata.labels.as_ref();
    if owner_kind == DAEMON_SET
        && let Some(hash) = labels.and_then(|labels| labels.get(owner_kind.hash_label))
    {
        return hash;
    }
    name(&revision.metadata)
}

/// A new revision under the first free name. An identical one left by a former owner of the same name is reused: its
/// pods carry its name, and it is recreated if it is garbage collected.
fn new_revision(
    owner: &Owner,
    data: RawExtension,
    number: i64,
    nearby: &[Arc<ControllerRevision>],
) -> UpdateRevision {
    let mut collisions = owner.collisions;
    loop {
        let revision = revision_of(owner, &data, number, collisions);
        let same_name =
            |there: &&Arc<ControllerRevision>| there.metadata.name == revision.metadata.name;
        match nearby.iter().find(same_name) {
            None => {
                let change = Some(Change::Create(Box::new(revision.clone())));
                return UpdateRevision { revision: Arc::new(revision), change, collisions };
            }
            Some(there) if there.data == data && is_left_to(owner, there) => {
                return UpdateRevision { revision: there.clone(), change: None, collisions };
            }
            Some(_) => collisions += 1,
        }
    }
}

fn is_left_to(owner: &Owner, revision: &ControllerRevision) -> bool {
    controller_of(&revision.metadata).is_none_or(|former| {
        former.kind == owner.owner_kind.kind && former.name == name(owner.meta)
    })
}

fn revision_of(
    owner: &Owner,
    data: &RawExtension,
    number: i64,
    collisions: i32,
) -> ControllerRevision {
    // The JSON keys are sorted, so that a template always has the same hash.
    let text = data.0.to_string();
    let salt = collisions.to_string();
    let hash = letters_of(fnv32([text.as_bytes(), salt.as_bytes()]));
    let labels = owner.template.metadata.as_ref().and_then(|meta| meta.labels.clone());
    let mut labels = labels.unwrap_or_default();
    labels.insert(owner.owner_kind.hash_label.into(), hash.clone());
    let metadata = ObjectMeta {
        // At most as long as a label value, since pods carry it in a label.
        name: Some(generated_name(name(owner.meta), &hash)),
        namespace: Some(namespace(owner.meta).into()),
        labels: Some(labels),
        annotations: owner.meta.annotations.clone(),
        owner_references: Some(vec![controlled_by(owner.meta, "apps/v1", owner.owner_kind.kind)]),
        ..ObjectMeta::default()
    };
    ControllerRevision { metadata, data: data.clone(), revision: Some(number) }
}

/// Executes a change to `set`'s history.
pub async fn act<K: Cached>(
    client: &Client,
    set: &K,
    owner_kind: &OwnerKind,
    change: Change,
) -> Result<(), ClientError> {
    let owner = set.object_meta();
    match change {
        Change::Adopt(revision) => {
            let reference = controlled_by(owner, "apps/v1", owner_kind.kind);
            claim::adopt::<K, ControllerRevision>(client, owner, &revision, &reference).await
        }
        Change::Release(revision) => {
            let patch = claim::release(uid(&revision.metadata), uid(owner));
            let key = ObjectKey::of(&revision.metadata);
            ignore_not_found(client.patch::<ControllerRevision>(&key, patch).await)
        }
        // A name collision is an error; the next sync sees the existing revision.
        Change::Create(revision) => client.create(revision.as_ref()).await.map(drop),
        Change::Renumber(revision, number) => {
            let patch = claim::if_same_version(&revision.metadata, json!({ "revision": number }));
            let key = ObjectKey::of(&revision.metadata);
            client.patch::<ControllerRevision>(&key, patch).await.map(drop)
        }
        Change::Delete(revision) => {
            // If the revision has been reused meanwhile, its resource version has changed.
            let seen = claim::this_version(&revision.metadata);
            let params = DeleteParams::default().preconditions(seen);
            let key = ObjectKey::of(&revision.metadata);
            ignore_not_found(client.delete::<ControllerRevision>(&key, &params).await)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn template(image: &str) -> PodTemplateSpec {
        let spec = json!({ "containers": [{ "name": "c", "image": image }] });
        let template = json!({ "metadata": { "labels": { "app": "web" } }, "spec": spec });
        serde_json::from_value(template).unwrap()
    }

    fn meta() -> ObjectMeta {
        let cause = ("kubernetes.io/change-cause".to_owned(), "a try".to_owned());
        ObjectMeta {
            name: Some("web".into()),
            namespace: Some("default".into()),
            uid: Some("uid-web".into()),
            annotations: Some([cause].into()),
            ..ObjectMeta::default()
        }
    }

    /// The revision for `image`'s template, given the history `before`.
    fn present(before: &[Arc<ControllerRevision>], image: &str) -> UpdateRevision {
        let meta = meta();
        let template = template(image);
        let owner =
            Owner { owner_kind: STATEFUL_SET, meta: &meta, template: &template, collisions: 0 };
        History::new(before.to_vec()).present(&owner, before)
    }

    /// Three revisions, out of order.
    fn three() -> Vec<Arc<ControllerRevision>> {
        let mut revisions = Vec::new();
        for image in ["a", "b", "c"] {
            revisions.push(present(&revisions, image).revision);
        }
        revisions.rotate_left(1);
        revisions
    }

    #[test]
    fn new_template_creates_revision_that_restores_it() {
        let new = present(&[], "a");
        let Some(Change::Create(made)) = &new.change else { panic!("{new:?}") };
        assert_eq!(made.as_ref(), new.revision.as_ref());
        let hash = made.metadata.labels.as_ref().unwrap()["controller.kubernetes.io/hash"].clone();
        let expected = json!({
            "apiVersion": "apps/v1",
            "kind": "ControllerRevision",
            "metadata": {
                "name": format!("web-{hash}"),
                "namespace": "default",
                "labels": { "app": "web", "controller.kubernetes.io/hash": hash },
                "annotations": { "kubernetes.io/change-cause": "a try" },
                "ownerReferences": [{
                    "apiVersion": "apps/v1", "kind": "StatefulSet", "name": "web", "uid": "uid-web",
                    "controller": true, "blockOwnerDeletion": true,
                }],
            },
            "data": { "spec": { "template": {
                "$patch": "replace",
                "metadata": { "labels": { "app": "web" } },
                "spec": { "containers": [{ "name": "c", "image": "a" }] },
            } } },
            "revision": 1,
        });
        assert_eq!(json!(made), expected);
        assert_eq!(template_of(made), Some(template("a")));
        assert_eq!(pod_label(STATEFUL_SET, made), format!("web-{hash}"));
    }

    #[test]
    fn daemon_set_pods_are_labeled_with_only_the_hash() {
        let meta = meta();
        let template = template("a");
        let owner =
            Owner { owner_kind: DAEMON_SET, meta: &meta, template: &template, collisions: 0 };
        let revision = History::new(Vec::new()).present(&owner, &[]).revision;
        let hash = &revision.metadata.labels.as_ref().unwrap()["controller-revision-hash"];
        assert_eq!(revision.metadata.name, Some(format!("web-{hash}")));
        assert_eq!(pod_label(DAEMON_SET, &revision), hash);
    }

    #[test]
    fn returning_template_renumbers_its_revision() {
        let revisions = three();
        assert_eq!(present(&revisions, "c").change, None);
        let back = present(&revisions, "a");
        let first = revisions.iter().find(|r| r.revision == Some(1)).unwrap();
        assert_eq!(back.change, Some(Change::Renumber(first.clone(), 4)));
        assert_eq!(back.revision.revision, Some(4));
        assert_eq!(back.revision.metadata.name, first.metadata.name);
    }

    #[test]
    fn taken_name_is_a_collision_unless_left_by_a_previous_owner() {
        let first = present(&[], "a").revision;
        let with = |change: fn(&mut ControllerRevision)| {
            let mut there = first.as_ref().clone();
            there.metadata.owner_references.as_mut().unwrap()[0].uid = "former".into();
            change(&mut there);
            let meta = meta();
            let template = template("a");
            let nearby = [Arc::new(there)];
            let owner =
                Owner { owner_kind: STATEFUL_SET, meta: &meta, template: &template, collisions: 0 };
            History::new(Vec::new()).present(&owner, &nearby)
        };
        let left = with(|_| {});
        assert_eq!((left.change, left.collisions), (None, 0));
        assert_eq!(left.revision.metadata.name, first.metadata.name);
        let others: [fn(&mut ControllerRevision); 2] = [
            |there| there.data.0 = json!({}),
            |there| there.metadata.owner_references.as_mut().unwrap()[0].kind = "DaemonSet".into(),
        ];
        for other in others {
            let new = with(other);
            assert!(matches!(new.change, Some(Change::Create(_))), "{new:?}");
            assert_eq!(new.collisions, 1);
            assert_ne!(new.revision.metadata.name, first.metadata.name);
        }
    }

    #[test]
    fn oldest_revisions_are_pruned_and_live_ones_kept() {
        let history = History::new(three());
        let [first, second, third] = history.0.as_slice() else { panic!() };
        let delete = |revision: &Arc<ControllerRevision>| Change::Delete(revision.clone());
        let newest = |r: &ControllerRevision| r.revision == Some(3);
        assert_eq!(history.surplus(newest, 2), []);
        assert_eq!(history.surplus(newest, 1), [delete(first)]);
        assert_eq!(history.surplus(newest, 0), [delete(first), delete(second)]);
        let but_second = |r: &ControllerRevision| r.revision != Some(2);
        assert_eq!(history.surplus(but_second, 0), [delete(second)]);
        assert_eq!(history.named(name(&third.metadata)), Some(third));
    }
}
