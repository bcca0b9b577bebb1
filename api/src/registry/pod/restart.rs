//! Validation of the policies by which a container is restarted after an exit or a resize.

use crate::registry::access::{get, items, len, text};
use crate::registry::field::{ErrorList, Path};
use serde_json::Value;

const MAX_RULES: usize = 20;
const MAX_EXIT_CODES: usize = 255;

/// Validates `restartPolicy`, `restartPolicyRules` and `resizePolicy` of a container in the pod `spec`.
pub(super) fn check(errors: &mut ErrorList, path: &Path<'_>, container: &Value, spec: &Value) {
    let policy_path = path.field("restartPolicy");
    let rules = len(container, "restartPolicyRules");
    match get(container, "restartPolicy").and_then(Value::as_str) {
        None if rules > 0 => {
            errors.required(&policy_path, "must specify restartPolicy when restart rules are used");
        }
        None | Some("Always" | "OnFailure" | "Never") => {}
        Some(other) => errors.not_supported(&policy_path, other, &["Always", "OnFailure", "Never"]),
    }
    let list = path.field("restartPolicyRules");
    if rules > MAX_RULES {
        errors.too_many(&list, rules, MAX_RULES);
    }
    for (index, rule) in items(container, "restartPolicyRules") {
        self::rule(errors, &list.index(index), rule);
    }
    let list = path.field("resizePolicy");
    let mut seen = Vec::new();
    for (index, policy) in items(container, "resizePolicy") {
        let resource = text(policy, "resourceName");
        let restart = text(policy, "restartPolicy");
        if seen.contains(&resource) {
            errors.duplicate(&list.index(index), resource);
        }
        seen.push(resource);
        errors.one_of(&list, resource, &["cpu", "memory"]);
        errors.one_of(&list, restart, &["NotRequired", "RestartContainer"]);
        if spec["restartPolicy"] == "Never" && restart != "NotRequired" {
            let detail = "must be 'NotRequired' when pod `restartPolicy` is 'Never'";
            errors.invalid(&list, restart, detail);
        }
    }
}

fn rule(errors: &mut ErrorList, path: &Path<'_>, rule: &Value) {
    errors.one_of(
        &path.field("action"),
        text(rule, "action"),
        &["Restart", "RestartAllContainers"],
    );
    let path = path.field("exitCodes");
    let Some(codes) = get(rule, "exitCodes") else {
        return errors.required(&path, "must be specified");
    };
    errors.one_of(&path.field("operator"), text(codes, "operator"), &["In", "NotIn"]);
    if len(codes, "values") > MAX_EXIT_CODES {
        errors.too_many(&path.field("values"), len(codes, "values"), MAX_EXIT_CODES);
    }
}
