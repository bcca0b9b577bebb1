//! Creates and deletes an owner's pods, and records events on the owner.

use crate::{
    claim::{ignore_already_exists, is_outcome_unknown, this_object},
    common::name,
};
use futures::future::join_all;
use k8s_openapi::api::core::v1::ObjectReference;
use kube::api::DeleteParams;
use rkube_api::extensions::compose::GRACE_SECONDS;
use rkube_api::object::typed::find_annotation;
use rkube_runtime::{Client, ClientError, EventType, ObjectKey, Pod, Recorder, Store};
use serde::Serialize;
use std::sync::Arc;

/// Slow start: each successful batch of creates is followed by one twice its size, so that an owner whose pods are
/// rejected does not flood the API server.
const SLOW_START_INITIAL_BATCH: usize = 32;
/// How often a live read is attempted for a pod whose creation had an unknown outcome.
const MAX_LOOKUP_ATTEMPTS: usize = 3;
/// The JSON of the pods that one reconcile may build. Decoded, they take up to ten times as much memory.
const MAX_BURST_BYTES: usize = 4 << 20;

/// How many of `count` pods to build from a template now. Their creation triggers the next reconcile.
pub(crate) fn burst(count: usize, template: &impl Serialize) -> usize {
    let bytes = || serde_json::to_vec(template).map_or(1, |json| json.len());
    if count <= 1 { count } else { count.min((MAX_BURST_BYTES / bytes()).max(1)) }
}

/// Creates the pods batch by batch, and stops after the first batch with a failure.
pub(crate) async fn in_batches<'a, F: Future<Output = Result<(), ClientError>>>(
    pods: &'a [Pod],
    create: impl Fn(&'a Pod) -> F,
) -> Result<(), ClientError> {
    let mut rest = pods;
    let mut batch = SLOW_START_INITIAL_BATCH;
    while !rest.is_empty() {
        let (now, later) = rest.split_at(batch.min(rest.len()));
        join_all(now.iter().map(&create)).await.into_iter().collect::<Result<(), _>>()?;
        rest = later;
        batch *= 2;
    }
    Ok(())
}

/// Writes pods for one controller.
pub(crate) struct PodControl {
    pub client: Client,
    pub events: Recorder,
    pub pods: Store<Pod>,
}

impl PodControl {
    /// Creates all pods in batches. An existing pod was created by an earlier attempt.
    pub async fn create(&self, owner: &ObjectReference, pods: &[Pod]) -> Result<(), ClientError> {
        let create = async |pod| {
            let done = self.create_one(owner, pod).await;
            if done
                .as_ref()
                .is_err_and(|error| is_outcome_unknown(error) || error.is_already_exists())
            {
                self.look_up(pod).await;
            }
            ignore_already_exists(done)
        };
        in_batches(pods, create).await
    }

    /// Adds a pod to the cache if it exists. Otherwise its owner would create another one before the watch delivers it.
    async fn look_up(&self, pod: &Pod) {
        for _ in 0..MAX_LOOKUP_ATTEMPTS {
            if let Ok(live) = self.client.get_live::<Pod>(&ObjectKey::of(&pod.metadata)).await {
                return live.into_iter().for_each(|live| self.pods.apply(live));
            }
        }
    }

    /// Creates a pod. `AlreadyExists` is returned as an error, but not recorded as an event.
    pub async fn create_one(&self, owner: &ObjectReference, pod: &Pod) -> Result<(), ClientError> {
        match self.client.create(pod).await {
            Ok(pod) => {
                let message = format!("Created pod: {}", name(&pod.metadata));
                self.record_event(owner, EventType::Normal, "SuccessfulCreate", &message);
                Ok(())
            }
            Err(error) if error.is_already_exists() || error.is_namespace_terminating() => {
                Err(error)
            }
            Err(error) => {
                let message = format!("Error creating: {}", error.message());
                self.record_event(owner, EventType::Warning, "FailedCreate", &message);
                Err(error)
            }
        }
    }

    /// Deletes the pods concurrently, with uid preconditions; returns the first failure.
    pub async fn delete(
        &self,
        owner: &ObjectReference,
        pods: &[Arc<Pod>],
    ) -> Result<(), ClientError> {
        join_all(pods.iter().map(|pod| self.delete_one(owner, pod))).await.into_iter().collect()
    }

    /// Deletes a pod, with a uid precondition.
    pub async fn delete_one(&self, owner: &ObjectReference, pod: &Pod) -> Result<(), ClientError> {
        let mut params = DeleteParams::default().preconditions(this_object(&pod.metadata));
        let requested = find_annotation(&pod.metadata, GRACE_SECONDS);
        let seconds = requested.and_then(|seconds| seconds.parse::<u32>().ok());
        // With 0, the object would vanish while its containers run.
        params.grace_period_seconds = seconds.map(|seconds| seconds.max(1));
        let key = ObjectKey::of(&pod.metadata);
        match self.client.delete::<Pod>(&key, &params).await {
            Ok(()) => {
                let message = format!("Deleted pod: {}", key.name);
                self.record_event(owner, EventType::Normal, "SuccessfulDelete", &message);
                Ok(())
            }
            Err(error) if error.is_not_found() || error.is_conflict() => Ok(()),
            Err(error) => {
                let message = format!("Error deleting: {}", error.message());
                self.record_event(owner, EventType::Warning, "FailedDelete", &message);
                Err(error)
            }
        }
    }

    fn record_event(&self, owner: &ObjectReference, kind: EventType, reason: &str, message: &str) {
        self.events.event_about(owner.clone(), kind, reason, message);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kube::client::Body;
    use rkube_runtime::{Caches, Metrics};
    use serde_json::json;

    #[tokio::test]
    async fn a_pod_that_may_have_been_created_is_looked_up() {
        let stored = json!({"metadata": {"name": "p", "namespace": "default", "uid": "1"}});
        for (code, reason, is_cached) in
            [(504, "Timeout", true), (409, "AlreadyExists", true), (403, "Forbidden", false)]
        {
            let status =
                json!({"status": "Failure", "code": code, "reason": reason, "message": ""});
            let responses = [(200, stored.to_string()), (code, status.to_string())];
            let serve = move |request: http::Request<Body>| {
                let (code, body) = responses[usize::from(request.method() == "POST")].clone();
                async move { http::Response::builder().status(code).body(Body::from(body.into_bytes())) }
            };
            let caches = Caches::offline();
            let client = kube::Client::new(tower::service_fn(serve), "default");
            let control = PodControl {
                client: Client::new(client, caches.clone(), "test"),
                events: Recorder::channel(Metrics::default()).0,
                pods: caches.store(),
            };
            let pod = serde_json::from_value(stored.clone()).unwrap();
            let done = control.create(&ObjectReference::default(), &[pod]).await;
            assert_eq!(done.is_ok(), code == 409, "{reason}");
            assert_eq!(control.pods.named("default", "p").is_some(), is_cached, "{reason}");
        }
    }

    #[test]
    fn large_template_gives_a_small_burst() {
        let of_size = |bytes| burst(500, &"x".repeat(bytes));
        assert_eq!([2000, 200_000, 5 << 20].map(of_size), [500, 20, 1]);
    }
}
