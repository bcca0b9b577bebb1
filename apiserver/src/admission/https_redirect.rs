//! Gives an Ingress the redirect to HTTPS that it would have under ingress-nginx.

use super::PluginContext;
use super::attributes::{Attributes, Operation};
use super::chain::Plugin;
use rkube_api::ApiError;
use rkube_api::ingress::redirect::{ANNOTATION, is_implied, is_missing};

/// An Ingress that already serves a host with TLS over plain HTTP keeps doing so, because clients may depend on that.
pub struct DefaultHttpsRedirect;

impl Plugin for DefaultHttpsRedirect {
    fn name(&self) -> &'static str {
        "DefaultHttpsRedirect"
    }

    fn handles(&self, a: &Attributes<'_>) -> bool {
        matches!(a.operation, Operation::Create | Operation::Update)
            && a.is_main("networking.k8s.io", "ingresses")
    }

    fn admit_now(&self, context: &PluginContext, a: &mut Attributes<'_>) -> Result<(), ApiError> {
        if is_implied(&a.object)
            && !is_missing(a.old)
            && context.storage.graph().serves_class(&a.object)
        {
            a.object["metadata"]["annotations"][ANNOTATION] = "true".into();
        }
        Ok(())
    }
}
