//! Rejects Secrets that were read from the history. Their values are empty, so `get --at -o yaml` followed by `apply`
//! would erase the present ones.

use super::PluginContext;
use super::attributes::Attributes;
use super::chain::Plugin;
use rkube_api::ApiError;
use rkube_wire::history::REDACTED_ANNOTATION;

/// Rejects a Secret that has [`REDACTED_ANNOTATION`].
pub struct RedactedSecrets;

impl Plugin for RedactedSecrets {
    fn name(&self) -> &'static str {
        "RedactedSecrets"
    }

    fn handles(&self, a: &Attributes<'_>) -> bool {
        a.is_main("", "secrets")
    }

    fn validate_now(&self, _: &PluginContext, a: &Attributes<'_>) -> Result<(), ApiError> {
        if a.object["metadata"]["annotations"].get(REDACTED_ANNOTATION).is_none() {
            return Ok(());
        }
        let why = format!(
            "the Secret comes from the history, which has no values: fill them in and remove the annotation {REDACTED_ANNOTATION}"
        );
        Err(ApiError::forbidden("", "secrets", &a.name, why))
    }
}
