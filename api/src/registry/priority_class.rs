//! The registry entry of PriorityClass.

use super::access::{default_to, flag, get, int, name_cell, text};
use super::age::age_cell;
use super::builder::define;
use super::field::{ErrorList, Path};
use super::{Kind, Strategy, Target, metadata, names};
use crate::error::FieldError;
use crate::object;
use jiff::Timestamp;
use k8s_openapi::api::scheduling::v1::PriorityClass;
use serde_json::Value;

/// The built-in classes: name, value and description.
pub const SYSTEM_PRIORITY_CLASSES: [(&str, i64, &str); 2] = [
    (
        "system-node-critical",
        2_000_001_000,
        "Used for system critical pods that must not be moved from their current node.",
    ),
    (
        "system-cluster-critical",
        2_000_000_000,
        "Used for system critical pods that must run in the cluster, but can be moved to another node if necessary.",
    ),
];

/// The highest value of a user-defined class.
const MAX_USER_PRIORITY: i64 = 1_000_000_000;

pub(super) fn entries() -> Vec<Kind> {
    vec![
        define::<PriorityClass>()
            .short_names(&["pc"])
            .columns(&[
                ("Name", "string", 0),
                ("Value", "integer", 0),
                ("Global-Default", "boolean", 0),
                ("Age", "string", 0),
                ("PreemptionPolicy", "string", 0),
            ])
            .generation()
            .build(PriorityClassRules),
    ]
}

struct PriorityClassRules;

fn body(errors: &mut ErrorList, object: &Value) {
    let name = object::name(object);
    let value = int(object, "value").unwrap_or(0);
    if name.starts_with("system-") {
        if let Some(why) = system_class_error(name, value, flag(object, "globalDefault")) {
            let root = Path::root("metadata");
            let detail = format!(
                "priority class names with 'system-' prefix are reserved for system use only. error: {why}"
            );
            errors.forbidden(&root.field("name"), detail);
        }
    } else if value > MAX_USER_PRIORITY {
        let detail =
            format!("maximum allowed value of a user defined priority is {MAX_USER_PRIORITY}");
        errors.forbidden(&Path::root("value"), detail);
    }
    let policy = text(object, "preemptionPolicy");
    if !policy.is_empty() {
        let known = ["Never", "PreemptLowerPriority"];
        errors.one_of(&Path::root("preemptionPolicy"), policy, &known);
    }
}

fn system_class_error(name: &str, value: i64, default: bool) -> Option<String> {
    let known = SYSTEM_PRIORITY_CLASSES.iter().find(|(known, ..)| *known == name);
    match known {
        None => Some(format!("{name} is not a known system priority class")),
        Some((_, wanted, _)) if *wanted != value => {
            Some(format!("value of {name} PriorityClass must be {wanted}"))
        }
        Some(_) if default => Some(format!("globalDefault of {name} PriorityClass must be false")),
        Some(_) => None,
    }
}

impl Strategy for PriorityClassRules {
    fn default(&self, object: &mut Value) {
        default_to(object, "preemptionPolicy", "PreemptLowerPriority");
    }

    fn validate(&self, object: &Value) -> Vec<FieldError> {
        let mut errors = metadata::validate(object, names::dns_subdomain);
        body(&mut errors, object);
        errors.0
    }

    fn validate_update(&self, _target: Target, new: &Value, old: &Value) -> Vec<FieldError> {
        let mut errors = metadata::validate_update(new, old);
        if int(new, "value") != int(old, "value") {
            errors.forbidden(&Path::root("value"), "may not be changed in an update.");
        }
        let key = "preemptionPolicy";
        errors.immutable(&Path::root(key), get(new, key), get(old, key));
        errors.0
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        vec![
            name_cell(object),
            int(object, "value").unwrap_or(0).into(),
            flag(object, "globalDefault").into(),
            age_cell(object, now),
            text(object, "preemptionPolicy").into(),
        ]
    }

    fn desired_changed(&self, _new: &Value, _old: &Value) -> bool {
        // As in upstream, the generation of a PriorityClass never increases.
        false
    }

    fn validate_name(&self, name: &str) -> Option<String> {
        names::first(names::dns_subdomain(name))
    }
}

#[cfg(test)]
mod tests {
    use crate::registry::builtin;
    use serde_json::json;

    #[test]
    fn value_is_bounded_and_immutable() {
        let kind = builtin().by_short_name("pc").unwrap();
        let class = |name: &str, value: i64| {
            let mut class = json!({"metadata": {"name": name}, "value": value});
            kind.strategy.default(&mut class);
            class
        };
        for (name, value, fine) in [
            ("mine", 1_000_000_000, true),
            ("mine", 1_000_000_001, false),
            ("system-node-critical", 2_000_001_000, true),
            ("system-node-critical", 5, false),
            ("system-mine", 5, false),
        ] {
            let errors = kind.strategy.validate(&class(name, value));
            assert_eq!(errors.is_empty(), fine, "{name} {value}: {errors:?}");
        }
        let errors = kind.strategy.validate_update(
            super::Target::Main,
            &class("mine", 2),
            &class("mine", 1),
        );
        assert_eq!(errors[0].to_string(), "value: Forbidden: may not be changed in an update.");
    }
}
