//! The Gateway controller: builds the reconciler's view from the watches and executes its actions.

use super::{Action, Reconciler, View};
use crate::claim::{if_same_version, ignore_already_exists, ignore_not_found};
use crate::context::Context;
use crate::ingress::Addresses;
use async_trait::async_trait;
use k8s_openapi::api::core::v1::{Secret, Service};
use kube::api::DynamicObject;
use parking_lot::Mutex;
use rkube_api::gateway::{CLASS, CONTROLLER, Kind, Object, Objects};
use rkube_api::{meta::split_api_version, tls_secret};
use rkube_runtime::gateway::resource;
use rkube_runtime::{ActError, ClientError, Controller, GatewayWatch, ObjectKey, Store, WorkQueue};
use serde_json::{Value, json};
use std::sync::Arc;

struct Gateways {
    ctx: Context,
    objects: Arc<Mutex<Objects>>,
    services: Store<Service>,
    secrets: Store<Secret>,
    addresses: Addresses,
}

/// Runs the controller until the future is dropped.
pub(crate) async fn start(ctx: Context) {
    let mut watch = GatewayWatch::new(ctx.client.kube().clone());
    let mut first = Objects::default();
    while !first.is_installed() {
        first = watch.next().await;
    }
    let queue = WorkQueue::new("gateway", &ctx.metrics);
    let services = ctx.caches.store::<Service>();
    let secrets = ctx.caches.selected::<Secret>(&format!("type={}", tls_secret::TYPE));
    services.wait_synced().await;
    secrets.wait_synced().await;
    queue.feed(&services, |_| vec![()]);
    queue.feed(&secrets, |_| vec![()]);
    let addresses = Addresses::follow(&ctx, &queue, || true).await;
    let objects = Arc::new(Mutex::new(first));
    let controller =
        Gateways { ctx: ctx.clone(), objects: objects.clone(), services, secrets, addresses };
    let follow = async {
        loop {
            queue.add(());
            let next = watch.next().await;
            *objects.lock() = next;
        }
    };
    tokio::select! {
        () = ctx.run(controller, queue.clone(), 1) => {}
        () = follow => {}
    }
}

impl Gateways {
    /// Uses a resource version precondition, because the lists also hold other controllers' entries.
    async fn report(&self, object: &Object, status: Value) -> Result<(), ClientError> {
        let resource = resource(object.kind, split_api_version(&object.api_version).1);
        let patch = if_same_version(&object.metadata, json!({"status": status}));
        let key = ObjectKey::of(&object.metadata);
        ignore_not_found(self.ctx.client.patch_status_dynamic(&resource, &key, patch).await)
    }

    async fn create_class(&self) -> Result<(), ClientError> {
        let resource = resource(Kind::GatewayClass, "v1");
        let spec = json!({"spec": {"controllerName": CONTROLLER}});
        let class = DynamicObject::new(CLASS, &resource).data(spec);
        ignore_already_exists(self.ctx.client.create_dynamic(&resource, &class).await)
    }
}

#[async_trait]
impl Controller for Gateways {
    type Key = ();
    type Reconciler = Reconciler;

    fn name(&self) -> &'static str {
        "gateway"
    }

    fn reconciler(&self) -> &Reconciler {
        &Reconciler
    }

    fn view(&self, _key: &()) -> Option<View> {
        let objects = Some(self.objects.lock().clone()).filter(Objects::is_installed)?;
        let services = self.services.clone();
        let secrets = self.secrets.clone();
        Some(View { objects, services, secrets, addresses: self.addresses.now() })
    }

    async fn act(&self, _key: &(), _view: &View, action: Action) -> Result<(), ActError> {
        match action {
            Action::CreateClass => Ok(self.create_class().await?),
            Action::Report(statuses) => {
                let mut outcome = Ok(());
                for (object, status) in statuses {
                    outcome = self.report(&object, status).await.and(outcome);
                }
                Ok(outcome?)
            }
        }
    }
}
