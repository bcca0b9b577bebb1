//! The PersistentVolumeClaimResize plugin: a claim can be expanded only if it is bound and its StorageClass allows
//! volume expansion.

use super::PluginContext;
use super::attributes::{Attributes, Operation};
use super::chain::Plugin;
use super::protection::CLAIMS;
use rkube_api::ApiError;
use rkube_api::claims::{OLD_CLASS, find_class, is_conversion};
use rkube_api::quantity::Quantity;
use rkube_store::Key;
use serde_json::Value;

pub struct PersistentVolumeClaimResize;

impl Plugin for PersistentVolumeClaimResize {
    fn name(&self) -> &'static str {
        "PersistentVolumeClaimResize"
    }

    fn handles(&self, a: &Attributes<'_>) -> bool {
        a.operation == Operation::Update && a.is_main("", CLAIMS)
    }

    fn validate_now(&self, context: &PluginContext, a: &Attributes<'_>) -> Result<(), ApiError> {
        let class = |name: &str| -> Option<Value> {
            let found =
                context.storage.view().get(&Key::new("storageclasses.storage.k8s.io", "", name));
            serde_json::from_slice(&found?.json()).ok()
        };
        match rejection(&a.object, a.old, |name| find_class(name, class)) {
            Some(why) => Err(a.forbidden(why)),
            None => Ok(()),
        }
    }
}

/// Why the claim may not be expanded, with upstream's message.
fn rejection(
    new: &Value,
    old: &Value,
    class: impl FnOnce(&str) -> Option<Value>,
) -> Option<&'static str> {
    let size =
        |claim: &Value| Quantity::from_value(&claim["spec"]["resources"]["requests"]["storage"]);
    let (Ok(wanted), Ok(before)) = (size(new), size(old)) else { return None };
    if wanted <= before || is_conversion(new, old) {
        return None;
    }
    if old["status"]["phase"] != "Bound" {
        return Some("Only bound persistent volume claims can be expanded");
    }
    let old_way = &old["metadata"]["annotations"][OLD_CLASS];
    let name = old_way.as_str().or(old["spec"]["storageClassName"].as_str()).unwrap_or("");
    let class = Some(name).filter(|name| !name.is_empty()).and_then(class);
    let may = class.is_some_and(|class| class["allowVolumeExpansion"] == true);
    (!may).then_some(
        "only dynamically provisioned pvc can be resized and the storageclass that provisions the pvc must support resize",
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn expansion_requires_a_bound_claim_and_an_expandable_class() {
        let claim = |size: &str, phase: &str| {
            json!({"spec": {"storageClassName": "c", "resources": {"requests": {"storage": size}}},
                "status": {"phase": phase}})
        };
        let reason = |size: &str, phase: &str, class: Option<Value>| {
            rejection(&claim(size, phase), &claim("1Gi", phase), |_| class).unwrap_or("")
        };
        let growing = Some(json!({"allowVolumeExpansion": true}));
        assert_eq!(reason("2Gi", "Bound", growing.clone()), "");
        assert_eq!(reason("1024Mi", "Pending", None), "");
        assert!(reason("2Gi", "Pending", growing).starts_with("Only bound"));
        assert!(reason("2Gi", "Bound", Some(json!({}))).starts_with("only dynamically"));
        assert!(reason("2Gi", "Bound", None).starts_with("only dynamically"));
    }
}
