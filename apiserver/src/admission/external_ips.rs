//! Admission of a Service's `externalIPs`. Every node sends the traffic for such an address to the Service, even if another machine has it.

use super::PluginContext;
use super::attributes::{Attributes, Operation};
use super::chain::Plugin;
use super::ownership::may_create;
use super::pod_security::is_confined;
use rkube_api::ApiError;
use rkube_api::object::list;

/// Rejects the new addresses of a confined namespace's own users.
pub struct DenyServiceExternalIps;

impl Plugin for DenyServiceExternalIps {
    fn name(&self) -> &'static str {
        "DenyServiceExternalIPs"
    }

    fn handles(&self, a: &Attributes<'_>) -> bool {
        matches!(a.operation, Operation::Create | Operation::Update) && a.is_main("", "services")
    }

    fn validate_now(&self, context: &PluginContext, a: &Attributes<'_>) -> Result<(), ApiError> {
        let old = list(&a.old["spec"]["externalIPs"]);
        let has_new = list(&a.object["spec"]["externalIPs"]).iter().any(|ip| !old.contains(ip));
        if has_new
            && is_confined(&context.storage.view(), &a.namespace)
            && !may_create(&context.authorizer, a.identity(), ("", "services"), "")
        {
            return Err(a.forbidden("externalIPs can take the traffic of other namespaces, so only an administrator may add them"));
        }
        Ok(())
    }
}
