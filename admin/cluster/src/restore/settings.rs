//! Which settings of the member that wrote a backup the new machines get.

use crate::flags::{has_flag, inherited};
use rkube_why::object::plain;
use rkube_wire::backups::Omission;
use rkube_wire::machine::{Role, SettingRules};
use serde_json::Value;
use std::collections::BTreeMap;

/// Flags that the user has `typed` replace the settings of the same name.
pub fn flags(settings: &Value, rules: &SettingRules, role: Role, typed: &[String]) -> Vec<String> {
    let mut restored = settings.as_object().cloned().unwrap_or_default();
    restored.retain(|key, _| !rules.not_restored.contains_key(key));
    inherited(&restored.into(), rules, role, typed)
}

/// The settings of which the new machines get no value, grouped by the reason.
pub fn omissions(settings: &Value, rules: &SettingRules, typed: &[String]) -> Vec<Omission> {
    let Some(settings) = settings.as_object() else {
        let why = "the backup has none, so the defaults apply, and the flags after --";
        return vec![Omission::new("the settings in /etc/rkube", why)];
    };
    let mut by_reason: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for (key, value) in settings {
        let is_unset = value.is_null() || *value == false;
        if is_unset || has_flag(typed, key) || rules.assigned.contains(key) {
            continue;
        }
        let why = match rules.not_restored.get(key) {
            Some(why) => why.as_str(),
            None if rules.is_shared(key, Role::Server) => continue,
            None => "they belong to one machine",
        };
        by_reason.entry(why).or_default().push(format!("--{key}={}", plain(value)));
    }
    let omission = |(why, flags): (&str, Vec<String>)| {
        Omission::new(format!("the settings {}", flags.join(" ")), why)
    };
    by_reason.into_iter().map(omission).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::flags::tests::rules;
    use serde_json::json;

    #[test]
    fn each_setting_is_restored_replaced_or_reported() {
        let settings = json!({"pod-network": "wireguard", "service-cidr": "10.9.0.0/16", "pod-mtu": 1300, "node-name": "a",
            "api-address": "10.0.0.9", "audit-log-path": "/log", "audit-policy-file": "/p", "max-pods": 50, "no-agent": false});
        let rules = rules();
        let typed = ["--pod-mtu=1400".to_owned()];
        let mut of_member = flags(&settings, &rules, Role::Server, &typed);
        of_member.sort();
        assert_eq!(of_member, ["--pod-network=wireguard", "--service-cidr=10.9.0.0/16"]);
        assert_eq!(flags(&settings, &rules, Role::Agent, &typed), ["--pod-network=wireguard"]);
        let reported = Vec::from_iter(
            omissions(&settings, &rules, &typed).into_iter().map(|omission| omission.what),
        );
        assert_eq!(
            reported,
            [
                "the settings --api-address=10.0.0.9",
                "the settings --audit-log-path=/log --audit-policy-file=/p",
                "the settings --max-pods=50"
            ]
        );
        assert_eq!(omissions(&Value::Null, &rules, &[])[0].what, "the settings in /etc/rkube");
    }
}
