//! The StatefulSet controller: builds the reconciler's view from the caches and executes its actions.

use super::{
    identity::{self, claim_name},
    plan::{Action, NewPod, Reconciler, View},
};
use crate::{
    claim::{self, ignore_not_found, owners_of, selector_of, this_object},
    common::{controlled_by, name, namespace, uid},
    context::Context,
    history::{self, STATEFUL_SET},
};
use async_trait::async_trait;
use futures::future::join_all;
use k8s_openapi::api::{
    apps::v1::{ControllerRevision, StatefulSet},
    core::v1::PersistentVolumeClaim,
};
use kube::api::DeleteParams;
use rkube_api::object::typed::controller_of;
use rkube_api::text::capitalized;
use rkube_runtime::{
    ActError, Change, ClientError, Controller, EventType, ObjectKey, Pod, Recorder, Store,
    WorkQueue,
};
use serde_json::json;
use std::{collections::HashMap, sync::Arc};

/// How many pods are created concurrently. A failure stops the later batches, so that a StatefulSet whose pods are
/// rejected does not flood the API server.
const CREATE_BATCH_SIZE: usize = 32;

struct StatefulSets {
    ctx: Context,
    sets: Store<StatefulSet>,
    pods: Store<Pod>,
    revisions: Store<ControllerRevision>,
    claims: Store<PersistentVolumeClaim>,
    events: Recorder,
}

/// Runs the controller until the future is dropped.
pub(crate) async fn start(ctx: Context) {
    let queue = WorkQueue::new("statefulset", &ctx.metrics);
    let sets = ctx.caches.store::<StatefulSet>();
    let pods = ctx.caches.store::<Pod>();
    let revisions = ctx.caches.store::<ControllerRevision>();
    let claims = ctx.caches.store::<PersistentVolumeClaim>();
    sets.wait_synced().await;
    pods.wait_synced().await;
    revisions.wait_synced().await;
    claims.wait_synced().await;
    queue.feed(&sets, |change: &Change<StatefulSet>| vec![change.key.clone()]);
    queue.feed(&pods, |change: &Change<Pod>| change.both().flat_map(|pod| sets_of(pod)).collect());
    let all = sets.clone();
    queue.feed(&revisions, move |change: &Change<ControllerRevision>| {
        let selector = |set: &Arc<StatefulSet>| selector_of(&set.spec.selector);
        change.both().flat_map(|revision| owners_of(&all, &revision.metadata, selector)).collect()
    });
    let all = sets.clone();
    queue.feed(&claims, move |change: &Change<PersistentVolumeClaim>| {
        sets_of_claim(&all, &change.key)
    });
    let events = ctx.recorder("statefulset-controller");
    let controller = StatefulSets { ctx: ctx.clone(), sets, pods, revisions, claims, events };
    ctx.run(controller, queue, 4).await;
}

/// The StatefulSets that a pod may affect: its controller, and the one that its name belongs to.
fn sets_of(pod: &Pod) -> Vec<ObjectKey> {
    let namespace = namespace(&pod.metadata);
    let owner = controller_of(&pod.metadata).filter(|owner| owner.kind == "StatefulSet");
    let parent = identity::split(name(&pod.metadata)).map(|(parent, _)| parent);
    let names = owner.map(|owner| owner.name.as_str()).into_iter().chain(parent);
    names.map(|name| ObjectKey::new(namespace, name)).collect()
}

/// The StatefulSets whose claim templates generate this claim's name.
fn sets_of_claim(sets: &Store<StatefulSet>, claim: &ObjectKey) -> Vec<ObjectKey> {
    let Some((_, ordinal)) = identity::split(&claim.name) else { return Vec::new() };
    let gives = |set: &&Arc<StatefulSet>| {
        let mut templates = set.spec.volume_claim_templates.iter().flatten();
        templates.any(|t| claim_name(set, name(&t.metadata), ordinal) == claim.name)
    };
    let nearby = sets.in_namespace(&claim.namespace);
    nearby.iter().filter(gives).map(|set| ObjectKey::of(&set.metadata)).collect()
}

impl StatefulSets {
    /// Records the outcome of a change to a pod as an event.
    fn record_event(&self, set: &StatefulSet, verb: &str, pod: &str, done: Result<(), String>) {
        let reason = capitalized(verb);
        let set_name = name(&set.metadata);
        let about = format!("{verb} Pod {pod} in StatefulSet {set_name}");
        let (kind, reason, message) = match done {
            Ok(()) => {
                (EventType::Normal, format!("Successful{reason}"), format!("{about} successful"))
            }
            Err(error) => (
                EventType::Warning,
                format!("Failed{reason}"),
                format!("{about} failed error: {error}"),
            ),
        };
        self.events.event(set, kind, &reason, &message);
    }

    /// Creates a pod once its claims exist.
    async fn create(&self, set: &StatefulSet, new: &NewPod) -> Result<(), ClientError> {
        let pod = name(&new.pod.metadata);
        if let Err(error) = self.create_claims(set, pod, &new.claims).await {
            if !error.is_namespace_terminating() {
                let claim = &error.key.name;
                let message = format!("failed to create PVC {claim}: {}", error.message());
                self.record_event(set, "create", pod, Err(message));
            }
            return Err(error);
        }
        let done = self.ctx.client.create(&new.pod).await.map(drop);
        // The existing pod is either the previous one or from an earlier attempt; the next cache update shows which.
        if !done.as_ref().is_err_and(|e| e.is_already_exists() || e.is_namespace_terminating()) {
            self.record_event(
                set,
                "create",
                pod,
                done.as_ref().map(|_| ()).map_err(|e| e.message()),
            );
        }
        done
    }

    async fn create_claims(
        &self,
        set: &StatefulSet,
        pod: &str,
        claims: &[PersistentVolumeClaim],
    ) -> Result<(), ClientError> {
        for claim in claims {
            let claim_name = name(&claim.metadata);
            let set_name = name(&set.metadata);
            match self.ctx.client.create(claim).await {
                Ok(_) => {
                    let message = format!(
                        "create Claim {claim_name} Pod {pod} in StatefulSet {set_name} success"
                    );
                    self.events.event(set, EventType::Normal, "SuccessfulCreate", &message);
                }
                Err(error) if error.is_already_exists() => {}
                Err(error) if error.is_namespace_terminating() => return Err(error),
                Err(error) => {
                    let message = format!(
                        "create Claim {claim_name} for Pod {pod} in StatefulSet {set_name} failed error: {}",
                        error.message()
                    );
                    self.events.event(set, EventType::Warning, "FailedCreate", &message);
                    return Err(error);
                }
            }
        }
        Ok(())
    }

    async fn delete(&self, set: &StatefulSet, pod: &Pod) -> Result<(), ClientError> {
        let params = DeleteParams::default().preconditions(this_object(&pod.metadata));
        let key = ObjectKey::of(&pod.metadata);
        let done = self.ctx.client.delete::<Pod>(&key, &params).await;
        if done.as_ref().is_err_and(|error| error.is_not_found() || error.is_conflict()) {
            return Ok(());
        }
        self.record_event(
            set,
            "delete",
            &key.name,
            done.as_ref().map(|_| ()).map_err(|e| e.message()),
        );
        done
    }

    /// Whether a live read shows the same generation. Checked before deleting pods or claims: a stale cache may not
    /// show yet that the StatefulSet was scaled up again or rolled back.
    async fn is_unchanged(&self, set: &StatefulSet) -> Result<bool, ClientError> {
        let live = self.ctx.client.get_live::<StatefulSet>(&ObjectKey::of(&set.metadata)).await?;
        let seen = &set.metadata;
        Ok(live.is_some_and(|live| {
            live.metadata.uid == seen.uid && live.metadata.generation == seen.generation
        }))
    }
}

/// The first failure among the results.
fn first_failure(done: Vec<Result<(), ClientError>>) -> Result<(), ClientError> {
    done.into_iter().find(Result::is_err).unwrap_or(Ok(()))
}

#[async_trait]
impl Controller for StatefulSets {
    type Key = ObjectKey;
    type Reconciler = Reconciler;

    fn name(&self) -> &'static str {
        "statefulset"
    }

    fn reconciler(&self) -> &Reconciler {
        &Reconciler
    }

    fn view(&self, key: &ObjectKey) -> Option<View> {
        let set = self.sets.get(key)?;
        let concerns = |pod: &Arc<Pod>| {
            controller_of(&pod.metadata).is_some_and(|owner| owner.uid == uid(&set.metadata))
                || identity::ordinal_of(&set, pod).is_some()
        };
        let pods = self.pods.in_namespace(&key.namespace).into_iter().filter(concerns).collect();
        let claims = match set.spec.volume_claim_templates {
            Some(_) => self.claims.in_namespace(&key.namespace),
            None => Vec::new(),
        };
        let named = claims.into_iter().map(|claim| (name(&claim.metadata).to_owned(), claim));
        let claims: HashMap<_, _> = named.collect();
        let revisions = self.revisions.in_namespace(&key.namespace);
        Some(View { set, pods, revisions, claims })
    }

    async fn act(&self, key: &ObjectKey, view: &View, action: Action) -> Result<(), ActError> {
        let client = &self.ctx.client;
        let set = view.set.as_ref();
        match action {
            Action::Adopt(pod) => {
                let owner = controlled_by(&set.metadata, "apps/v1", "StatefulSet");
                claim::adopt::<StatefulSet, Pod>(client, &set.metadata, &pod, &owner).await?;
            }
            Action::Release(pod) => {
                let patch = claim::release(uid(&pod.metadata), uid(&set.metadata));
                ignore_not_found(client.patch::<Pod>(&ObjectKey::of(&pod.metadata), patch).await)?;
            }
            Action::History(change) => history::act(client, set, STATEFUL_SET, change).await?,
            Action::PatchStatus(status) => {
                let patch = claim::if_same_uid(&set.metadata, json!({ "status": status }));
                client.patch_status::<StatefulSet>(key, patch).await?;
            }
            Action::Label(pod, labels) => {
                let patch = json!({ "metadata": { "labels": labels } });
                let patch = claim::if_same_uid(&pod.metadata, patch);
                let done = client.patch::<Pod>(&ObjectKey::of(&pod.metadata), patch).await;
                let outcome = done.as_ref().map(drop).map_err(ClientError::message);
                self.record_event(set, "update", name(&pod.metadata), outcome);
                ignore_not_found(done)?;
            }
            Action::OwnClaim { claim, owners } => {
                let lasts = owners.iter().all(|owner| owner.kind != "Pod");
                if lasts || self.is_unchanged(set).await? {
                    let patch = json!({ "metadata": { "ownerReferences": owners } });
                    let patch = claim::if_same_version(&claim.metadata, patch);
                    let key = ObjectKey::of(&claim.metadata);
                    ignore_not_found(client.patch::<PersistentVolumeClaim>(&key, patch).await)?;
                }
            }
            Action::CreateClaims(pod, claims) => {
                self.create_claims(set, name(&pod.metadata), &claims).await?;
            }
            Action::Delete(pods) => {
                if self.is_unchanged(set).await? {
                    first_failure(join_all(pods.iter().map(|pod| self.delete(set, pod))).await)?;
                }
            }
            Action::Create(new) => {
                for batch in new.chunks(CREATE_BATCH_SIZE) {
                    first_failure(join_all(batch.iter().map(|new| self.create(set, new))).await)?;
                }
            }
            Action::Warn { reason, message } => {
                self.events.event(set, EventType::Warning, reason, &message);
            }
        }
        Ok(())
    }
}
