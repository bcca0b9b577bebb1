//! The Ingress controller: builds the reconciler's view from the caches and executes its actions.

use super::{Action, Addresses, AnnotationWarnings, Reconciler, View};
use crate::{
    balancer::settings_store,
    claim::{if_same_uid, ignore_not_found},
    common::uid,
    context::Context,
};
use async_trait::async_trait;
use k8s_openapi::api::core::v1::ConfigMap;
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use parking_lot::Mutex;
use rkube_api::extensions::balancer::Settings;
use rkube_runtime::{
    ActError, Change, Controller, EventType, ObjectKey, Recorder, Store, WorkQueue,
};
use serde_json::{Value, json};
use std::collections::HashSet;
use std::net::IpAddr;

struct Ingresses {
    ctx: Context,
    events: Recorder,
    ingresses: Store<Ingress>,
    classes: Store<IngressClass>,
    addresses: Addresses,
    reported: Mutex<HashSet<(String, String)>>,
    warnings: Mutex<AnnotationWarnings>,
}

/// Runs the controller until the future is dropped.
pub(crate) async fn start(ctx: Context) {
    let queue = WorkQueue::new("ingress", &ctx.metrics);
    let ingresses = ctx.caches.store::<Ingress>();
    let classes = ctx.caches.store::<IngressClass>();
    let settings = settings_store(&ctx).await;
    ingresses.wait_synced().await;
    classes.wait_synced().await;
    queue.feed(&ingresses, |_: &Change<Ingress>| vec![()]);
    queue.feed(&classes, |_: &Change<IngressClass>| vec![()]);
    let events = ctx.recorder("ingress-controller");
    let recorder = events.clone();
    queue.feed(&settings, move |change: &Change<ConfigMap>| {
        if let Some(map) = &change.new
            && let Some(Err(error)) = Settings::read(Some(map)).ingress
        {
            recorder.event(map.as_ref(), EventType::Warning, "BadIngressAddress", &error);
        }
        vec![()]
    });
    let of = ingresses.clone();
    let addresses = Addresses::follow(&ctx, &queue, move || !of.is_empty()).await;
    let controller = Ingresses {
        ctx: ctx.clone(),
        events,
        ingresses,
        classes,
        addresses,
        reported: Mutex::default(),
        warnings: Mutex::default(),
    };
    ctx.run(controller, queue, 1).await;
}

#[async_trait]
impl Controller for Ingresses {
    type Key = ();
    type Reconciler = Reconciler;

    fn name(&self) -> &'static str {
        "ingress"
    }

    fn reconciler(&self) -> &Reconciler {
        &Reconciler
    }

    fn view(&self, _key: &()) -> Option<View> {
        let ingresses = self.ingresses.list();
        let mut reported = self.reported.lock();
        let there: HashSet<&str> = ingresses.iter().map(|i| uid(&i.metadata)).collect();
        reported.retain(|(uid, _)| there.contains(uid.as_str()));
        let reported = reported.clone();
        let mut warnings = self.warnings.lock();
        warnings.update(&ingresses);
        Some(View {
            ingresses,
            classes: self.classes.list(),
            addresses: self.addresses.now(),
            without_http: self.addresses.closed("http"),
            without_https: self.addresses.closed("https"),
            reported,
            warnings: warnings.clone(),
        })
    }

    async fn act(&self, _key: &(), _view: &View, action: Action) -> Result<(), ActError> {
        match action {
            Action::Publish(ingress, addresses) => {
                let points: Vec<Value> = addresses.iter().map(|address| point(address)).collect();
                let status = json!({"status": {"loadBalancer": {"ingress": points}}});
                let key = ObjectKey::of(&ingress.metadata);
                let patched = self
                    .ctx
                    .client
                    .patch_status::<Ingress>(&key, if_same_uid(&ingress.metadata, status));
                ignore_not_found(patched.await)?;
            }
            Action::Warn(ingress, reason, text) => {
                self.events.event(ingress.as_ref(), EventType::Warning, reason, &text);
                self.reported.lock().insert((uid(&ingress.metadata).to_owned(), text));
            }
        }
        Ok(())
    }
}

fn point(address: &str) -> Value {
    let field = if address.parse::<IpAddr>().is_ok() { "ip" } else { "hostname" };
    json!({field: address})
}
