//! Admission of pods in a cluster that is restored as a rehearsal.

use super::PluginContext;
use super::attributes::{Attributes, Operation};
use super::chain::Plugin;
use rkube_api::ApiError;
use rkube_store::Key;
use rkube_wire::rehearsal::{ISOLATION, bypasses_isolation, end_isolation_command};

/// Rejects the pods that the nodes of a rehearsal cannot isolate. An update cannot change the fields that decide.
pub struct RehearsalIsolation;

impl Plugin for RehearsalIsolation {
    fn name(&self) -> &'static str {
        "RehearsalIsolation"
    }

    fn handles(&self, a: &Attributes<'_>) -> bool {
        a.operation == Operation::Create && a.is_main("", "pods")
    }

    fn validate_now(&self, context: &PluginContext, a: &Attributes<'_>) -> Result<(), ApiError> {
        let Some(bypass) = bypasses_isolation(&a.object) else { return Ok(()) };
        let (namespace, name) = ISOLATION;
        let isolation = Key::new("networkpolicies.networking.k8s.io", namespace, name);
        if context.storage.view().get(&isolation).is_none() {
            return Ok(());
        }
        Err(a.forbidden(format!(
            "this cluster is a rehearsal, and a pod with {bypass} could reach addresses outside it; `{}` permits that \
             for all pods",
            end_isolation_command()
        )))
    }
}
