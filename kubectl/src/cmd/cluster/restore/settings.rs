//! Which settings of the member that wrote a backup the new machines get.

use crate::cmd::cluster::join::{has_flag, inherited, is_shared};
use crate::cmd::cluster::machine::Role;
use rkube_why::object::plain;
use rkube_wire::backups::Omission;
use serde_json::Value;
use std::collections::BTreeMap;

/// The prefixes of shared settings that are not restored, with the reason.
const EXCLUDED: [(&str, &str); 4] = [
    ("api-address", "the address belongs to the former network"),
    ("audit-", NEEDS_FILES),
    ("authentication-", NEEDS_FILES),
    ("scheduler-config", NEEDS_FILES),
];
const NEEDS_FILES: &str = "their files are in no backup";
/// The prefixes of the settings that the command or the installer determines for each machine.
const REPLACED: [&str; 7] =
    ["advertise-address", "backup-", "join", "node-ip", "node-name", "seccomp-default", "token"];

fn exclusion(key: &str) -> Option<&'static str> {
    EXCLUDED.iter().find(|(prefix, _)| key.starts_with(prefix)).map(|(_, why)| *why)
}

/// Flags that the user has `typed` replace the settings of the same name.
pub fn flags(settings: &Value, role: Role, typed: &[String]) -> Vec<String> {
    let mut restored = settings.as_object().cloned().unwrap_or_default();
    restored.retain(|key, _| exclusion(key).is_none());
    inherited(&restored.into(), role, typed)
}

pub fn omissions(settings: &Value, typed: &[String]) -> Vec<Omission> {
    let Some(settings) = settings.as_object() else {
        let why = "the backup has none, so the defaults apply, and the flags after --";
        return vec![Omission::new("the settings in /etc/rkube", why)];
    };
    let mut by_reason: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for (key, value) in settings {
        let is_unset = value.is_null() || *value == false;
        if is_unset || has_flag(typed, key) || REPLACED.iter().any(|prefix| key.starts_with(prefix))
        {
            continue;
        }
        let why = match exclusion(key) {
            Some(why) => why,
            None if is_shared(key, Role::Server) => continue,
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
    use serde_json::json;

    #[test]
    fn each_setting_is_restored_replaced_or_reported() {
        let settings = json!({"pod-network": "wireguard", "service-cidr": "10.9.0.0/16", "pod-mtu": 1300, "node-name": "a",
            "api-address": "10.0.0.9", "audit-log-path": "/log", "audit-policy-file": "/p", "max-pods": 50, "no-agent": false});
        let typed = ["--pod-mtu=1400".to_owned()];
        let mut of_member = flags(&settings, Role::Server, &typed);
        of_member.sort();
        assert_eq!(of_member, ["--pod-network=wireguard", "--service-cidr=10.9.0.0/16"]);
        assert_eq!(flags(&settings, Role::Agent, &typed), ["--pod-network=wireguard"]);
        let reported =
            Vec::from_iter(omissions(&settings, &typed).into_iter().map(|omission| omission.what));
        assert_eq!(
            reported,
            [
                "the settings --api-address=10.0.0.9",
                "the settings --audit-log-path=/log --audit-policy-file=/p",
                "the settings --max-pods=50"
            ]
        );
        assert_eq!(omissions(&Value::Null, &[])[0].what, "the settings in /etc/rkube");
    }
}
