//! The generic ephemeral volume controller: creates claims that are owned by their pod and deleted with it.

use super::claims_of;
use crate::{
    claim::ignore_already_exists,
    common::{controlled_by, is_active, name, uid},
    context::Context,
};
use async_trait::async_trait;
use jiff::Timestamp;
use k8s_openapi::{
    api::core::v1::{PersistentVolumeClaim, Volume},
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use rkube_api::claims::{check_owner, claim_name};
use rkube_runtime::{
    ActError, Change, Controller, EventType, ObjectKey, Plan, Pod, Reconcile, Recorder, Store,
    WorkQueue,
};
use std::sync::Arc;

/// A pod and the existing claims under its claim names.
#[derive(Clone, Debug)]
pub struct View {
    pub pod: Arc<Pod>,
    pub claims: Vec<Arc<PersistentVolumeClaim>>,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Create this claim.
    Create(Box<PersistentVolumeClaim>),
    /// Record a warning that a volume cannot get its claim.
    Warn(String),
}

#[derive(Debug)]
pub struct Reconciler;

impl Reconcile for Reconciler {
    type View = View;
    type Action = Action;

    fn reconcile(&self, view: &View, _now: Timestamp) -> Plan<Action> {
        let pod = &view.pod;
        if !is_active(pod) {
            return Plan::none();
        }
        let volumes = pod.spec.as_ref().and_then(|spec| spec.volumes.as_ref());
        let key = ObjectKey::of(&pod.metadata).to_string();
        let wanted = volumes.into_iter().flatten().filter_map(|volume| {
            let claim = claim_for(pod, volume)?;
            let is_there =
                |there: &&Arc<PersistentVolumeClaim>| there.metadata.name == claim.metadata.name;
            let Some(there) = view.claims.iter().find(is_there) else {
                return Some(Action::Create(Box::new(claim)));
            };
            let error = check_owner(there, &key, uid(&pod.metadata)).err();
            error.map(|why| Action::Warn(format!("ephemeral volume {}: {why}", volume.name)))
        });
        Plan::of(wanted.collect())
    }
}

/// The claim for an ephemeral volume; `None` for other volume types.
fn claim_for(pod: &Pod, volume: &Volume) -> Option<PersistentVolumeClaim> {
    let template = volume.ephemeral.as_ref()?.volume_claim_template.as_ref()?;
    let given = template.metadata.clone().unwrap_or_default();
    let metadata = ObjectMeta {
        name: claim_name(&pod.metadata, volume),
        namespace: pod.metadata.namespace.clone(),
        annotations: given.annotations,
        labels: given.labels,
        owner_references: Some(vec![controlled_by(&pod.metadata, "v1", "Pod")]),
        ..ObjectMeta::default()
    };
    Some(PersistentVolumeClaim { metadata, spec: Some(template.spec.clone()), status: None })
}

struct Ephemeral {
    ctx: Context,
    pods: Store<Pod>,
    claims: Store<PersistentVolumeClaim>,
    events: Recorder,
}

/// Runs the controller until the future is dropped.
pub(crate) async fn start(ctx: Context) {
    let queue = WorkQueue::new("ephemeral_volume", &ctx.metrics);
    let pods = ctx.caches.store::<Pod>();
    let claims = ctx.caches.store::<PersistentVolumeClaim>();
    pods.wait_synced().await;
    claims.wait_synced().await;
    queue.feed(&pods, |change: &Change<Pod>| {
        let pod = change.new.as_ref().filter(|pod| has_ephemeral(pod));
        pod.map(|_| change.key.clone()).into_iter().collect()
    });
    let all = pods.clone();
    queue.feed(&claims, move |change: &Change<PersistentVolumeClaim>| match &change.new {
        Some(_) => Vec::new(),
        None => pods_of(&all, &change.key),
    });
    let events = ctx.recorder("ephemeral_volume");
    ctx.run(Ephemeral { ctx: ctx.clone(), pods, claims, events }, queue, 4).await;
}

fn has_ephemeral(pod: &Pod) -> bool {
    let volumes = pod.spec.as_ref().and_then(|spec| spec.volumes.as_ref());
    volumes.into_iter().flatten().any(|volume| volume.ephemeral.is_some())
}

/// The pods that may need a claim of this name: a pod's name is a prefix of its claims' names.
fn pods_of(pods: &Store<Pod>, claim: &ObjectKey) -> Vec<ObjectKey> {
    let beginnings = claim.name.match_indices('-').map(|(at, _)| &claim.name[..at]);
    let named = beginnings.filter_map(|name| pods.named(&claim.namespace, name));
    named.filter(|pod| has_ephemeral(pod)).map(|pod| ObjectKey::of(&pod.metadata)).collect()
}

#[async_trait]
impl Controller for Ephemeral {
    type Key = ObjectKey;
    type Reconciler = Reconciler;

    fn name(&self) -> &'static str {
        "ephemeral-volume"
    }

    fn reconciler(&self) -> &Reconciler {
        &Reconciler
    }

    fn view(&self, key: &ObjectKey) -> Option<View> {
        let pod = self.pods.get(key)?;
        let claims = claims_of(&pod).filter_map(|name| self.claims.named(&key.namespace, &name));
        Some(View { claims: claims.collect(), pod })
    }

    async fn act(&self, _key: &ObjectKey, view: &View, action: Action) -> Result<(), ActError> {
        let warn = |message: &str| {
            self.events.event(view.pod.as_ref(), EventType::Warning, "FailedBinding", message);
        };
        match action {
            Action::Create(claim) => {
                let done = self.ctx.client.create(claim.as_ref()).await;
                if let Err(error) = &done
                    && !error.is_already_exists()
                    && !error.is_namespace_terminating()
                {
                    let claim = name(&claim.metadata);
                    warn(&format!("ephemeral volume: create PVC {claim}: {}", error.message()));
                }
                Ok(ignore_already_exists(done)?)
            }
            Action::Warn(message) => {
                warn(&message);
                Ok(())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::at;
    use serde_json::{Value, json};

    fn pod(status: Value) -> Arc<Pod> {
        let template = json!({"metadata": {"labels": {"a": "b"}},
            "spec": {"accessModes": ["ReadWriteOnce"]}});
        let pod = json!({"metadata": {"name": "p", "namespace": "n", "uid": "u"}, "status": status,
            "spec": {"containers": [], "volumes": [
                {"name": "mine", "persistentVolumeClaim": {"claimName": "c"}},
                {"name": "data", "ephemeral": {"volumeClaimTemplate": template}}]}});
        serde_json::from_value(pod).unwrap()
    }

    #[test]
    fn claim_is_created_and_foreign_claim_is_rejected() {
        let actions = |pod: &Arc<Pod>, claims: Vec<Arc<PersistentVolumeClaim>>| {
            Reconciler.reconcile(&View { pod: pod.clone(), claims }, at(0)).actions
        };
        let pod = |phase: &str| self::pod(json!({"phase": phase}));
        let first = actions(&pod("Pending"), Vec::new());
        let [Action::Create(claim)] = &first[..] else { panic!("{first:?}") };
        let owner = json!({"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": "u",
            "controller": true, "blockOwnerDeletion": true});
        let expected = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {
                "name": "p-data", "namespace": "n", "labels": {"a": "b"},
                "ownerReferences": [owner]},
            "spec": {"accessModes": ["ReadWriteOnce"]}});
        assert_eq!(json!(claim), expected);
        let mut there = claim.as_ref().clone();
        assert_eq!(actions(&pod("Pending"), vec![Arc::new(there.clone())]), []);
        there.metadata.owner_references = None;
        let message =
            "ephemeral volume data: PVC n/p-data was not created for pod n/p (pod is not owner)";
        let warned = actions(&pod("Pending"), vec![Arc::new(there)]);
        assert_eq!(warned, [Action::Warn(message.into())]);
        assert_eq!(actions(&pod("Succeeded"), Vec::new()), []);
    }
}
