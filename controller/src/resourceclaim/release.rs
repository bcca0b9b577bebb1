//! Removes the reservations of pods that will never run again. A claim that loses its last reservation is deallocated,
//! and deleted if it was created for that pod.

use super::{Consumer, is_bound, owner};
use crate::{
    claim::{if_same_version, ignore_not_found, without_finalizer},
    common::{is_terminal, uid},
    context::Context,
};
use async_trait::async_trait;
use jiff::Timestamp;
use k8s_openapi::api::resource::v1::ResourceClaim;
use kube::{
    ResourceExt,
    api::{DeleteParams, Preconditions},
};
use rkube_runtime::{
    ActError, Change, ClientError, Controller, Index, ObjectKey, Plan, Pod, Reconcile, Store,
    WorkQueue,
    resource_claim::{FINALIZER, consumers, entries, is_controlled_by_pod, is_protected},
};
use serde_json::json;
use std::sync::Arc;

/// A claim, and the existing pods that have the names of its consumers or its owner.
pub struct View {
    pub claim: Arc<ResourceClaim>,
    pub pods: Vec<Arc<Pod>>,
}

#[derive(Debug, PartialEq)]
pub enum Action {
    /// Stop unless a live read confirms that this pod is done; it may just be too new for the cache.
    Confirm(Consumer),
    /// Keep only these consumers in `reservedFor`.
    Keep(Vec<Consumer>),
    /// Remove consumers and allocation, then the finalizer.
    Deallocate,
    Delete,
}

pub struct Reconciler;

impl Reconcile for Reconciler {
    type View = View;
    type Action = Action;

    fn reconcile(&self, View { claim, pods }: &View, _now: Timestamp) -> Plan<Action> {
        let stays = |one: &Consumer| !is_pod(one) || pods.iter().any(|pod| needs(pod, one));
        let (kept, over): (Vec<_>, Vec<_>) = consumers(claim).iter().cloned().partition(stays);
        let is_unused = kept.is_empty();
        let has_lost = !over.is_empty();
        let is_deleted = claim.metadata.deletion_timestamp.is_some();
        // Without the finalizer, the allocation was not made by the scheduler. With only the finalizer, the scheduler
        // is about to allocate.
        let is_protected = is_protected(claim);
        let mut plan = Plan::of(over.into_iter().map(Action::Confirm).collect());
        if is_unused && is_protected && (has_lost || is_deleted) {
            plan.push(Action::Deallocate);
        } else if has_lost {
            plan.push(Action::Keep(kept));
        } else if is_unused
            && !is_deleted
            && pods.iter().any(|p| is_controlled_by_pod(claim, &p.metadata) && is_done(p))
        {
            // The claim of a deleted pod is left to the garbage collector.
            plan.push(Action::Delete);
        }
        plan
    }
}

fn is_pod(consumer: &Consumer) -> bool {
    consumer.resource == "pods" && consumer.api_group.as_ref().is_none_or(String::is_empty)
}

/// Whether the pod does not run and never will. That state is permanent, so a stale cache cannot be wrong about it.
fn is_done(pod: &Pod) -> bool {
    is_terminal(pod) || pod.metadata.deletion_timestamp.is_some() && !is_bound(pod)
}

fn needs(pod: &Pod, reservation: &Consumer) -> bool {
    uid(&pod.metadata) == reservation.uid && !is_done(pod)
}

struct ClaimReleaser {
    ctx: Context,
    pods: Store<Pod>,
    claims: Store<ResourceClaim>,
}

pub async fn start(ctx: &Context) {
    let queue = WorkQueue::new("resource_claim", &ctx.metrics);
    let pods = ctx.caches.store::<Pod>();
    let claims = ctx.caches.store::<ResourceClaim>();
    queue.feed(&claims, |change: &Change<ResourceClaim>| vec![change.key.clone()]);
    let all = claims.clone();
    queue.feed(&pods, move |change: &Change<Pod>| {
        let named = change
            .both()
            .flat_map(|pod| entries(pod.spec.as_deref()))
            .flat_map(|e| &e.resource_claim_name);
        let owned = change.both().flat_map(|pod| all.by_index(Index::Owner, uid(&pod.metadata)));
        let named = named.map(|name| ObjectKey::new(&change.key.namespace, name));
        named.chain(owned.map(|claim| ObjectKey::of(&claim.metadata))).collect()
    });
    ctx.run(ClaimReleaser { ctx: ctx.clone(), pods, claims }, queue, 4).await;
}

impl ClaimReleaser {
    /// If the second write fails, the finalizer is removed when the claim is deleted.
    async fn deallocate(&self, key: &ObjectKey, claim: &ResourceClaim) -> Result<(), ClientError> {
        let client = &self.ctx.client;
        let patch = json!({"status": {"reservedFor": null, "allocation": null, "devices": null}});
        let claim: ResourceClaim =
            client.patch_status(key, if_same_version(&claim.metadata, patch)).await?;
        let patch = without_finalizer(&claim.metadata, FINALIZER);
        client.patch::<ResourceClaim>(key, patch).await.map(drop)
    }
}

#[async_trait]
impl Controller for ClaimReleaser {
    type Key = ObjectKey;
    type Reconciler = Reconciler;

    fn name(&self) -> &'static str {
        "resourceclaim"
    }

    fn reconciler(&self) -> &Reconciler {
        &Reconciler
    }

    fn view(&self, key: &ObjectKey) -> Option<View> {
        let claim = self.claims.get(key)?;
        let users = consumers(&claim).iter().map(|one| ObjectKey::new(&key.namespace, &one.name));
        let pods = users.chain(owner(&claim)).filter_map(|pod| self.pods.get(&pod)).collect();
        Some(View { claim, pods })
    }

    async fn act(&self, key: &ObjectKey, view: &View, action: Action) -> Result<(), ActError> {
        let client = &self.ctx.client;
        let claim = view.claim.as_ref();
        match action {
            Action::Confirm(consumer) => {
                let pod = ObjectKey::new(&key.namespace, &consumer.name);
                if client.get_live::<Pod>(&pod).await?.is_some_and(|pod| needs(&pod, &consumer)) {
                    return Err(format!("pod {pod} is not in the cache yet").into());
                }
            }
            Action::Keep(kept) => {
                let patch =
                    if_same_version(&claim.metadata, json!({"status": {"reservedFor": kept}}));
                ignore_not_found(client.patch_status::<ResourceClaim>(key, patch).await)?;
            }
            Action::Deallocate => ignore_not_found(self.deallocate(key, claim).await)?,
            Action::Delete => {
                let same =
                    Preconditions { uid: claim.uid(), resource_version: claim.resource_version() };
                let params = DeleteParams::default().preconditions(same);
                ignore_not_found(client.delete::<ResourceClaim>(key, &params).await)?;
            }
        }
        Ok(())
    }
}
