//! The ValidatingAdmissionPolicy and MutatingAdmissionPolicy plugins, which evaluate CEL in the server. Policies never
//! apply to policies or webhook configurations, so that a bad one can always be removed.

mod binding;
mod input;

pub use input::CelConditions;

use super::attributes::Attributes;
use super::chain::{Plugin, PluginFuture};
use super::webhook::configuration::{ConfigurationCache, GROUP};
use super::webhook::{EquivalentKinds, convert, converted_objects, namespace_object, replace};
use crate::admission::PluginContext;
use binding::{Binding, Expressions, Policy};
use rkube_api::cel::policy::{Denial, Input, Mutating, Patch};
use rkube_api::patch::{json, merge, structured};
use rkube_api::registry::Kind;
use rkube_api::{ApiError, Cause, Reason, schema};
use rkube_store::Scope;
use serde_json::Value;
use std::sync::Arc;

/// The audit annotation for bindings with the action `Audit`.
const VALIDATION_FAILURE_ANNOTATION: &str = "validation.policy.admission.k8s.io/validation_failure";

/// The mutating or the validating policy plugin.
pub struct Policies {
    mutating: bool,
    cache: ConfigurationCache<Policy>,
}

/// A denied request: the policy, the binding if it is involved, and the reason.
struct Rejection {
    policy: String,
    binding: Option<String>,
    denial: Denial,
}

impl Policies {
    /// Creates the mutating or the validating plugin.
    pub fn new(mutating: bool) -> Self {
        Policies { mutating, cache: ConfigurationCache::default() }
    }

    /// All bound policies, ordered by name. They are recompiled when a policy or binding changes.
    fn policies(&self, context: &PluginContext) -> Arc<Vec<Policy>> {
        let (policies, bindings) = if self.mutating {
            ("mutatingadmissionpolicies", "mutatingadmissionpolicybindings")
        } else {
            ("validatingadmissionpolicies", "validatingadmissionpolicybindings")
        };
        let resources = [policies, bindings].map(|plural| format!("{plural}.{GROUP}"));
        let view = match context.sandbox() {
            Some(sandbox) => sandbox.policies(&resources),
            None => context.storage.view(),
        };
        let [policies, bindings] =
            resources.map(|resource| Vec::from_iter(view.range(&Scope::all(&resource), None)));
        self.cache.get_or_parse(policies.iter().chain(&bindings), || {
            let policies: Vec<_> = policies.iter().map(|o| &**o).collect();
            let bindings: Vec<_> = bindings.iter().map(|o| &**o).collect();
            Policy::all(&policies, &bindings, self.mutating)
        })
    }

    async fn run_validating(
        &self,
        context: &PluginContext,
        a: &Attributes<'_>,
    ) -> Result<(), ApiError> {
        let policies = self.policies(context);
        if policies.is_empty() {
            return Ok(());
        }
        let namespace = namespace(context, a).await?;
        let labels = namespace.as_ref().map(|n| &n["metadata"]["labels"]);
        let forms = EquivalentKinds::default();
        let others = forms.others(context, a.kind);
        let mut rejections = Vec::new();
        let mut audited = Vec::new();
        for policy in policies.iter() {
            let Some(kind) = policy.matches.matching_kind(a, &others, labels)? else { continue };
            let Expressions::Validating(expressions) = &policy.expressions else { continue };
            let input = input_for(context, a, kind, namespace.as_ref()).await?;
            for binding in &policy.bindings {
                if binding.matches.matching_kind(a, &others, labels)?.is_none() {
                    continue;
                }
                match policy.params(context, binding, a).await {
                    Err(why) => rejections.extend(Rejection::configuration(policy, binding, why)),
                    Ok(params) => {
                        for param in params {
                            let input = Input { params: (&param).into(), ..input.clone() };
                            let denials = expressions.evaluate(&input);
                            apply_actions(
                                a,
                                policy,
                                binding,
                                denials,
                                &mut rejections,
                                &mut audited,
                            );
                        }
                    }
                }
            }
        }
        if !audited.is_empty() {
            a.cx.audit.annotate(VALIDATION_FAILURE_ANNOTATION, &Value::from(audited).to_string());
        }
        rejections.into_iter().next().map_or(Ok(()), |rejection| {
            let what = "ValidatingAdmissionPolicy";
            Err(rejection.error(a, what))
        })
    }

    async fn mutate(
        &self,
        context: &PluginContext,
        a: &mut Attributes<'_>,
    ) -> Result<(), ApiError> {
        let policies = self.policies(context);
        if policies.is_empty() || a.object.is_null() {
            return Ok(());
        }
        if a.reinvocation.second && a.reinvocation.last_output != a.object {
            a.reinvocation.require();
        }
        let namespace = namespace(context, a).await?;
        let labels = namespace.as_ref().map(|n| &n["metadata"]["labels"]);
        let forms = EquivalentKinds::default();
        let requested_kind = a.kind;
        let others = forms.others(context, requested_kind);
        for policy in policies.iter() {
            let Some(kind) = policy.matches.matching_kind(a, &others, labels)? else { continue };
            for binding in &policy.bindings {
                let id = format!("{}/{}", policy.name, binding.name);
                if binding.matches.matching_kind(a, &others, labels)?.is_none()
                    || !a.reinvocation.is_due(&id)
                {
                    continue;
                }
                let changed = match policy.params(context, binding, a).await {
                    Err(why) => match Rejection::configuration(policy, binding, why) {
                        Some(rejection) => {
                            return Err(rejection.error(a, "MutatingAdmissionPolicy"));
                        }
                        None => false,
                    },
                    Ok(params) => {
                        let mut changed = false;
                        for param in params {
                            let by = (policy, binding);
                            changed |=
                                change(context, a, by, kind, (&param, namespace.as_ref())).await?;
                        }
                        changed
                    }
                };
                if changed {
                    a.reinvocation.changed();
                }
                if matches!(&policy.expressions, Expressions::Mutating(m) if m.reinvocable) {
                    a.reinvocation.reinvocable.push(id);
                }
            }
        }
        a.reinvocation.last_output = a.object.clone();
        Ok(())
    }
}

impl Plugin for Policies {
    fn name(&self) -> &'static str {
        if self.mutating { "MutatingAdmissionPolicy" } else { "ValidatingAdmissionPolicy" }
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

/// Returns the Namespace object of a namespaced request.
async fn namespace(context: &PluginContext, a: &Attributes<'_>) -> Result<Option<Value>, ApiError> {
    if a.namespace.is_empty() { Ok(None) } else { namespace_object(context, a).await.map(Some) }
}

/// The CEL variables for the request, with its objects converted to `kind`.
async fn input_for(
    context: &PluginContext,
    a: &Attributes<'_>,
    kind: &Kind,
    namespace: Option<&Value>,
) -> Result<Input, ApiError> {
    let (object, old) = converted_objects(context, a, kind).await?;
    let input = input::input(context, a, kind, (&object, &old));
    // A Namespace is not itself in a namespace.
    let namespace = if a.kind.namespaced { namespace } else { None };
    Ok(Input { namespace: namespace.unwrap_or(&Value::Null).into(), ..input })
}

/// Applies the binding's `validationActions` to the denials.
fn apply_actions(
    a: &Attributes<'_>,
    policy: &Policy,
    binding: &Binding,
    denials: Vec<Denial>,
    rejections: &mut Vec<Rejection>,
    audited: &mut Vec<Value>,
) {
    for denial in denials {
        let acts = |action: &str| binding.actions.iter().any(|a| a == action);
        if acts("Audit") {
            audited.push(serde_json::json!({
                "message": denial.message, "policy": policy.name, "binding": binding.name,
                "validationActions": binding.actions,
            }));
            let policy = &policy.name;
            let binding = &binding.name;
            tracing::info!(
                policy,
                binding,
                message = denial.message,
                "request violates admission policy"
            );
        }
        if acts("Warn") {
            a.cx.warn([format!(
                "Validation failed for ValidatingAdmissionPolicy '{}' with binding '{}': {}",
                policy.name, binding.name, denial.message
            )]);
        }
        if denial.always || acts("Deny") {
            let binding = Some(binding.name.clone());
            rejections.push(Rejection { policy: policy.name.clone(), binding, denial });
        }
    }
}

impl Rejection {
    /// The rejection for a misconfigured policy or binding, or `None` if the policy fails open.
    fn configuration(
        policy: &Policy,
        binding: &Binding,
        (of_policy, why): (bool, String),
    ) -> Option<Rejection> {
        let what = if of_policy { "policy" } else { "binding" };
        let message = format!("failed to configure {what}: {why}");
        (!policy.fails_open).then(|| Rejection {
            policy: policy.name.clone(),
            binding: (!of_policy).then(|| binding.name.clone()),
            denial: Denial { message, reason: String::new(), always: true },
        })
    }

    fn error(self, a: &Attributes<'_>, what: &str) -> ApiError {
        let Rejection { policy, binding, denial } = self;
        let message = match binding {
            Some(binding) => {
                format!(
                    "{what} '{policy}' with binding '{binding}' denied request: {}",
                    denial.message
                )
            }
            None => format!("{what} '{policy}' denied request: {}", denial.message),
        };
        let mut error = a.forbidden(&message);
        error.reason = match denial.reason.as_str() {
            "Unauthorized" => Reason::Unauthorized,
            "Forbidden" => Reason::Forbidden,
            "RequestEntityTooLarge" => Reason::RequestEntityTooLarge,
            _ => Reason::Invalid,
        };
        error.causes.push(Cause { reason: String::new(), message, field: String::new() });
        error
    }
}

/// Applies a policy's mutations for one parameter and returns whether the object changed.
async fn change(
    context: &PluginContext,
    a: &mut Attributes<'_>,
    (policy, binding): (&Policy, &Binding),
    kind: &Kind,
    (param, namespace): (&Value, Option<&Value>),
) -> Result<bool, ApiError> {
    let Expressions::Mutating(expressions) = &policy.expressions else { return Ok(false) };
    let before = a.object.clone();
    let result = mutations(context, a, expressions, kind, (param, namespace)).await;
    match result {
        Ok(()) => Ok(a.object != before),
        Err(why) if expressions.fails_open => {
            tracing::warn!(
                policy = policy.name,
                why,
                "failed to apply mutating admission policy, failing open"
            );
            a.object = before;
            Ok(false)
        }
        Err(message) => {
            let denial = Denial { message, reason: String::new(), always: true };
            let binding = Some(binding.name.clone());
            let rejection = Rejection { policy: policy.name.clone(), binding, denial };
            Err(rejection.error(a, "MutatingAdmissionPolicy"))
        }
    }
}

async fn mutations(
    context: &PluginContext,
    a: &mut Attributes<'_>,
    expressions: &Mutating,
    kind: &Kind,
    (param, namespace): (&Value, Option<&Value>),
) -> Result<(), String> {
    for place in 0..expressions.len() {
        // Each mutation sees the result of the previous one.
        let seen = input_for(context, a, kind, namespace).await.map_err(|e| e.message)?;
        let input = Input { params: param.into(), ..seen };
        if place == 0 && !expressions.matches(&input)? {
            return Ok(());
        }
        let patch = expressions.patch(place, &input)?;
        let is_resource_kind = a.object_kind.kind == a.kind.kind;
        let (object, _) = converted_objects(context, a, kind).await.map_err(|e| e.message)?;
        let mut object = patched(a, kind, object, patch)?;
        if is_resource_kind {
            object = convert(context, kind, a.kind, object).await.map_err(|e| e.message)?;
        }
        replace(a, object).map_err(|e| e.message)?;
    }
    Ok(())
}

fn patched(
    a: &Attributes<'_>,
    kind: &Kind,
    mut object: Value,
    patch: Patch,
) -> Result<Value, String> {
    match patch {
        Patch::Operations(operations) => {
            let operations = serde_json::to_vec(&operations).map_err(|e| e.to_string())?;
            let operations =
                json::read(schema::builtin(), &operations).map_err(|e| e.to_string())?;
            json::apply(object, &operations).map_err(|e| e.to_string())
        }
        Patch::Apply(config) => {
            let same = (&kind.group, &kind.version) == (&a.kind.group, &a.kind.version);
            let types =
                if a.object_kind.kind == a.kind.kind { kind.schema() } else { schema::builtin() };
            let id = if same { a.object_type } else { types.id(&kind.type_name) };
            match id {
                Some(id) => structured::merge(types, id, &mut object, &config),
                // Without a schema, lists are atomic.
                None => merge(&mut object, &config),
            }
            Ok(object)
        }
    }
}
