//! Reconciles the default roles and bindings ([`crate::authz::rbac::defaults`]).
//!
//! They are created at the first start and updated at every later one: missing rules and subjects are added, and those
//! that users added are kept. To prevent updates, annotate the object with
//! `rbac.authorization.kubernetes.io/autoupdate: "false"`.

use crate::authz::rbac::defaults::{AUTOUPDATE, objects, push};
use crate::authz::rbac::rule::{Rule, missing};
use crate::context::Cx;
use crate::core::Core;
use crate::leader::ensure::ensure;
use crate::{object, rest};
use futures::future::try_join_all;
use rkube_api::ApiError;
use rkube_api::object::{list, text};
use rkube_api::registry::rbac::RBAC;
use serde_json::Value;
use std::sync::Arc;

/// The updated object, or `None` if it needs no change.
fn reconciled(desired: &Value, had: &Value) -> Option<Value> {
    if had["metadata"]["annotations"][AUTOUPDATE] == "false" {
        return None;
    }
    let mut new = had.clone();
    for map in ["labels", "annotations"] {
        for (key, value) in desired["metadata"][map].as_object().into_iter().flatten() {
            if had["metadata"][map][key].is_null() {
                new["metadata"][map][key] = value.clone();
            }
        }
    }
    match desired.get("aggregationRule") {
        // The rules of an aggregated role are filled in by aggregation.
        Some(rule) if had["aggregationRule"].is_null() => new["aggregationRule"] = rule.clone(),
        Some(_) => {}
        None => {
            let held = Rule::parse_all(had);
            for rule in list(&desired["rules"]) {
                if !missing(&held, &[Rule::parse(rule)]).is_empty() {
                    push(&mut new, "rules", rule.clone());
                }
            }
        }
    }
    for subject in list(&desired["subjects"]) {
        if !had["subjects"].as_array().is_some_and(|subjects| subjects.contains(subject)) {
            push(&mut new, "subjects", subject.clone());
        }
    }
    (new != *had).then_some(new)
}

/// Creates the missing roles and bindings and updates the existing ones.
pub async fn establish(api: &Arc<Core>, term: u64) -> Result<(), ApiError> {
    let objects = objects();
    // Run concurrently, so that the store batches the writes.
    try_join_all(objects.iter().map(|desired| establish_one(api, term, desired))).await?;
    Ok(())
}

async fn establish_one(api: &Arc<Core>, term: u64, desired: &Value) -> Result<(), ApiError> {
    let plural = format!("{}s", text(&desired["kind"]).to_lowercase());
    let resource = (RBAC, "v1", plural.as_str());
    let namespace = rkube_api::object::namespace(desired);
    let name = rkube_api::object::name(desired);
    let kind = api.kind((RBAC, "v1", &plural))?;
    let key = object::key_of(kind, namespace, name);
    let Some(object) = api.storage.view().get(&key) else {
        return ensure(api, term, resource, namespace, desired.clone()).await;
    };
    let had: Value = serde_json::from_slice(&object.json()).map_err(ApiError::internal)?;
    let mut cx = Cx::own(resource, namespace)?.in_term(Some(term));
    cx.info.verb = "update";
    cx.info.name = name.into();
    if had["roleRef"] != desired["roleRef"] && had["metadata"]["annotations"][AUTOUPDATE] != "false"
    {
        // `roleRef` is immutable, so recreate the binding.
        rest::delete_if_exists(api, &cx, kind, &key).await?;
        return ensure(api, term, resource, namespace, desired.clone()).await;
    }
    if reconciled(desired, &had).is_none() {
        return Ok(());
    }
    let change = |old: &Value| Ok(reconciled(desired, old).unwrap_or_else(|| old.clone()));
    rest::change_main(api, &cx, kind, change).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn missing_rules_are_added_and_extra_rules_are_kept() {
        let rule = |verb: &str| json!({"apiGroups": [""], "resources": ["pods"], "verbs": [verb]});
        let role = |rules: Value| json!({"kind": "ClusterRole", "metadata": {"name": "r", "labels": {"a": "b"}}, "rules": rules});
        let wanted = role(json!([rule("get"), rule("list")]));
        assert_eq!(reconciled(&wanted, &wanted), None);
        assert_eq!(reconciled(&wanted, &role(json!([rule("*")]))), None);
        let had = role(json!([rule("get"), rule("delete")]));
        let new = reconciled(&wanted, &had).unwrap();
        assert_eq!(new["rules"], json!([rule("get"), rule("delete"), rule("list")]));
        let mut own = had.clone();
        own["metadata"]["annotations"][AUTOUPDATE] = "false".into();
        assert_eq!(reconciled(&wanted, &own), None);
        let mut unlabelled = wanted.clone();
        unlabelled["metadata"]["labels"] = Value::Null;
        assert_eq!(reconciled(&wanted, &unlabelled), Some(wanted));
    }
}
