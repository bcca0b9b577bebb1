//! Warnings about annotations that the built-in proxy does not implement.

use super::PluginContext;
use super::attributes::{Attributes, Operation};
use super::chain::Plugin;
use rkube_api::ApiError;
use rkube_api::ingress::Annotations;

/// Warns about an Ingress that the nodes serve. It rejects nothing, so that a chart with such an Ingress installs.
pub struct IngressAnnotations;

impl Plugin for IngressAnnotations {
    fn name(&self) -> &'static str {
        "IngressAnnotations"
    }

    fn handles(&self, a: &Attributes<'_>) -> bool {
        matches!(a.operation, Operation::Create | Operation::Update)
            && a.is_main("networking.k8s.io", "ingresses")
    }

    fn validate_now(&self, context: &PluginContext, a: &Attributes<'_>) -> Result<(), ApiError> {
        if context.storage.graph().serves_class(&a.object) {
            let warnings = Annotations::of_json(&a.object).unwrap_or_default().warnings();
            a.cx.warn(warnings.into_iter().map(|(_, text)| text));
        }
        Ok(())
    }
}
