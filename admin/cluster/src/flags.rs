//! Reads the flags of `rkube server` and `rkube agent`, and derives them from settings.

use rkube_why::object::plain;
use rkube_wire::machine::{PER_FAMILY_FLAGS, Role, SettingRules};
use serde_json::Value;

/// Whether a word is `--KEY` or `--KEY=VALUE`.
fn is_flag(word: &str, key: &str) -> bool {
    let name = word.split_once('=').map_or(word, |(name, _)| name);
    name.strip_prefix("--") == Some(key)
}

pub fn has_flag(flags: &[String], key: &str) -> bool {
    flags.iter().any(|word| is_flag(word, key))
}

/// The last value of a flag, which is written as one word or as two.
pub fn flag_value<'a>(flags: &'a [String], key: &str) -> Option<&'a str> {
    let position = flags.iter().rposition(|word| is_flag(word, key))?;
    match flags[position].split_once('=') {
        Some((_, value)) => Some(value),
        None => flags.get(position + 1).map(String::as_str),
    }
}

/// The flags for those settings of a member that a machine with this role shares, except for the `explicit` flags.
pub fn inherited(
    settings: &Value,
    rules: &SettingRules,
    role: Role,
    explicit: &[String],
) -> Vec<String> {
    let Some(settings) = settings.as_object() else { return Vec::new() };
    let mut flags = Vec::new();
    for (key, setting) in settings {
        if !rules.is_shared(key, role) || has_flag(explicit, key) {
            continue;
        }
        let values = match setting {
            Value::Array(values) if PER_FAMILY_FLAGS.contains(&key.as_str()) => {
                let joined = Vec::from_iter(values.iter().map(plain)).join(",");
                &[Value::from(joined)][..]
            }
            Value::Array(values) => values.as_slice(),
            value => std::slice::from_ref(value),
        };
        for value in values {
            match value {
                Value::Null | Value::Bool(false) => {}
                Value::Bool(true) => flags.push(format!("--{key}")),
                value => flags.push(format!("--{key}={}", plain(value))),
            }
        }
    }
    flags
}

#[cfg(test)]
pub mod tests {
    use super::*;

    /// A part of the rules that `rkube machine-facts` reports.
    pub fn rules() -> SettingRules {
        let rules = serde_json::json!({
            "sharedByAll": ["pod-mtu", "pod-network", "upstream-timings"],
            "sharedByMembers": ["api-address", "audit-log-path", "audit-policy-file", "cluster-cidr", "disable-plans",
                "service-cidr", "tls-san"],
            "notRestored": {"api-address": "the address belongs to the former network",
                "audit-log-path": "their files are in no backup", "audit-policy-file": "their files are in no backup"},
            "assigned": ["backup-to", "node-ip", "node-name", "token"]});
        serde_json::from_value(rules).unwrap()
    }

    #[test]
    fn new_machine_inherits_shared_settings_but_not_those_of_one_machine() {
        let settings = serde_json::json!({"cluster-cidr": "10.1.0.0/16", "tls-san": ["x", "y"], "upstream-timings": true,
            "pod-mtu": 1300, "disable-plans": false, "node-ip": "10.0.0.1", "token": "t", "backup-to": "/b"});
        let flags = |role, typed: &str| {
            let mut flags = inherited(&settings, &rules(), role, &[typed.into()]);
            flags.sort();
            flags.join(" ")
        };
        assert_eq!(
            flags(Role::Server, "--pod-mtu"),
            "--cluster-cidr=10.1.0.0/16 --tls-san=x --tls-san=y --upstream-timings"
        );
        assert_eq!(flags(Role::Agent, ""), "--pod-mtu=1300 --upstream-timings");
    }

    #[test]
    fn list_of_cidrs_is_inherited_as_one_flag() {
        let settings = serde_json::json!({"cluster-cidr": ["10.1.0.0/16", "fd00::/56"]});
        let flags = inherited(&settings, &rules(), Role::Server, &[]);
        assert_eq!(flags, ["--cluster-cidr=10.1.0.0/16,fd00::/56"]);
    }
}
