//! Resets a pod's `DisruptionTarget` condition if the disruption did not happen.

use crate::{claim::ignore_not_found, common, context::Context};
use async_trait::async_trait;
use jiff::{SignedDuration, Timestamp};
use kube::api::Patch;
use rkube_runtime::{
    ActError, Change, Controller, ObjectKey, Plan, Pod, Reconcile, Store, WorkQueue,
};
use serde_json::{Value, json};
use std::sync::Arc;

/// How long an active pod keeps the condition (as upstream).
const STALE_TIMEOUT: SignedDuration = SignedDuration::from_secs(120);

#[derive(Clone, Copy, Debug)]
pub struct Reconciler;

impl Reconcile for Reconciler {
    type View = Arc<Pod>;
    /// The merge patch for the pod's status.
    type Action = Value;

    fn reconcile(&self, pod: &Arc<Pod>, now: Timestamp) -> Plan<Value> {
        let Some(since) = announced(pod) else { return Plan::none() };
        let due = common::after(since, STALE_TIMEOUT);
        if due > now {
            let mut plan = Plan::none();
            plan.recheck_at(due, now);
            return plan;
        }
        Plan::of(vec![json!({
            "metadata": {"uid": pod.metadata.uid},
            "status": {"conditions": [{
                "type": "DisruptionTarget",
                "status": "False",
                "reason": null,
                "message": null,
                "lastTransitionTime": common::seconds(now),
            }]},
        })])
    }
}

/// When the condition was set on a pod that is still active. A condition set by the kubelet never goes stale.
fn announced(pod: &Pod) -> Option<Timestamp> {
    let condition = common::pod_condition(pod, "DisruptionTarget")?;
    let by_kubelet = condition.reason.as_deref() == Some("TerminationByKubelet");
    (condition.status == "True" && !by_kubelet && common::is_active(pod))
        .then(|| condition.last_transition_time.as_ref().map_or(Timestamp::MIN, |at| at.0))
}

struct Stale {
    ctx: Context,
    pods: Store<Pod>,
}

/// Runs the controller until the future is dropped.
pub(crate) async fn start(ctx: Context) {
    let queue = WorkQueue::new("stale-pod-disruption", &ctx.metrics);
    let pods = ctx.caches.store::<Pod>();
    pods.wait_synced().await;
    queue.feed(&pods, |change: &Change<Pod>| {
        let announced = change.new.as_ref().is_some_and(|pod| announced(pod).is_some());
        announced.then(|| change.key.clone()).into_iter().collect()
    });
    let controller = Stale { ctx: ctx.clone(), pods };
    ctx.run(controller, queue, 1).await;
}

#[async_trait]
impl Controller for Stale {
    type Key = ObjectKey;
    type Reconciler = Reconciler;

    fn name(&self) -> &'static str {
        "stale-pod-disruption"
    }

    fn reconciler(&self) -> &Reconciler {
        &Reconciler
    }

    fn view(&self, key: &ObjectKey) -> Option<Arc<Pod>> {
        self.pods.get(key)
    }

    async fn act(&self, key: &ObjectKey, _pod: &Arc<Pod>, patch: Value) -> Result<(), ActError> {
        let patch = Patch::Strategic(patch);
        let done = self.ctx.client.patch_status::<Pod>(key, patch).await;
        ignore_not_found(done.map(drop))?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::at;

    fn pod(status: &str, reason: &str) -> Arc<Pod> {
        let condition = json!({"type": "DisruptionTarget", "status": status, "reason": reason,
            "lastTransitionTime": common::seconds(at(0))});
        let pod = json!({"metadata": {"name": "p"}, "status": {"conditions": [condition]}});
        Arc::new(serde_json::from_value(pod).unwrap())
    }

    #[test]
    fn stale_disruption_condition_is_reset() {
        let announced = pod("True", "EvictionByEvictionAPI");
        let plan = Reconciler.reconcile(&announced, at(100));
        assert_eq!((plan.actions.len(), plan.recheck_after.unwrap().as_secs()), (0, 20));
        let plan = Reconciler.reconcile(&announced, at(120));
        assert_eq!(plan.actions[0]["status"]["conditions"][0]["status"], "False");
        assert_eq!(Reconciler.reconcile(&pod("False", ""), at(500)), Plan::none());
        assert_eq!(
            Reconciler.reconcile(&pod("True", "TerminationByKubelet"), at(500)),
            Plan::none()
        );
    }
}
