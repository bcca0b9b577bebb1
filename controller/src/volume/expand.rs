//! The volume expand controller: records an event on claims whose expansion is left to an external resizer.

use super::claim_of;
use crate::context::Context;
use async_trait::async_trait;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use rkube_api::{
    claims::{is_built_in, refers_to, requested, volume_name},
    quantity::Quantity,
};
use rkube_runtime::{
    ActError, Change, Controller, EventType, ObjectKey, Plan, Reconcile, Recorder, Store, WorkQueue,
};
use std::sync::Arc;

/// A claim and its volume.
#[derive(Clone, Debug)]
pub struct View {
    pub claim: Arc<PersistentVolumeClaim>,
    /// The volume in the claim's `volumeName`.
    pub volume: Arc<PersistentVolume>,
}

/// Record the `ExternalExpanding` event.
#[derive(Clone, Debug, PartialEq)]
pub struct Wait;

#[derive(Debug)]
pub struct Reconciler;

impl Reconcile for Reconciler {
    type View = View;
    type Action = Wait;

    fn reconcile(&self, view: &View, _now: Timestamp) -> Plan<Wait> {
        let is_bound =
            claim_of(&view.volume).is_some_and(|(claim, _)| refers_to(claim, &view.claim));
        let is_small = granted(&view.claim) < requested(&view.claim);
        let waits = is_bound && is_small && !is_built_in(&view.volume);
        Plan::of(waits.then_some(Wait).into_iter().collect())
    }
}

/// The claim's current capacity.
fn granted(claim: &PersistentVolumeClaim) -> Option<Quantity> {
    let capacity = claim.status.as_ref()?.capacity.as_ref()?;
    Quantity::parse(&capacity.get("storage")?.0).ok()
}

struct Expander {
    claims: Store<PersistentVolumeClaim>,
    volumes: Store<PersistentVolume>,
    events: Recorder,
}

/// Runs the controller until the future is dropped.
pub(crate) async fn start(ctx: Context) {
    let queue = WorkQueue::new("volume_expand", &ctx.metrics);
    let events = ctx.recorder("volume_expand");
    let expander = Expander { claims: ctx.caches.store(), volumes: ctx.caches.store(), events };
    expander.claims.wait_synced().await;
    expander.volumes.wait_synced().await;
    queue.feed(&expander.claims, |change: &Change<PersistentVolumeClaim>| {
        let wanted = |claim: &Option<Arc<_>>| claim.as_ref().and_then(|claim| requested(claim));
        let has_grown = wanted(&change.new) > wanted(&change.old);
        has_grown.then(|| change.key.clone()).into_iter().collect()
    });
    ctx.run(expander, queue, 1).await;
}

#[async_trait]
impl Controller for Expander {
    type Key = ObjectKey;
    type Reconciler = Reconciler;

    fn name(&self) -> &'static str {
        "persistentvolume-expander"
    }

    fn reconciler(&self) -> &Reconciler {
        &Reconciler
    }

    fn view(&self, key: &ObjectKey) -> Option<View> {
        let claim = self.claims.get(key)?;
        let volume = self.volumes.named("", volume_name(&claim))?;
        Some(View { claim, volume })
    }

    async fn act(&self, _key: &ObjectKey, view: &View, _action: Wait) -> Result<(), ActError> {
        let message = "waiting for an external controller to expand this PVC";
        self.events.event(view.claim.as_ref(), EventType::Normal, "ExternalExpanding", message);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::at;
    use rkube_api::claims::{LOCAL_PROVISIONER, PROVISIONED_BY};
    use serde_json::json;

    #[test]
    fn event_is_recorded_only_for_externally_expanded_claims() {
        let waits = |has: &str, provisioner: &str, uid: &str| {
            let claim = json!({"metadata": {"name": "c", "namespace": "n", "uid": "u"},
                "spec": {"volumeName": "v", "resources": {"requests": {"storage": "2Gi"}}},
                "status": {"capacity": {"storage": has}}});
            let volume = json!({"metadata": {"annotations": {PROVISIONED_BY: provisioner}},
                "spec": {"claimRef": {"name": "c", "namespace": "n", "uid": uid}}});
            let view = View {
                claim: serde_json::from_value(claim).unwrap(),
                volume: serde_json::from_value(volume).unwrap(),
            };
            Reconciler.reconcile(&view, at(0)).actions == [Wait]
        };
        assert!(waits("1Gi", "d", "u"));
        assert!(!waits("2Gi", "d", "u"));
        assert!(!waits("1Gi", LOCAL_PROVISIONER, "u"));
        assert!(!waits("1Gi", "d", "other"));
    }
}
