//! Type-checks a ValidatingAdmissionPolicy's expressions against the kinds it matches, and writes the warnings to its
//! status.

use crate::{claim::ignore_not_found, common::name, context::Context};
use async_trait::async_trait;
use jiff::Timestamp;
use k8s_openapi::api::admissionregistration::v1::ValidatingAdmissionPolicy;
use kube::Api;
use kube::api::{ApiResource, DynamicObject, ListParams, Patch};
use kube::core::GroupVersionKind;
use rkube_api::cel::typecheck::{self, Custom};
use rkube_runtime::{ActError, Change, Controller, ObjectKey, Plan, Reconcile, Store, WorkQueue};
use serde_json::{Value, json};
use std::sync::Arc;

/// Type-check a spec and write the result.
#[derive(Clone, Debug, PartialEq)]
pub struct Check {
    /// The generation of the spec.
    pub generation: i64,
    pub spec: Value,
}

#[derive(Clone, Debug)]
pub struct Reconciler;

impl Reconcile for Reconciler {
    type View = Arc<ValidatingAdmissionPolicy>;
    type Action = Check;

    fn reconcile(&self, policy: &Self::View, _now: Timestamp) -> Plan<Check> {
        let generation = policy.metadata.generation.unwrap_or(0);
        let seen = policy.status.as_ref().and_then(|status| status.observed_generation);
        if seen.is_some_and(|seen| seen >= generation) {
            return Plan::none();
        }
        let spec = serde_json::to_value(&policy.spec).unwrap_or_default();
        Plan::of(vec![Check { generation, spec }])
    }
}

struct Status {
    ctx: Context,
    policies: Store<ValidatingAdmissionPolicy>,
}

/// Runs the controller until the future is dropped.
pub(crate) async fn start(ctx: Context) {
    let queue = WorkQueue::new("validating-admission-policy-status", &ctx.metrics);
    let policies = ctx.caches.store::<ValidatingAdmissionPolicy>();
    policies.wait_synced().await;
    queue.feed(&policies, |change: &Change<ValidatingAdmissionPolicy>| {
        change.new.iter().map(|policy| name(&policy.metadata).to_owned()).collect()
    });
    let controller = Status { ctx: ctx.clone(), policies };
    ctx.run(controller, queue, 1).await;
}

impl Status {
    /// The current custom kinds. As upstream, a kind that is added later only affects later generations.
    async fn customs(&self) -> Result<Vec<Custom>, kube::Error> {
        let kind = GroupVersionKind::gvk("apiextensions.k8s.io", "v1", "CustomResourceDefinition");
        let resource = ApiResource::from_gvk_with_plural(&kind, "customresourcedefinitions");
        let client = self.ctx.client.kube().clone();
        let all: Api<DynamicObject> = Api::all_with(client, &resource);
        let list = all.list(&ListParams::default()).await?;
        let definitions: Vec<Value> = list.items.into_iter().map(|object| object.data).collect();
        Ok(Custom::all(&definitions))
    }
}

/// The status for a checked spec.
fn status(check: &Check, customs: &[Custom]) -> Value {
    let mut checking = json!({});
    let warnings = typecheck::warnings(&check.spec, customs);
    if !warnings.is_empty() {
        checking["expressionWarnings"] = warnings.into();
    }
    json!({"observedGeneration": check.generation, "typeChecking": checking})
}

#[async_trait]
impl Controller for Status {
    type Key = String;
    type Reconciler = Reconciler;

    fn name(&self) -> &'static str {
        "validating-admission-policy-status"
    }

    fn reconciler(&self) -> &Reconciler {
        &Reconciler
    }

    fn view(&self, key: &String) -> Option<Arc<ValidatingAdmissionPolicy>> {
        self.policies.named("", key)
    }

    async fn act(
        &self,
        key: &String,
        _view: &Arc<ValidatingAdmissionPolicy>,
        check: Check,
    ) -> Result<(), ActError> {
        let customs = if typecheck::names_custom_kinds(&check.spec) {
            self.customs().await?
        } else {
            Vec::new()
        };
        let status = status(&check, &customs);
        let patch = Patch::Merge(json!({"status": status}));
        let key = ObjectKey::cluster(key);
        ignore_not_found(
            self.ctx.client.patch_status::<ValidatingAdmissionPolicy>(&key, patch).await.map(drop),
        )?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::at;

    #[test]
    fn new_policy_generation_is_type_checked_once() {
        let policy = |seen: Option<i64>| {
            let policy = json!({
                "metadata": {"name": "p", "generation": 2},
                "spec": {
                    "matchConstraints": {"resourceRules": [{"apiGroups": [""], "apiVersions": ["v1"],
                        "operations": ["CREATE"], "resources": ["configmaps"]}]},
                    "validations": [{"expression": "object.datum == '1'"}],
                },
                "status": {"observedGeneration": seen},
            });
            Arc::new(serde_json::from_value(policy).unwrap())
        };
        for seen in [None, Some(1)] {
            let plan = Reconciler.reconcile(&policy(seen), at(0));
            let [check] = plan.actions.as_slice() else { panic!("{plan:?}") };
            let status = status(check, &[]);
            assert_eq!(status["observedGeneration"], 2);
            let warning = &status["typeChecking"]["expressionWarnings"][0]["warning"];
            let warning = warning.as_str().unwrap();
            assert!(
                warning.starts_with("/v1, Kind=ConfigMap: ERROR: <input>:1:7: undefined field")
            );
        }
        assert_eq!(Reconciler.reconcile(&policy(Some(2)), at(0)).actions, []);
    }
}
