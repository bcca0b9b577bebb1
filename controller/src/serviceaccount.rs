//! The ServiceAccount controller: creates the ServiceAccount `default` in every namespace.

use crate::{claim::ignore_already_exists, common::name, context::Context};
use async_trait::async_trait;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Namespace, ServiceAccount};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use rkube_runtime::{ActError, Change, Controller, Plan, Reconcile, Store, WorkQueue};
use std::sync::Arc;

const DEFAULT_ACCOUNT: &str = "default";

#[derive(Clone, Debug)]
pub struct View {
    pub namespace: Arc<Namespace>,
    /// Whether the namespace has the default ServiceAccount.
    pub has_account: bool,
}

/// Create the ServiceAccount.
#[derive(Clone, Debug, PartialEq)]
pub struct Create;

#[derive(Clone, Debug)]
pub struct Reconciler;

impl Reconcile for Reconciler {
    type View = View;
    type Action = Create;

    fn reconcile(&self, view: &View, _now: Timestamp) -> Plan<Create> {
        let is_terminating = view.namespace.metadata.deletion_timestamp.is_some();
        if view.has_account || is_terminating { Plan::none() } else { Plan::of(vec![Create]) }
    }
}

struct Accounts {
    ctx: Context,
    namespaces: Store<Namespace>,
    accounts: Store<ServiceAccount>,
}

/// Runs the controller until the future is dropped.
pub(crate) async fn start(ctx: Context) {
    let queue = WorkQueue::new("serviceaccount-controller", &ctx.metrics);
    let namespaces = ctx.caches.store::<Namespace>();
    let accounts = ctx.caches.store::<ServiceAccount>();
    namespaces.wait_synced().await;
    accounts.wait_synced().await;
    queue.feed(&namespaces, |change: &Change<Namespace>| {
        change.new.iter().map(|namespace| name(&namespace.metadata).to_owned()).collect()
    });
    queue.feed(&accounts, |change: &Change<ServiceAccount>| {
        let is_gone = change.new.is_none() && change.key.name == DEFAULT_ACCOUNT;
        is_gone.then(|| change.key.namespace.clone()).into_iter().collect()
    });
    let controller = Accounts { ctx: ctx.clone(), namespaces, accounts };
    ctx.run(controller, queue, 1).await;
}

#[async_trait]
impl Controller for Accounts {
    type Key = String;
    type Reconciler = Reconciler;

    fn name(&self) -> &'static str {
        "serviceaccount-controller"
    }

    fn reconciler(&self) -> &Reconciler {
        &Reconciler
    }

    fn view(&self, key: &String) -> Option<View> {
        let has_account = self.accounts.named(key, DEFAULT_ACCOUNT).is_some();
        Some(View { namespace: self.namespaces.named("", key)?, has_account })
    }

    async fn act(&self, key: &String, _view: &View, _create: Create) -> Result<(), ActError> {
        let metadata = ObjectMeta {
            name: Some(DEFAULT_ACCOUNT.into()),
            namespace: Some(key.clone()),
            ..ObjectMeta::default()
        };
        let account = ServiceAccount { metadata, ..ServiceAccount::default() };
        Ok(ignore_already_exists(self.ctx.client.create(&account).await)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::at;
    use serde_json::json;

    #[test]
    fn active_namespace_gets_default_account_once() {
        let actions = |is_terminating: bool, has_account: bool| {
            let deleted = is_terminating.then_some("1970-01-01T00:00:01Z");
            let namespace = json!({"metadata": {"name": "n", "deletionTimestamp": deleted}});
            let namespace = Arc::new(serde_json::from_value(namespace).unwrap());
            Reconciler.reconcile(&View { namespace, has_account }, at(0)).actions
        };
        assert_eq!(actions(false, false), [Create]);
        assert_eq!(actions(false, true), []);
        assert_eq!(actions(true, false), []);
    }
}
