//! The Endpoints controller: builds the reconciler's view from the caches and executes its actions.

use super::plan::{Action, Reconciler, View, is_managed};
use crate::{
    claim::{if_same_version, ignore_not_found, this_object},
    common::{name, namespace},
    context::Context,
    endpointslice::{affects_endpoint, selects, services_of},
};
use async_trait::async_trait;
use k8s_openapi::api::core::v1::{Endpoints, Service};
use kube::api::DeleteParams;
use rkube_runtime::{
    ActError, Change, ClientError, Controller, EventType, ObjectKey, Pod, Recorder, Store,
    WorkQueue,
};

struct EndpointsOfServices {
    ctx: Context,
    services: Store<Service>,
    pods: Store<Pod>,
    endpoints: Store<Endpoints>,
    events: Recorder,
}

/// Runs the controller until the future is dropped.
pub(crate) async fn start(ctx: Context) {
    let queue = WorkQueue::new("endpoints", &ctx.metrics);
    let services = ctx.caches.store::<Service>();
    let pods = ctx.caches.store::<Pod>();
    let endpoints = ctx.caches.store::<Endpoints>();
    services.wait_synced().await;
    pods.wait_synced().await;
    endpoints.wait_synced().await;
    queue.feed(&services, |change: &Change<Service>| vec![change.key.clone()]);
    let all = services.clone();
    queue.feed(&pods, move |change: &Change<Pod>| {
        if affects_endpoint(change) {
            change.both().flat_map(|pod| services_of(&all, pod)).collect()
        } else {
            Vec::new()
        }
    });
    let all = services.clone();
    queue.feed(&endpoints, move |change: &Change<Endpoints>| {
        // Endpoints that another client created without a Service are left alone.
        let ours = change.latest().is_some_and(|endpoints| is_managed(endpoints));
        let concerns = ours || all.get(&change.key).is_some();
        concerns.then(|| change.key.clone()).into_iter().collect()
    });
    let events = ctx.recorder("endpoint-controller");
    let controller = EndpointsOfServices { ctx: ctx.clone(), services, pods, endpoints, events };
    ctx.run(controller, queue, 4).await;
}

impl EndpointsOfServices {
    /// Records a failure as an event, unless it is routine.
    fn record_failure(
        &self,
        endpoints: &Endpoints,
        reason: &str,
        what: &str,
        done: Result<Endpoints, ClientError>,
    ) -> Result<(), ClientError> {
        let Err(error) = done else { return Ok(()) };
        let is_routine =
            error.is_namespace_terminating() || error.is_conflict() || error.is_already_exists();
        if !is_routine {
            let namespace = namespace(&endpoints.metadata);
            let name = name(&endpoints.metadata);
            let message = format!("Failed to {what} {namespace}/{name}: {}", error.message());
            self.events.event(endpoints, EventType::Warning, reason, &message);
        }
        Err(error)
    }
}

#[async_trait]
impl Controller for EndpointsOfServices {
    type Key = ObjectKey;
    type Reconciler = Reconciler;

    fn name(&self) -> &'static str {
        "endpoints"
    }

    fn reconciler(&self) -> &Reconciler {
        &Reconciler
    }

    fn view(&self, key: &ObjectKey) -> Option<View> {
        let service = self.services.get(key);
        let mut pods = self.pods.in_namespace(&key.namespace);
        pods.retain(|pod| service.as_ref().is_some_and(|service| selects(service, pod)));
        Some(View { service, pods, endpoints: self.endpoints.get(key) })
    }

    async fn act(&self, key: &ObjectKey, _view: &View, action: Action) -> Result<(), ActError> {
        let client = &self.ctx.client;
        match action {
            Action::Create(endpoints) => {
                let done = client.create(endpoints.as_ref()).await;
                let what = "create endpoint for service";
                self.record_failure(&endpoints, "FailedToCreateEndpoint", what, done)?;
            }
            Action::Patch(endpoints, patch) => {
                let patch = if_same_version(&endpoints.metadata, patch);
                let done = client.patch::<Endpoints>(key, patch).await;
                self.record_failure(&endpoints, "FailedToUpdateEndpoint", "update endpoint", done)?;
            }
            Action::Delete(endpoints) if client.get_live::<Service>(key).await?.is_none() => {
                let uid = this_object(&endpoints.metadata);
                let params = DeleteParams::default().preconditions(uid);
                ignore_not_found(client.delete::<Endpoints>(key, &params).await)?;
            }
            // The Service exists again; its cache is about to show it.
            Action::Delete(_) => {}
        }
        Ok(())
    }
}
