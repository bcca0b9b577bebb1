//! The ClusterRole aggregation controller: fills a role's rules from the roles that its `aggregationRule` selects.

use crate::{
    claim::{of_version, unless_gone},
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
pub struct Gather(Value);

/// A role and all roles, sorted by name.
#[derive(Clone, Debug)]
pub struct View {
    pub role: Arc<ClusterRole>,
    pub all: Vec<Value>,
}

#[derive(Clone, Debug)]
pub struct Rule;

impl Reconcile for Rule {
    type View = View;
    type Action = Gather;

    fn reconcile(&self, view: &View, _now: Timestamp) -> Plan<Gather> {
        match gather(&json!(&*view.role), &view.all) {
            Some(rules) => Plan::of(vec![Gather(rules)]),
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
    type Rule = Rule;

    fn name(&self) -> &'static str {
        "clusterrole-aggregation-controller"
    }

    fn rule(&self) -> &Rule {
        &Rule
    }

    fn view(&self, key: &String) -> Option<View> {
        let mut all = self.roles.list();
        all.sort_by(|a, b| a.metadata.name.cmp(&b.metadata.name));
        let value = |role: &Arc<ClusterRole>| json!(&**role);
        Some(View { role: self.roles.named("", key)?, all: all.iter().map(value).collect() })
    }

    async fn act(&self, key: &String, view: &View, Gather(rules): Gather) -> Result<(), ActError> {
        let patch = of_version(&view.role.metadata, json!({"rules": rules}));
        let patched = self.ctx.client.patch::<ClusterRole>(&ObjectKey::cluster(key), patch).await;
        Ok(unless_gone(patched.map(drop))?)
    }
}
