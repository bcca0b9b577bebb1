//! Builds the variables of CEL admission expressions, and evaluates the match conditions of webhooks.

use super::super::attributes::Attributes;
use super::super::webhook::{Conditions, review};
use crate::admission::PluginContext;
use crate::authz;
use crate::identity::{Identity, service_account_groups, service_account_user};
use anyhow::Result;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use rkube_api::cel::policy;
use rkube_api::registry::Kind;
use rkube_cel::Value as Cel;
use rkube_cel::authz::{AccessChecker, AccessDecision, AccessRequest};
use serde_json::Value;
use std::collections::HashMap;
use std::sync::Arc;

/// The maximum number of compiled condition sets in the cache.
const MAX_CACHED: usize = 256;

/// Implements the CEL `authorizer` variable for the requesting user.
struct CelAuthorizer {
    authorizer: authz::Authorizer,
    identity: Identity,
}

impl AccessChecker for CelAuthorizer {
    fn decide(&self, question: &AccessRequest) -> AccessDecision {
        let account = question.service_account.as_ref().map(|(namespace, name)| {
            let user = service_account_user(namespace, name);
            let mut groups = service_account_groups(&user);
            groups.push("system:authenticated".into());
            Identity { user, groups, ..Identity::default() }
        });
        let attributes = authz::Attributes {
            is_resource: question.path.is_none(),
            path: question.path.as_deref().unwrap_or_default(),
            verb: &question.verb,
            group: &question.group,
            resource: &question.resource,
            subresource: &question.subresource,
            namespace: &question.namespace,
            name: &question.name,
            field_selector: question.field_selector.as_deref().unwrap_or_default(),
        };
        let identity = account.as_ref().unwrap_or(&self.identity);
        match self.authorizer.decide(identity, &attributes) {
            Ok(reason) => AccessDecision { allowed: true, reason, ..AccessDecision::default() },
            Err(reason) => AccessDecision { reason, ..AccessDecision::default() },
        }
    }
}

/// The CEL variables for a request whose objects are in the version of `kind`. The caller still has to set the
/// namespace and the parameters.
pub fn input(
    context: &PluginContext,
    a: &Attributes<'_>,
    kind: &Kind,
    (object, old): (&Value, &Value),
) -> policy::Input {
    let (_, mut review) = review::request(a, kind, "v1", (Value::Null, Value::Null));
    let mut request = review["request"].take();
    if let Some(fields) = request.as_object_mut() {
        for hidden in ["uid", "object", "oldObject"] {
            fields.remove(hidden);
        }
        // Fields that an AdmissionRequest omits from its JSON are empty here, not missing.
        for text in ["name", "namespace", "subResource", "requestSubResource"] {
            fields.entry(text).or_insert_with(|| "".into());
        }
    }
    let question = AccessRequest {
        group: a.kind.group.clone(),
        resource: a.kind.plural.clone(),
        subresource: a.subresource.into(),
        namespace: a.namespace.clone(),
        name: a.name.clone(),
        ..AccessRequest::default()
    };
    policy::Input {
        object: object.into(),
        old: old.into(),
        request: (&request).into(),
        params: Cel::Null,
        namespace: Cel::Null,
        decide: Arc::new(CelAuthorizer {
            authorizer: context.authorizer.clone(),
            identity: a.identity().clone(),
        }),
        resource: question,
    }
}

/// Compiled conditions, keyed by their names and expressions.
type Compiled = HashMap<Vec<(String, String)>, Arc<policy::Conditions>>;

/// Evaluates match conditions and caches their compiled form.
#[derive(Default)]
pub struct CelConditions {
    cache: Mutex<Compiled>,
}

impl CelConditions {
    fn compiled(&self, conditions: &[(String, String)]) -> Arc<policy::Conditions> {
        let mut cache = self.cache.lock();
        if let Some(found) = cache.get(conditions) {
            return Arc::clone(found);
        }
        if cache.len() >= MAX_CACHED {
            cache.clear();
        }
        let compiled = Arc::new(policy::Conditions::of_webhook(conditions));
        cache.insert(conditions.to_vec(), Arc::clone(&compiled));
        compiled
    }
}

impl Conditions for CelConditions {
    fn hold<'a>(
        &'a self,
        context: &'a PluginContext,
        conditions: &'a [(String, String)],
        a: &'a Attributes<'_>,
    ) -> BoxFuture<'a, Result<bool>> {
        let objects = (a.plain_object(), a.plain_old());
        let input = input(context, a, a.kind, (&objects.0, &objects.1));
        Box::pin(std::future::ready(
            self.compiled(conditions).matches(&input).map_err(anyhow::Error::msg),
        ))
    }
}
