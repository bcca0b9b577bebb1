//! Matches pod tolerations against node taints.

use k8s_openapi::api::core::v1::{Taint, Toleration};

/// For how long a pod tolerates a failed node, unless it or the administrator chooses another time.
pub const DEFAULT_SECONDS: i64 = 300;

/// Whether a toleration matches a taint. An empty effect matches all effects; `Exists` without a key matches all keys.
pub fn tolerates(toleration: &Toleration, taint: &Taint) -> bool {
    let set = |s: &'_ Option<String>| s.as_deref().is_some_and(|s| !s.is_empty());
    if set(&toleration.effect) && toleration.effect.as_deref() != Some(&taint.effect) {
        return false;
    }
    if set(&toleration.key) && toleration.key.as_deref() != Some(&taint.key) {
        return false;
    }
    match toleration.operator.as_deref() {
        Some("Exists") => true,
        None | Some("" | "Equal") => {
            let value = |v: &Option<String>| v.clone().unwrap_or_default();
            set(&toleration.key) && value(&toleration.value) == value(&taint.value)
        }
        Some(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    #[test]
    fn tolerations_match_by_key_value_and_effect() {
        for (toleration, expected) in [
            (json!({"key": "k", "operator": "Equal", "value": "v", "effect": "NoSchedule"}), true),
            (json!({"key": "k", "value": "v"}), true),
            (json!({"key": "k", "value": "w"}), false),
            (json!({"key": "k", "operator": "Exists"}), true),
            (json!({"operator": "Exists"}), true),
            (json!({"operator": "Exists", "effect": "NoExecute"}), false),
            (json!({"key": "j", "operator": "Exists"}), false),
            (json!({"key": "k"}), false),
            (json!({"operator": "Odd", "key": "k"}), false),
        ] as [(Value, bool); 9]
        {
            let taint = Taint {
                key: "k".into(),
                value: Some("v".into()),
                effect: "NoSchedule".into(),
                ..Taint::default()
            };
            let parsed: Toleration = serde_json::from_value(toleration.clone()).unwrap();
            assert_eq!(tolerates(&parsed, &taint), expected, "{toleration}");
        }
    }
}
