//! The root CA publisher: keeps the ConfigMap `kube-root-ca.crt`, with which pods verify the API server, in every
//! namespace.

use crate::claim::{ignore_already_exists, ignore_not_found};
use crate::{
    common::{merge_diff, name},
    context::Context,
};
use async_trait::async_trait;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ConfigMap, Namespace};
use kube::api::Patch;
use rkube_api::authority::{Authority, ROOT_CA, root_ca};
use rkube_runtime::{ActError, Change, Controller, ObjectKey, Plan, Reconcile, Store, WorkQueue};
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::Arc;

const CA_CERT_KEY: &str = "ca.crt";

/// A namespace and its ConfigMap.
#[derive(Clone, Debug)]
pub struct View {
    pub namespace: Arc<Namespace>,
    /// The ConfigMap, if it exists.
    pub map: Option<Arc<ConfigMap>>,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Create the ConfigMap.
    Create,
    /// Reset its data.
    Restore,
}

/// Holds the CA certificate, in PEM.
#[derive(Clone, Debug)]
pub struct Reconciler(pub String);

impl Reconciler {
    fn data(&self) -> BTreeMap<String, String> {
        BTreeMap::from([(CA_CERT_KEY.to_owned(), self.0.clone())])
    }
}

impl Reconcile for Reconciler {
    type View = View;
    type Action = Action;

    fn reconcile(&self, view: &View, _now: Timestamp) -> Plan<Action> {
        if view.namespace.metadata.deletion_timestamp.is_some() {
            return Plan::none();
        }
        let holds = |map: &Arc<ConfigMap>| {
            map.data.as_ref() == Some(&self.data()) && map.binary_data.is_none()
        };
        match &view.map {
            None => Plan::of(vec![Action::Create]),
            Some(map) if holds(map) => Plan::none(),
            Some(_) => Plan::of(vec![Action::Restore]),
        }
    }
}

struct Publisher {
    ctx: Context,
    reconciler: Reconciler,
    namespaces: Store<Namespace>,
    maps: Store<ConfigMap>,
}

/// Runs the controller until the future is dropped.
pub(crate) async fn start(ctx: Context, keys: Arc<dyn Authority>) {
    let queue = WorkQueue::new("root-ca-certificate-publisher-controller", &ctx.metrics);
    let namespaces = ctx.caches.store::<Namespace>();
    let maps = ctx.caches.selected::<ConfigMap>(&format!("metadata.name={ROOT_CA}"));
    namespaces.wait_synced().await;
    maps.wait_synced().await;
    queue.feed(&namespaces, |change: &Change<Namespace>| {
        change.new.iter().map(|namespace| name(&namespace.metadata).to_owned()).collect()
    });
    queue.feed(&maps, |change: &Change<ConfigMap>| vec![change.key.namespace.clone()]);
    let reconciler = Reconciler(keys.certificate());
    let controller = Publisher { ctx: ctx.clone(), reconciler, namespaces, maps };
    ctx.run(controller, queue, 1).await;
}

#[async_trait]
impl Controller for Publisher {
    type Key = String;
    type Reconciler = Reconciler;

    fn name(&self) -> &'static str {
        "root-ca-certificate-publisher-controller"
    }

    fn reconciler(&self) -> &Reconciler {
        &self.reconciler
    }

    fn view(&self, key: &String) -> Option<View> {
        Some(View {
            namespace: self.namespaces.named("", key)?,
            map: self.maps.named(key, ROOT_CA),
        })
    }

    async fn act(&self, namespace: &String, view: &View, action: Action) -> Result<(), ActError> {
        if action == Action::Restore {
            let held = view.map.as_ref().and_then(|map| map.data.as_ref());
            let data = merge_diff(&json!(held), &json!(self.reconciler.data()));
            let patch = Patch::Merge(json!({"data": data, "binaryData": null}));
            let key = ObjectKey::new(namespace.clone(), ROOT_CA);
            return Ok(ignore_not_found(self.ctx.client.patch::<ConfigMap>(&key, patch).await)?);
        }
        let mut map = root_ca(&self.reconciler.0);
        map["metadata"]["namespace"] = namespace.as_str().into();
        let map: ConfigMap = serde_json::from_value(map)?;
        Ok(ignore_already_exists(self.ctx.client.create(&map).await)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::at;

    #[test]
    fn config_map_is_created_and_restored() {
        let namespace: Arc<Namespace> =
            Arc::new(serde_json::from_value(json!({"metadata": {"name": "n"}})).unwrap());
        let actions = |map: Option<serde_json::Value>| {
            let map = map.map(|map| Arc::new(serde_json::from_value(map).unwrap()));
            let view = View { namespace: namespace.clone(), map };
            Reconciler("pem".into()).reconcile(&view, at(0)).actions
        };
        assert_eq!(actions(None), [Action::Create]);
        assert_eq!(actions(Some(json!({"data": {CA_CERT_KEY: "pem"}}))), []);
        assert_eq!(actions(Some(json!({"data": {CA_CERT_KEY: "other"}}))), [Action::Restore]);
        assert_eq!(
            actions(Some(json!({"data": {CA_CERT_KEY: "pem", "x": "y"}}))),
            [Action::Restore]
        );
    }
}
