//! Roles, ClusterRoles and their bindings: validation, table columns and ClusterRole aggregation.

use super::access::{self, get, items, len, name_cell, text};
use super::age::age_cell;
use super::builder::define;
use super::field::{ErrorList, Path};
use super::{Kind, Strategy, Target, metadata, names};
use crate::error::FieldError;
use crate::object;
use crate::object::list;
use crate::selector::LabelSelector;
use jiff::Timestamp;
use k8s_openapi::api::rbac::v1::{ClusterRole, ClusterRoleBinding, Role, RoleBinding};
use serde_json::{Value, json};

/// The API group of roles and bindings.
pub const RBAC: &str = "rbac.authorization.k8s.io";

pub(super) fn entries() -> Vec<Kind> {
    let role_columns = [("Name", "string", 0), ("Created At", "date", 0)];
    let binding_columns = [
        ("Name", "string", 0),
        ("Role", "string", 0),
        ("Age", "string", 0),
        ("Users", "string", 1),
        ("Groups", "string", 1),
        ("ServiceAccounts", "string", 1),
    ];
    vec![
        define::<Role>()
            .created_by_update()
            .columns(&role_columns)
            .build(RoleRules { namespaced: true }),
        define::<ClusterRole>()
            .created_by_update()
            .columns(&role_columns)
            .build(RoleRules { namespaced: false }),
        define::<RoleBinding>()
            .created_by_update()
            .columns(&binding_columns)
            .build(BindingRules { namespaced: true }),
        define::<ClusterRoleBinding>()
            .created_by_update()
            .columns(&binding_columns)
            .build(BindingRules { namespaced: false }),
    ]
}

struct RoleRules {
    namespaced: bool,
}

impl RoleRules {
    fn body(&self, errors: &mut ErrorList, object: &Value) {
        for (index, rule) in items(object, "rules") {
            policy_rule(errors, &Path::root("rules").index(index), rule, self.namespaced);
        }
        if let Some(aggregation) = get(object, "aggregationRule") {
            aggregation_rule(errors, aggregation);
        }
    }
}

fn policy_rule(errors: &mut ErrorList, path: &Path<'_>, rule: &Value, namespaced: bool) {
    if len(rule, "verbs") == 0 {
        errors.required(&path.field("verbs"), "verbs must contain at least one value");
    }
    if len(rule, "nonResourceURLs") > 0 {
        let path = path.field("nonResourceURLs");
        let urls = rule["nonResourceURLs"].clone();
        if namespaced {
            let detail = "namespaced rules cannot apply to non-resource URLs";
            errors.invalid(&path, urls.clone(), detail);
        }
        if ["apiGroups", "resources", "resourceNames"].iter().any(|key| len(rule, key) > 0) {
            let detail = "rules cannot apply to both regular resources and non-resource URLs";
            errors.invalid(&path, urls, detail);
        }
        return;
    }
    if len(rule, "apiGroups") == 0 {
        let detail = "resource rules must supply at least one api group";
        errors.required(&path.field("apiGroups"), detail);
    }
    if len(rule, "resources") == 0 {
        let detail = "resource rules must supply at least one resource";
        errors.required(&path.field("resources"), detail);
    }
}

fn aggregation_rule(errors: &mut ErrorList, aggregation: &Value) {
    let root = Path::root("aggregationRule");
    let path = root.field("clusterRoleSelectors");
    if len(aggregation, "clusterRoleSelectors") == 0 {
        let detail = "at least one clusterRoleSelector required if aggregationRule is non-nil";
        errors.required(&path, detail);
    }
    for (index, selector) in items(aggregation, "clusterRoleSelectors") {
        if let Err(error) = LabelSelector::from_value(selector) {
            errors.invalid(&path.index(index), selector.clone(), error.to_string());
        }
    }
}

impl Strategy for RoleRules {
    fn validate(&self, object: &Value) -> Vec<FieldError> {
        let mut errors = metadata::validate(object, names::path_segment);
        self.body(&mut errors, object);
        errors.0
    }

    fn validate_update(&self, _target: Target, new: &Value, old: &Value) -> Vec<FieldError> {
        let mut errors = metadata::validate_update(new, old);
        self.body(&mut errors, new);
        errors.0
    }

    fn cells(&self, object: &Value, _now: Timestamp) -> Vec<Value> {
        vec![name_cell(object), crate::meta::metadata_str(object, "creationTimestamp").into()]
    }

    fn validate_name(&self, name: &str) -> Option<String> {
        names::first(names::path_segment(name))
    }
}

struct BindingRules {
    namespaced: bool,
}

impl BindingRules {
    fn body(&self, errors: &mut ErrorList, object: &Value) {
        let none = Value::Null;
        let role = object.get("roleRef").unwrap_or(&none);
        let path = Path::root("roleRef");
        if text(role, "apiGroup") != RBAC {
            errors.not_supported(&path.field("apiGroup"), text(role, "apiGroup"), &[RBAC]);
        }
        let kinds: &[&str] =
            if self.namespaced { &["Role", "ClusterRole"] } else { &["ClusterRole"] };
        if !kinds.contains(&text(role, "kind")) {
            errors.not_supported(&path.field("kind"), text(role, "kind"), kinds);
        }
        match text(role, "name") {
            "" => errors.required(&path.field("name"), ""),
            name => errors.each(&path.field("name"), name, names::path_segment(name)),
        }
        for (index, subject) in items(object, "subjects") {
            self.subject(errors, &Path::root("subjects").index(index), subject);
        }
    }

    fn subject(&self, errors: &mut ErrorList, path: &Path<'_>, subject: &Value) {
        let name = text(subject, "name");
        let group = text(subject, "apiGroup");
        if name.is_empty() {
            errors.required(&path.field("name"), "");
        }
        match text(subject, "kind") {
            "ServiceAccount" => {
                if !name.is_empty() {
                    errors.each(&path.field("name"), name, names::dns_subdomain(name));
                }
                if !group.is_empty() {
                    errors.not_supported(&path.field("apiGroup"), group, &[""]);
                }
                if !self.namespaced && text(subject, "namespace").is_empty() {
                    errors.required(&path.field("namespace"), "");
                }
            }
            "User" | "Group" => {
                if group != RBAC {
                    errors.not_supported(&path.field("apiGroup"), group, &[RBAC]);
                }
            }
            kind => {
                let known = ["Group", "ServiceAccount", "User"];
                errors.not_supported(&path.field("kind"), kind, &known);
            }
        }
    }
}

impl Strategy for BindingRules {
    fn default(&self, object: &mut Value) {
        if let Some(role) = access::existing(object, "roleRef") {
            access::default_to(role, "apiGroup", RBAC);
        }
        for subject in access::items_mut(object, "subjects") {
            if matches!(text(subject, "kind"), "User" | "Group") {
                access::default_to(subject, "apiGroup", RBAC);
            }
        }
    }

    fn validate(&self, object: &Value) -> Vec<FieldError> {
        let mut errors = metadata::validate(object, names::path_segment);
        self.body(&mut errors, object);
        errors.0
    }

    fn validate_update(&self, _target: Target, new: &Value, old: &Value) -> Vec<FieldError> {
        let mut errors = metadata::validate_update(new, old);
        self.body(&mut errors, new);
        if !access::same_field(new, old, "roleRef") {
            errors.invalid(&Path::root("roleRef"), new["roleRef"].clone(), "cannot change roleRef");
        }
        errors.0
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        let role = &object["roleRef"];
        let role = format!("{}/{}", text(role, "kind"), text(role, "name"));
        let named = |kind: &str| {
            let all = items(object, "subjects").filter(|(_, s)| text(s, "kind") == kind);
            let names = all.map(|(_, s)| match kind {
                "ServiceAccount" => format!("{}/{}", text(s, "namespace"), text(s, "name")),
                _ => text(s, "name").to_owned(),
            });
            Value::from(names.collect::<Vec<_>>().join(", "))
        };
        vec![
            name_cell(object),
            role.into(),
            age_cell(object, now),
            named("User"),
            named("Group"),
            named("ServiceAccount"),
        ]
    }

    fn validate_name(&self, name: &str) -> Option<String> {
        names::first(names::path_segment(name))
    }
}

/// The aggregated rules of a ClusterRole, if they differ from its current ones. None if it has no aggregation rule or
/// is up to date. `roles` must be sorted by name.
pub fn gather(role: &Value, roles: &[Value]) -> Option<Value> {
    let selectors = role["aggregationRule"]["clusterRoleSelectors"].as_array()?;
    let mut rules: Vec<&Value> = Vec::new();
    for selector in selectors {
        let selector = LabelSelector::from_value(selector).ok()?;
        let chosen = roles.iter().filter(|other| {
            object::name(other) != object::name(role)
                && selector.matches(&other["metadata"]["labels"])
        });
        for rule in chosen.flat_map(|other| list(&other["rules"]).iter()) {
            if !rules.contains(&rule) {
                rules.push(rule);
            }
        }
    }
    let had = list(&role["rules"]);
    (!had.iter().eq(rules.iter().copied())).then(|| json!(rules))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn validation_errors(rules: &dyn Strategy, object: &Value) -> Vec<String> {
        rules.validate(object).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn incomplete_rules_are_rejected() {
        let role = |rule: Value| json!({"metadata": {"name": "a:b"}, "rules": [rule]});
        let cases = [
            (json!({"verbs": ["get"], "apiGroups": [""], "resources": ["pods"]}), true, 0),
            (json!({"verbs": [], "apiGroups": [""], "resources": ["pods"]}), true, 1),
            (json!({"verbs": ["get"]}), true, 2),
            (json!({"verbs": ["get"], "nonResourceURLs": ["/x"]}), true, 1),
            (json!({"verbs": ["get"], "nonResourceURLs": ["/x"]}), false, 0),
            (json!({"verbs": ["get"], "nonResourceURLs": ["/x"], "resources": ["pods"]}), false, 1),
        ];
        for (rule, namespaced, wrong) in cases {
            let found = validation_errors(&RoleRules { namespaced }, &role(rule.clone()));
            assert_eq!(found.len(), wrong, "{rule} {found:?}");
        }
        let empty = json!({"metadata": {"name": "x/y"}, "aggregationRule": {}});
        assert_eq!(
            validation_errors(&RoleRules { namespaced: false }, &empty),
            [
                "metadata.name: Invalid value: \"x/y\": may not contain '/'",
                "aggregationRule.clusterRoleSelectors: Required value: at least one clusterRoleSelector required if aggregationRule is non-nil",
            ]
        );
    }

    #[test]
    fn binding_subjects_and_role_ref_are_validated() {
        let binding = |role: Value, subject: Value| {
            let mut object =
                json!({"metadata": {"name": "b"}, "roleRef": role, "subjects": [subject]});
            BindingRules { namespaced: false }.default(&mut object);
            validation_errors(&BindingRules { namespaced: false }, &object)
        };
        let role = json!({"kind": "ClusterRole", "name": "r"});
        assert!(binding(role.clone(), json!({"kind": "User", "name": "jane"})).is_empty());
        assert_eq!(
            binding(role.clone(), json!({"kind": "ServiceAccount", "name": "a"})),
            ["subjects[0].namespace: Required value"]
        );
        assert_eq!(
            binding(json!({"kind": "Role", "name": "r"}), json!({"kind": "Robot", "name": "a"})),
            [
                "roleRef.kind: Unsupported value: \"Role\": supported values: \"ClusterRole\"",
                "subjects[0].kind: Unsupported value: \"Robot\": supported values: \"Group\", \"ServiceAccount\", \"User\"",
            ]
        );
        let old = json!({"metadata": {"name": "b"}, "roleRef": {"apiGroup": RBAC, "kind": "ClusterRole", "name": "r"}});
        let mut new = old.clone();
        new["roleRef"]["name"] = "admin".into();
        let rules = BindingRules { namespaced: false };
        let found = rules.validate_update(Target::Main, &new, &old);
        assert!(found.iter().any(|f| f.to_string().contains("cannot change roleRef")), "{found:?}");
    }

    #[test]
    fn roles_are_aggregated_by_label() {
        let role = |name: &str, label: &str, rules: Value| json!({"metadata": {"name": name, "labels": {"to": label}}, "rules": rules});
        let mut whole = role("whole", "none", Value::Null);
        whole["aggregationRule"] = json!({"clusterRoleSelectors": [{"matchLabels": {"to": "a"}}]});
        let one = role("one", "a", json!([1, 2]));
        let two = role("two", "a", json!([2, 3]));
        let all = [one, role("other", "b", json!([4])), two, whole.clone()];
        assert_eq!(gather(&whole, &all), Some(json!([1, 2, 3])));
        whole["rules"] = json!([1, 2, 3]);
        assert_eq!(gather(&whole, &all), None);
        assert_eq!(gather(&whole, &[]), Some(json!([])), "nothing is left to gather");
        assert_eq!(gather(&all[0], &all), None);
    }
}
