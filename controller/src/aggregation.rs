//! The ClusterRole aggregation controller: fills a role's rules from the roles that its `aggregationRule` selects.

use crate::{
    claim::{if_same_version, ignore_not_found},
    common::name,
    context::Context,
};
use async_trait::async_trait;
use jiff::Timestamp;
use k8s_openapi::api::rbac::v1::ClusterRole;
use rkube_api::registry::rbac::gather;
use rkube_runtime::{ActError, Change, Controller, ObjectKey, Plan, Reconcile, Store, WorkQueue};
use serde_json::{Value, json};
use std::sync::Arc;

/// Sets the role's rules.
#[derive(Clone, Debug, PartialEq)]
pub struct SetRules(Value);

/// A role and all roles, sorted by name.
#[derive(Clone, Debug)]
pub struct View {
    pub role: Arc<ClusterRole>,
    pub all: Vec<Value>,
}

#[derive(Clone, Debug)]
pub struct Reconciler;

impl Reconcile for Reconciler {
    type View = View;
    type Action = SetRules;

    fn reconcile(&self, view: &View, _now: Timestamp) -> Plan<SetRules> {
        match gather(&json!(&*view.role), &view.all) {
            Some(rules) => Plan::of(vec![SetRules(rules)]),
            None => Plan::none(),
        }
    }
}

struct Aggregation {
    ctx: Context,
    roles: Store<ClusterRole>,
}

/// Runs the controller until the future is dropped.
pub(crate) async fn start(ctx: Context) {
    let queue = WorkQueue::new("clusterrole-aggregation-controller", &ctx.metrics);
    let roles = ctx.caches.store::<ClusterRole>();
    roles.wait_synced().await;
    let all = roles.clone();
    // Any role may be selected by any aggregating role.
    queue.feed(&roles, move |_: &Change<ClusterRole>| {
        let aggregates = |role: &Arc<ClusterRole>| role.aggregation_rule.is_some();
        let roles = all.list().into_iter().filter(aggregates);
        roles.map(|role| name(&role.metadata).to_owned()).collect()
    });
    let controller = Aggregation { ctx: ctx.clone(), roles };
    ctx.run(controller, queue, 1).await;
}

#[async_trait]
impl Controller for Aggregation {
    type Key = String;
    type Reconciler = Reconciler;

    fn name(&self) -> &'static str {
        "clusterrole-aggregation-controller"
    }

    fn reconciler(&self) -> &Reconciler {
        &Reconciler
    }

    fn view(&self, key: &String) -> Option<View> {
        let mut all = self.roles.list();
        all.sort_by(|a, b| a.metadata.name.cmp(&b.metadata.name));
        let value = |role: &Arc<ClusterRole>| json!(&**role);
        Some(View { role: self.roles.named("", key)?, all: all.iter().map(value).collect() })
    }

    async fn act(
        &self,
        key: &String,
        view: &View,
        SetRules(rules): SetRules,
    ) -> Result<(), ActError> {
        let patch = if_same_version(&view.role.metadata, json!({"rules": rules}));
        let patched = self.ctx.client.patch::<ClusterRole>(&ObjectKey::cluster(key), patch).await;
        Ok(ignore_not_found(patched.map(drop))?)
    }
}
