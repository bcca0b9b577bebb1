//! Builds a pod status patch that preserves what other writers have set. Pure.

use k8s_openapi::api::core::v1::PodStatus;
use serde_json::json;

/// Status fields that must be nulled when they are no longer set.
const REMOVABLE_FIELDS: [&str; 6] =
    ["reason", "message", "podIP", "podIPs", "initContainerStatuses", "ephemeralContainerStatuses"];

/// The strategic merge patch from the stored status to `status`. Conditions merge by type, so other writers' conditions
/// are kept. The lists of addresses would merge too and are replaced instead.
pub fn status_patch(
    uid: &str,
    before: Option<&PodStatus>,
    status: &PodStatus,
) -> serde_json::Value {
    let mut value = serde_json::to_value(status).unwrap_or_default();
    let old = before.and_then(|b| serde_json::to_value(b).ok()).unwrap_or_default();
    if let (Some(new), Some(old)) = (value.as_object_mut(), old.as_object()) {
        for field in ["podIPs", "hostIPs"] {
            let changed = old.get(field).is_some() && old.get(field) != new.get(field);
            if let Some(list) = new.get_mut(field).and_then(|ips| ips.as_array_mut())
                && changed
            {
                list.push(json!({"$patch": "replace"}));
            }
        }
        let types = |status: &PodStatus| -> Vec<String> {
            status.conditions.iter().flatten().map(|c| c.type_.clone()).collect()
        };
        let had = before.map(types).unwrap_or_default();
        let has = types(status);
        let is_optional = |c: &str| {
            super::rules::resize::CONDITIONS.contains(&c)
                || c.starts_with(rkube_api::extensions::kept::PREFIX)
        };
        let over = had.iter().filter(|c| is_optional(c) && !has.contains(c));
        if let Some(list) = new.get_mut("conditions").and_then(|list| list.as_array_mut()) {
            list.iter_mut().for_each(without_old_reason);
            list.extend(over.map(|gone| json!({"$patch": "delete", "type": gone})));
        }
        for gone in REMOVABLE_FIELDS {
            if old.contains_key(gone) && !new.contains_key(gone) {
                new.insert(gone.to_owned(), serde_json::Value::Null);
            }
        }
    }
    json!({"metadata": {"uid": uid}, "status": value})
}

/// Sets a condition's missing `reason` and `message` to an explicit null, so that the merge removes the old values.
fn without_old_reason(condition: &mut serde_json::Value) {
    for field in ["reason", "message"] {
        if condition[field].is_null() {
            condition[field] = serde_json::Value::Null;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::api::core::v1::{PodCondition, PodIP};

    #[test]
    fn removed_fields_are_nulled_and_pod_ips_are_replaced() {
        let ip = |ip: &str| Some(vec![PodIP { ip: ip.into() }]);
        let before =
            PodStatus { reason: Some("X".into()), pod_ips: ip("1.1.1.1"), ..PodStatus::default() };
        let after = PodStatus { pod_ips: ip("2.2.2.2"), ..PodStatus::default() };
        let patch = status_patch("u", Some(&before), &after);
        assert_eq!(patch["metadata"]["uid"], "u");
        assert_eq!(patch["status"]["reason"], serde_json::Value::Null);
        assert_eq!(patch["status"]["podIPs"], json!([{"ip": "2.2.2.2"}, {"$patch": "replace"}]));
        let condition = |type_: &str| {
            Some(vec![PodCondition { type_: type_.into(), ..PodCondition::default() }])
        };
        let before =
            PodStatus { conditions: condition("PodResizePending"), ..PodStatus::default() };
        let none = PodStatus { conditions: condition("Ready"), ..PodStatus::default() };
        let conditions = &status_patch("u", Some(&before), &none)["status"]["conditions"];
        assert_eq!(conditions[0].get("reason"), Some(&serde_json::Value::Null));
        assert_eq!(conditions[1], json!({"$patch": "delete", "type": "PodResizePending"}));
        let same = status_patch("u", Some(&after), &after);
        assert_eq!(same["status"]["podIPs"], json!([{"ip": "2.2.2.2"}]));
    }

    #[test]
    fn host_ips_are_replaced() {
        let on = |ip| serde_json::from_value(json!({"hostIPs": [{"ip": ip}]})).unwrap();
        let patch = status_patch("u", Some(&on("1.1.1.1")), &on("2.2.2.2"));
        assert_eq!(patch["status"]["hostIPs"], json!([{"ip": "2.2.2.2"}, {"$patch": "replace"}]));
    }
}
