//! The PVC and PV protection controllers: remove the finalizer of a terminating claim or volume once it is unused. A
//! claim is used by scheduled, non-terminal pods; a volume by a bound claim.

use crate::{
    claim::{ignore_not_found, without_finalizer},
    common::is_terminal,
    context::Context,
    volume,
};
use async_trait::async_trait;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::Api;
use kube::api::ListParams;
use rkube_runtime::{
    ActError, Cached, Change, Controller, Index, ObjectKey, Plan, Pod, Reconcile, Store, WorkQueue,
};

/// The finalizer that protects a claim in use.
const PVC_FINALIZER: &str = "kubernetes.io/pvc-protection";
/// The finalizer that protects a volume in use.
const PV_FINALIZER: &str = "kubernetes.io/pv-protection";

/// A claim or a volume.
#[derive(Clone, Debug, Default)]
pub struct View {
    pub metadata: ObjectMeta,
    pub is_used: bool,
}

/// Remove this finalizer.
#[derive(Clone, Debug, PartialEq)]
pub struct Release(&'static str);

/// The reconciler for objects with this finalizer.
#[derive(Clone, Debug)]
pub struct Reconciler(&'static str);

impl Reconcile for Reconciler {
    type View = View;
    type Action = Release;

    fn reconcile(&self, view: &View, _now: Timestamp) -> Plan<Release> {
        let is_held = view.metadata.finalizers.iter().flatten().any(|held| held == self.0);
        if view.metadata.deletion_timestamp.is_some() && is_held && !view.is_used {
            Plan::of(vec![Release(self.0)])
        } else {
            Plan::none()
        }
    }
}

/// Whether a pod uses a claim of its namespace.
fn uses(pod: &Pod, claim: &str) -> bool {
    claims_of(pod).any(|name| name == claim)
}

/// The claims that a pod uses; none unless it is scheduled and not terminal.
fn claims_of(pod: &Pod) -> impl Iterator<Item = String> {
    let uses = pod.node().is_some() && !is_terminal(pod);
    uses.then(|| volume::claims_of(pod)).into_iter().flatten()
}

/// Whether a live list has a pod that uses the claim; the pod cache may lag behind the claim cache.
async fn is_used_now(ctx: &Context, claim: &ObjectKey) -> Result<bool, kube::Error> {
    let pods: Api<Pod> = Api::namespaced(ctx.client.kube().clone(), &claim.namespace);
    Ok(pods.list(&ListParams::default()).await?.iter().any(|pod| uses(pod, &claim.name)))
}

struct Protection<K, U> {
    ctx: Context,
    reconciler: Reconciler,
    name: &'static str,
    objects: Store<K>,
    is_used: U,
}

#[async_trait]
impl<K, U> Controller for Protection<K, U>
where
    K: Cached,
    U: Fn(&K) -> bool + Send + Sync + 'static,
{
    type Key = ObjectKey;
    type Reconciler = Reconciler;

    fn name(&self) -> &'static str {
        self.name
    }

    fn reconciler(&self) -> &Reconciler {
        &self.reconciler
    }

    fn view(&self, key: &ObjectKey) -> Option<View> {
        let object = self.objects.get(key)?;
        Some(View { metadata: object.object_meta().clone(), is_used: (self.is_used)(&object) })
    }

    async fn act(&self, key: &ObjectKey, view: &View, action: Release) -> Result<(), ActError> {
        if action.0 == PVC_FINALIZER && is_used_now(&self.ctx, key).await? {
            return Ok(());
        }
        let patch = without_finalizer(&view.metadata, action.0);
        let patched = self.ctx.client.patch::<K>(key, patch).await;
        Ok(ignore_not_found(patched.map(drop))?)
    }
}

/// Runs the PVC protection controller until the future is dropped.
pub(crate) async fn start_claims(ctx: Context) {
    let name = "persistentvolumeclaim-protection-controller";
    let queue = WorkQueue::new(name, &ctx.metrics);
    let claims = ctx.caches.store::<PersistentVolumeClaim>();
    let pods = ctx.caches.store::<Pod>();
    claims.wait_synced().await;
    pods.wait_synced().await;
    queue.feed(&claims, |change: &Change<PersistentVolumeClaim>| vec![change.key.clone()]);
    queue.feed(&pods, |change: &Change<Pod>| {
        let namespace = change.key.namespace.clone();
        let claims = change.old.iter().flat_map(|pod| claims_of(pod));
        claims.map(|claim| ObjectKey::new(namespace.clone(), claim)).collect()
    });
    let is_used = move |claim: &PersistentVolumeClaim| {
        let key = ObjectKey::of(&claim.metadata);
        pods.by_index(Index::Namespace, &key.namespace).iter().any(|pod| uses(pod, &key.name))
    };
    let controller = Protection {
        ctx: ctx.clone(),
        reconciler: Reconciler(PVC_FINALIZER),
        name,
        objects: claims,
        is_used,
    };
    ctx.run(controller, queue, 1).await;
}

/// Runs the PV protection controller until the future is dropped.
pub(crate) async fn start_volumes(ctx: Context) {
    let name = "persistentvolume-protection-controller";
    let queue = WorkQueue::new(name, &ctx.metrics);
    let volumes = ctx.caches.store::<PersistentVolume>();
    volumes.wait_synced().await;
    queue.feed(&volumes, |change: &Change<PersistentVolume>| vec![change.key.clone()]);
    let is_used = |volume: &PersistentVolume| {
        let phase = volume.status.as_ref().and_then(|status| status.phase.as_deref());
        phase == Some("Bound")
    };
    let controller = Protection {
        ctx: ctx.clone(),
        reconciler: Reconciler(PV_FINALIZER),
        name,
        objects: volumes,
        is_used,
    };
    ctx.run(controller, queue, 1).await;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::at;
    use serde_json::json;

    #[test]
    fn finalizer_is_removed_only_from_unused_terminating_objects() {
        let view = |deleted: bool, held: bool, is_used: bool| {
            let metadata = json!({
                "deletionTimestamp": deleted.then_some("1970-01-01T00:00:01Z"),
                "finalizers": if held { vec!["other", PVC_FINALIZER] } else { vec!["other"] },
            });
            View { metadata: serde_json::from_value(metadata).unwrap(), is_used }
        };
        let actions = |view: View| Reconciler(PVC_FINALIZER).reconcile(&view, at(0)).actions;
        assert_eq!(actions(view(true, true, false)), [Release(PVC_FINALIZER)]);
        for stays in [view(false, true, false), view(true, false, false), view(true, true, true)] {
            assert_eq!(actions(stays), []);
        }
    }

    #[test]
    fn pods_that_run_use_their_claims() {
        let pod = |node: &str, phase: &str| -> Pod {
            let pod = json!({"metadata": {"name": "p"}, "spec": {"containers": [], "nodeName": node,
                "volumes": [
                    {"name": "a", "persistentVolumeClaim": {"claimName": "c"}},
                    {"name": "b", "ephemeral": {}}]},
                "status": {"phase": phase}});
            serde_json::from_value(pod).unwrap()
        };
        assert!(uses(&pod("n", "Running"), "c") && uses(&pod("n", "Pending"), "p-b"));
        assert!(!uses(&pod("n", "Succeeded"), "c") && !uses(&pod("", "Pending"), "c"));
        assert!(!uses(&pod("n", "Running"), "other"));
    }
}
