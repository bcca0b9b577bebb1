//! The mirroring controller: builds the reconciler's view from the caches and executes its actions.

use super::plan::{Action, MANAGER, Reconciler, View, is_mirrored};
use crate::{
    context::Context,
    endpointslice::{self, service_of, slices_of, write},
};
use async_trait::async_trait;
use k8s_openapi::api::{
    core::v1::{Endpoints, Service},
    discovery::v1::EndpointSlice,
};
use rkube_runtime::{
    ActError, Change, ClientError, Controller, EventType, ObjectKey, Recorder, Store, WorkQueue,
};

struct Mirrors {
    ctx: Context,
    services: Store<Service>,
    endpoints: Store<Endpoints>,
    slices: Store<EndpointSlice>,
    events: Recorder,
}

/// Runs the controller until the future is dropped.
pub(crate) async fn start(ctx: Context) {
    let queue = WorkQueue::new("endpointslice-mirroring", &ctx.metrics);
    let services = ctx.caches.store::<Service>();
    let endpoints = ctx.caches.store::<Endpoints>();
    let slices = ctx.caches.store::<EndpointSlice>();
    services.wait_synced().await;
    endpoints.wait_synced().await;
    slices.wait_synced().await;
    queue.feed(&services, |change: &Change<Service>| vec![change.key.clone()]);
    queue.feed(&endpoints, |change: &Change<Endpoints>| vec![change.key.clone()]);
    queue.feed(&slices, |change: &Change<EndpointSlice>| {
        change.both().filter_map(|slice| service_of(slice)).collect()
    });
    let events = ctx.recorder("endpoint-slice-mirroring-controller");
    let controller = Mirrors { ctx: ctx.clone(), services, endpoints, slices, events };
    ctx.run(controller, queue, 2).await;
}

impl Mirrors {
    /// Whether a live read shows Endpoints to mirror.
    async fn is_mirrored(&self, key: &ObjectKey) -> Result<bool, ClientError> {
        let client = &self.ctx.client;
        let Some(endpoints) = client.get_live::<Endpoints>(key).await? else { return Ok(false) };
        let service = client.get_live::<Service>(key).await?;
        Ok(is_mirrored(service.as_ref(), &endpoints))
    }
}

#[async_trait]
impl Controller for Mirrors {
    type Key = ObjectKey;
    type Reconciler = Reconciler;

    fn name(&self) -> &'static str {
        "endpointslice-mirroring"
    }

    fn reconciler(&self) -> &Reconciler {
        &Reconciler
    }

    fn view(&self, key: &ObjectKey) -> Option<View> {
        let service = self.services.get(key);
        let endpoints = self.endpoints.get(key);
        Some(View { service, endpoints, slices: slices_of(&self.slices, key, MANAGER) })
    }

    async fn act(&self, key: &ObjectKey, view: &View, action: Action) -> Result<(), ActError> {
        match action {
            Action::Write(action) => write(&self.ctx.client, action).await?,
            // The stale cache is about to catch up and trigger the next sync.
            Action::Withdraw(_) if self.is_mirrored(key).await? => {}
            Action::Withdraw(slices) => {
                for slice in slices {
                    write(&self.ctx.client, endpointslice::Action::Delete(slice)).await?;
                }
            }
            Action::Warn { reason, message } => {
                if let Some(endpoints) = &view.endpoints {
                    self.events.event(endpoints.as_ref(), EventType::Warning, reason, &message);
                }
            }
        }
        Ok(())
    }
}
