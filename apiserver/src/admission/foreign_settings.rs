//! Warnings about settings for CoreDNS, ACME and MetalLB that have no effect.

use super::PluginContext;
use super::attributes::{Attributes, Operation};
use super::chain::Plugin;
use rkube_api::ApiError;
use rkube_api::extensions::coredns::{CONFIG_MAP, Custom};
use rkube_api::extensions::{acme, balancer};
use rkube_api::object;
use rkube_store::Key;

/// Warns about the ConfigMaps `coredns-custom` and `acme`, and about annotations of Services. It rejects nothing.
pub struct ForeignSettings;

impl Plugin for ForeignSettings {
    fn name(&self) -> &'static str {
        "ForeignSettings"
    }

    fn handles(&self, a: &Attributes<'_>) -> bool {
        let name = || (object::namespace(&a.object), object::name(&a.object));
        matches!(a.operation, Operation::Create | Operation::Update)
            && (a.is_main("", "configmaps") && [CONFIG_MAP, acme::SETTINGS].contains(&name())
                || a.is_main("", "services") && a.object["spec"]["type"] == "LoadBalancer")
    }

    fn validate_now(&self, context: &PluginContext, a: &Attributes<'_>) -> Result<(), ApiError> {
        if a.is_main("", "configmaps") {
            let files = serde_json::from_value(a.object["data"].clone()).unwrap_or_default();
            if object::name(&a.object) == CONFIG_MAP.1 {
                a.cx.warn(Custom::parse(&files).warnings);
            } else if let Err(problem) = acme::Settings::read(&files) {
                a.cx.warn([format!("no certificate is issued or renewed, because {problem}")]);
            }
            return Ok(());
        }
        let view = context.storage.view();
        let metallb = Key::new(
            "customresourcedefinitions.apiextensions.k8s.io",
            "",
            "ipaddresspools.metallb.io",
        );
        if view.get(&metallb).is_none() {
            let (namespace, name) = balancer::SETTINGS;
            let has_pool = view.get(&Key::new("configmaps", namespace, name)).is_some();
            let keys = a.object["metadata"]["annotations"].as_object().into_iter().flatten();
            a.cx.warn(keys.filter_map(|(key, _)| balancer::metallb_warning(key, has_pool)));
        }
        Ok(())
    }
}
