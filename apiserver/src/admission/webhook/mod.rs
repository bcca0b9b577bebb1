//! The MutatingAdmissionWebhook and ValidatingAdmissionWebhook plugins.
//!
//! Mutating webhooks are called serially, ordered by configuration name, each with the result of the previous one.
//! Validating webhooks are called in parallel. Webhook configurations and policies are never sent to a webhook, so that
//! a bad one can always be removed.

pub(super) mod configuration;
pub(super) mod hook;
pub(super) mod review;
mod sandboxed;

use anyhow::{Context as _, Result, anyhow};
use configuration::{ConfigurationCache, GROUP};
use hook::Hook;

use super::attributes::{Attributes, Operation};
use super::chain::{Plugin, PluginFuture};
use super::lifecycle::namespace_key;
use crate::admission::PluginContext;
use crate::crd::versions;
use crate::outbound::webhook_client::CallError;
use futures::future::{BoxFuture, join_all};
use review::{AdmissionResponse, denied, failed};
use rkube_api::patch::{json, managed};
use rkube_api::registry::Kind;
use rkube_api::schema::{self, FieldValidation};
use rkube_api::{ApiError, Reason};
use rkube_store::Scope;
use serde_json::Value;
use std::sync::{Arc, OnceLock};

/// Evaluates CEL match conditions.
pub trait Conditions: Send + Sync {
    /// Whether all conditions (name, expression) are true for a request. One false condition decides the result, even
    /// if others fail to evaluate.
    ///
    /// # Errors
    ///
    /// If evaluation fails. The failure policy then applies.
    fn hold<'a>(
        &'a self,
        context: &'a PluginContext,
        conditions: &'a [(String, String)],
        attributes: &'a Attributes<'_>,
    ) -> BoxFuture<'a, Result<bool>>;
}

/// The mutating or the validating webhook plugin.
pub struct Webhooks {
    mutating: bool,
    conditions: Arc<dyn Conditions>,
    cache: ConfigurationCache<Hook>,
}

/// A matching webhook, and the kind (API version) in which it receives the request.
type Invocation<'h, 'k> = (&'h Hook, &'k Kind);

impl Webhooks {
    /// Creates the mutating or the validating plugin.
    pub fn new(mutating: bool, conditions: Arc<dyn Conditions>) -> Self {
        Webhooks { mutating, conditions, cache: ConfigurationCache::default() }
    }

    /// Returns all webhooks in call order. They are parsed again when a configuration has changed.
    fn hooks(&self, context: &PluginContext) -> Arc<Vec<Hook>> {
        let resource = if self.mutating {
            "mutatingwebhookconfigurations.admissionregistration.k8s.io"
        } else {
            "validatingwebhookconfigurations.admissionregistration.k8s.io"
        };
        let view = context.storage.view();
        let configs: Vec<_> = view.range(&Scope::all(resource), None).collect();
        self.cache.get_or_parse(&configs, || {
            let hooks = configs.iter().flat_map(|config| match context.sandbox() {
                Some(sandbox) => sandboxed::hooks(sandbox, config),
                None => Hook::all(config),
            });
            hooks.collect()
        })
    }

    /// The kind in which to send the request to the webhook, or `None` if its rules or match conditions do not match.
    async fn match_hook<'k>(
        &self,
        context: &PluginContext,
        hook: &Hook,
        (a, forms): (&Attributes<'k>, &'k EquivalentKinds),
        labels: Option<&Value>,
    ) -> Result<Option<&'k Kind>, ApiError> {
        let others = || forms.others(context, a.kind);
        let Some(kind) = hook.matching_kind(a, others, labels)? else { return Ok(None) };
        if hook.conditions.is_empty() {
            return Ok(Some(kind));
        }
        match self.conditions.hold(context, &hook.conditions, a).await {
            Ok(holds) => Ok(holds.then_some(kind)),
            Err(why) if hook.ignores_failure => {
                tracing::warn!(
                    webhook = hook.name,
                    error = format!("{why:#}"),
                    "failed to evaluate webhook match conditions, failing open"
                );
                Ok(None)
            }
            Err(why) => Err(a.forbidden(format!("{why:#}"))),
        }
    }

    async fn mutate(
        &self,
        context: &PluginContext,
        a: &mut Attributes<'_>,
    ) -> Result<(), ApiError> {
        let hooks = self.hooks(context);
        if hooks.is_empty() {
            return Ok(());
        }
        if a.reinvocation.second && a.reinvocation.last_output != a.object {
            a.reinvocation.require();
        }
        let labels = namespace_labels(context, a, &hooks).await?;
        let forms = EquivalentKinds::default();
        for hook in hooks.iter() {
            let matched_kind =
                self.match_hook(context, hook, (&*a, &forms), labels.as_ref()).await?;
            let Some(kind) = matched_kind else { continue };
            if !a.reinvocation.is_due(&hook.id) {
                continue;
            }
            let admission_response = match call(context, a, (hook, kind), true).await? {
                Some(admission_response) => admission_response,
                None => continue,
            };
            let changed = patch(context, a, hook, kind, &admission_response.patch).await?;
            if changed {
                a.reinvocation.changed();
            }
            if hook.reinvocable {
                a.reinvocation.reinvocable.push(hook.id.clone());
            }
        }
        a.reinvocation.last_output = a.object.clone();
        Ok(())
    }

    async fn run_validating(
        &self,
        context: &PluginContext,
        a: &Attributes<'_>,
    ) -> Result<(), ApiError> {
        let hooks = self.hooks(context);
        if hooks.is_empty() {
            return Ok(());
        }
        let labels = namespace_labels(context, a, &hooks).await?;
        let mut invocations = Vec::new();
        let forms = EquivalentKinds::default();
        for hook in hooks.iter() {
            if let Some(kind) = self.match_hook(context, hook, (a, &forms), labels.as_ref()).await?
            {
                invocations.push((hook, kind));
            }
        }
        let calls = invocations.into_iter().map(|invocation| call(context, a, invocation, false));
        for result in join_all(calls).await {
            result?;
        }
        Ok(())
    }
}

impl Plugin for Webhooks {
    fn name(&self) -> &'static str {
        if self.mutating { "MutatingAdmissionWebhook" } else { "ValidatingAdmissionWebhook" }
    }

    fn handles(&self, a: &Attributes<'_>) -> bool {
        a.kind.group != GROUP
    }

    fn admit<'a>(
        &'a self,
        context: &'a PluginContext,
        a: &'a mut Attributes<'_>,
    ) -> PluginFuture<'a> {
        if self.mutating {
            Box::pin(self.mutate(context, a))
        } else {
            Box::pin(std::future::ready(Ok(())))
        }
    }

    fn validate<'a>(
        &'a self,
        context: &'a PluginContext,
        a: &'a Attributes<'_>,
    ) -> PluginFuture<'a> {
        if self.mutating {
            Box::pin(std::future::ready(Ok(())))
        } else {
            Box::pin(self.run_validating(context, a))
        }
    }
}

/// The equivalent kinds in other versions or groups, looked up on first use.
#[derive(Default)]
pub(super) struct EquivalentKinds(OnceLock<Vec<Arc<Kind>>>);

impl EquivalentKinds {
    pub(super) fn others(&self, context: &PluginContext, kind: &Kind) -> Vec<&Kind> {
        let find = || {
            let snapshot = context.served.refresh(&context.storage);
            let stored = kind.store_resource();
            let same = |other: &&Arc<Kind>| {
                other.plural == kind.plural
                    && (&other.group, &other.version) != (&kind.group, &kind.version)
                    && other.store_resource() == stored
            };
            snapshot.registry.kinds.iter().filter(same).cloned().collect()
        };
        self.0.get_or_init(find).iter().map(AsRef::as_ref).collect()
    }
}

/// Converts an object between two kinds that share their storage.
///
/// # Errors
///
/// 500 if a custom object cannot be converted.
pub(super) async fn convert(
    context: &PluginContext,
    from: &Kind,
    to: &Kind,
    value: Value,
) -> Result<Value, ApiError> {
    if value.is_null() || (&from.group, &from.version) == (&to.group, &to.version) {
        return Ok(value);
    }
    if to.custom.is_some() {
        return versions::to_served_value(&context.webhooks, to, value).await;
    }
    let stored = match &from.stored_as {
        Some(conversion) => (conversion.to_stored)(value),
        None => value,
    };
    Ok(match &to.stored_as {
        Some(conversion) => (conversion.from_stored)(stored),
        None => stored,
    })
}

/// The labels of the request's namespace. For a write of a Namespace, its new labels.
async fn namespace_labels(
    context: &PluginContext,
    a: &Attributes<'_>,
    hooks: &[Hook],
) -> Result<Option<Value>, ApiError> {
    if a.namespace.is_empty() || !hooks.iter().any(Hook::selects_namespaces) {
        return Ok(None);
    }
    Ok(Some(namespace_object(context, a).await?["metadata"]["labels"].clone()))
}

/// The request's namespace. For a write of a Namespace, the new object.
pub(super) async fn namespace_object(
    context: &PluginContext,
    a: &Attributes<'_>,
) -> Result<Value, ApiError> {
    let writes = matches!(a.operation, Operation::Create | Operation::Update);
    if writes && a.is_main("", "namespaces") {
        return Ok(a.plain_object());
    }
    let key = namespace_key(&a.namespace);
    let found = match context.storage.view().get(&key) {
        Some(object) => Some(object),
        None => context.storage.fresh_view().await?.get(&key),
    };
    let object = found.ok_or_else(|| ApiError::not_found("", "namespaces", &a.namespace))?;
    serde_json::from_slice(&object.json()).map_err(ApiError::internal)
}

/// Calls a webhook. Returns `None` if the call failed and the webhook fails open, or if a plan skips it.
async fn call(
    context: &PluginContext,
    a: &Attributes<'_>,
    (hook, kind): Invocation<'_, '_>,
    mutating: bool,
) -> Result<Option<AdmissionResponse>, ApiError> {
    if a.dry_run && !hook.dry_run_safe {
        let why = format!("admission webhook {:?} does not support dry run", hook.name);
        return Err(ApiError::bad_request(why));
    }
    if context.sandbox().is_some_and(|sandbox| !sandboxed::may_call(sandbox, hook)) {
        return Ok(None);
    }
    match try_call(context, a, (hook, kind), mutating).await {
        Ok(admission_response) => {
            a.cx.warn(admission_response.warnings.iter().cloned());
            for (key, value) in &admission_response.annotations {
                a.cx.audit.annotate(&format!("{}/{key}", hook.name), value);
            }
            if admission_response.allowed {
                Ok(Some(admission_response))
            } else {
                Err(denied(&hook.name, &admission_response.status))
            }
        }
        Err(why) if hook.ignores_failure => {
            tracing::warn!(
                webhook = hook.name,
                error = format!("{why:#}"),
                "failed to call webhook, failing open"
            );
            Ok(None)
        }
        Err(why) => {
            tracing::warn!(
                webhook = hook.name,
                error = format!("{why:#}"),
                "failed to call webhook, failing closed"
            );
            Err(failed(&hook.name, &format!("{why:#}")))
        }
    }
}

async fn try_call(
    context: &PluginContext,
    a: &Attributes<'_>,
    (hook, kind): Invocation<'_, '_>,
    mutating: bool,
) -> Result<AdmissionResponse> {
    let known = hook.versions.iter().find(|v| matches!(v.as_str(), "v1" | "v1beta1"));
    let version =
        known.context("webhook does not accept known AdmissionReview versions (v1, v1beta1)")?;
    let objects = converted_objects(context, a, kind).await.map_err(|e| anyhow!(e.message))?;
    let (uid, mut body) = review::request(a, kind, version, objects);
    if context.sandbox().is_some() {
        sandboxed::mark_dry_run(&mut body);
    }
    let calling = |e: &CallError| anyhow!("failed to call webhook: {e}");
    let target = hook.target.as_ref().map_err(calling)?;
    let response =
        context.webhooks.call(target, &body, hook.timeout).await.map_err(|e| calling(&e))?;
    review::parse_response(&uid, version, &response, mutating)
        .context("received invalid webhook response")
}

/// The new and the old object, converted to `kind`.
pub(super) async fn converted_objects(
    context: &PluginContext,
    a: &Attributes<'_>,
    kind: &Kind,
) -> Result<(Value, Value), ApiError> {
    let new = a.plain_object();
    let old = a.plain_old();
    if a.object_kind.kind != a.kind.kind {
        return Ok((new, old));
    }
    Ok((convert(context, a.kind, kind, new).await?, convert(context, a.kind, kind, old).await?))
}

/// Applies a webhook's patch, reapplies defaults, and returns whether the object changed.
async fn patch(
    context: &PluginContext,
    a: &mut Attributes<'_>,
    hook: &Hook,
    kind: &Kind,
    patch: &[u8],
) -> Result<bool, ApiError> {
    if patch.is_empty() || patch == b"[]" {
        return Ok(false);
    }
    if a.object.is_null() {
        return Err(ApiError::internal(format!(
            "admission webhook {:?} attempted to modify the object, which is not supported for this operation",
            hook.name
        )));
    }
    let own = a.object_kind.kind == a.kind.kind;
    let (before, _) = converted_objects(context, a, kind).await?;
    let patch = json::read(schema::builtin(), patch).map_err(ApiError::internal)?;
    let patched = json::apply(before, &patch).map_err(ApiError::internal)?;
    let back = if own { convert(context, kind, a.kind, patched).await? } else { patched };
    replace(a, back)
}

/// Replaces the request's object with a mutated one, applies defaults, and returns whether it differs.
pub(super) fn replace(a: &mut Attributes<'_>, mut object: Value) -> Result<bool, ApiError> {
    let own = a.object_kind.kind == a.kind.kind;
    if let Some(id) = a.object_type {
        let types = if own { a.kind.schema() } else { schema::builtin() };
        let checked = schema::check(types, id, object, FieldValidation::Ignore);
        object =
            checked.map_err(|error| ApiError::new(Reason::InternalError, error.message))?.value;
        schema::apply_defaults(types, id, &mut object);
    }
    managed::pack(&mut object);
    if own {
        a.kind.strategy.default(&mut object);
    }
    let changed = object != a.object;
    a.object = object;
    Ok(changed)
}
