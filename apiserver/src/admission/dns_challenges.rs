//! Admission of the requests for certificates through DNS-01. That challenge uses the administrator's credentials, and
//! proves nothing about the requester.

use super::PluginContext;
use super::attributes::{Attributes, Operation};
use super::chain::Plugin;
use super::ownership::{Source, may_create};
use rkube_api::ApiError;
use rkube_api::extensions::acme::{SETTINGS, Settings, may_request};
use rkube_api::extensions::ownership::Claim;
use rkube_store::{Key, View};
use serde::Deserialize;
use serde_json::Value;

/// Limits the domains to the namespaces that the settings name, and to the users who may change the settings.
pub struct DnsChallenges;

impl Plugin for DnsChallenges {
    fn name(&self) -> &'static str {
        "DnsChallenges"
    }

    fn handles(&self, a: &Attributes<'_>) -> bool {
        matches!(a.operation, Operation::Create | Operation::Update)
            && matches!(Source::of_request(a), Some(Source::Ingress | Source::Gateway(_)))
            && may_request(&a.object)
    }

    fn validate_now(&self, context: &PluginContext, a: &Attributes<'_>) -> Result<(), ApiError> {
        let (namespace, name) = SETTINGS;
        if may_create(&context.authorizer, a.identity(), ("", "configmaps"), namespace) {
            return Ok(());
        }
        let view = context.storage.view();
        let Some(settings) = settings(&view)? else { return Ok(()) };
        let Some(source) = Source::of_request(a) else { return Ok(()) };
        let old = if may_request(a.old) { source.claims(&view, a.old) } else { Vec::new() };
        for claim in source.claims(&view, &a.object).iter().filter(|claim| !old.contains(claim)) {
            let Claim::Host(host) = claim else { continue };
            if settings.uses_dns(host) && !settings.admits_to_dns(&a.namespace, host) {
                return Err(a.forbidden(format!(
                    "the certificate for {host} needs the cluster's DNS credentials; an administrator can add {}={} to the key \
                     dns-namespaces of the ConfigMap {namespace}/{name}",
                    a.namespace,
                    host.trim_start_matches("*.")
                )));
            }
        }
        Ok(())
    }
}

/// `None` if the controller orders no certificates.
fn settings(view: &View) -> Result<Option<Settings>, ApiError> {
    let (namespace, name) = SETTINGS;
    let Some(stored) = view.get(&Key::new("configmaps", namespace, name)) else { return Ok(None) };
    let object: Value = serde_json::from_slice(&stored.json()).map_err(ApiError::internal)?;
    let data = Deserialize::deserialize(&object["data"]).unwrap_or_default();
    Ok(Settings::read(&data).ok())
}
