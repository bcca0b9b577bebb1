//! The registry entries of MutatingWebhookConfiguration and ValidatingWebhookConfiguration.

use super::access::{default_to, get, int, items, items_mut, len, text};
use super::builder::{Builder, define};
use super::field::{ErrorList, Path};
use super::rules::Rules;
use super::{Kind, metadata, names};
use crate::cel::admission::Names;
use crate::error::FieldError;
use crate::selector::qualified_name_error;
use k8s_openapi::api::admissionregistration::v1::{
    MutatingWebhookConfiguration, ValidatingWebhookConfiguration,
};
use rkube_cel::Type;
use serde_json::{Map, Value};

/// The maximum number of match conditions.
const MAX_CONDITIONS: usize = 64;
const URL_FORMAT_HINT: &str = "; desired format: https://host[/path]";
const OPERATIONS: [&str; 5] = ["*", "CONNECT", "CREATE", "DELETE", "UPDATE"];

pub(super) fn entries() -> Vec<Kind> {
    let configuration = |entry: Builder, rules: Rules| {
        entry
            .needs_revision()
            .categories(&["api-extensions"])
            .columns(&[("Name", "string", 0), ("Webhooks", "integer", 0), ("Age", "string", 0)])
            .generation()
            .rules(Rules { cells: |object, _| vec![len(object, "webhooks").into()], ..rules })
    };
    let mutating = Rules {
        default: |object| {
            default_hooks(object);
            items_mut(object, "webhooks")
                .for_each(|hook| default_to(hook, "reinvocationPolicy", "Never"));
        },
        check: |errors, object| check(errors, object, true),
        ..Rules::default()
    };
    let validating = Rules {
        default: default_hooks,
        check: |errors, object| check(errors, object, false),
        ..Rules::default()
    };
    vec![
        configuration(define::<MutatingWebhookConfiguration>(), mutating),
        configuration(define::<ValidatingWebhookConfiguration>(), validating),
    ]
}

fn default_hooks(object: &mut Value) {
    for hook in items_mut(object, "webhooks") {
        default_to(hook, "failurePolicy", "Fail");
        default_to(hook, "matchPolicy", "Equivalent");
        default_to(hook, "namespaceSelector", Map::new());
        default_to(hook, "objectSelector", Map::new());
        default_to(hook, "timeoutSeconds", 10);
        for rule in items_mut(hook, "rules") {
            default_to(rule, "scope", "*");
        }
        if let Some(service) = hook.pointer_mut("/clientConfig/service") {
            default_to(service, "port", 443);
        }
    }
}

fn check(errors: &mut ErrorList, object: &Value, mutating: bool) {
    let root = Path::root("webhooks");
    let mut seen: Vec<&str> = Vec::new();
    for (index, hook) in items(object, "webhooks") {
        let path = root.index(index);
        webhook(errors, &path, hook, mutating);
        review_versions(errors, &path.field("admissionReviewVersions"), hook);
        let name = text(hook, "name");
        if !name.is_empty() && seen.contains(&name) {
            errors.duplicate(&path.field("name"), name);
        }
        seen.push(name);
    }
}

fn webhook(errors: &mut ErrorList, path: &Path<'_>, hook: &Value, mutating: bool) {
    full_name(errors, &path.field("name"), text(hook, "name"));
    let rules = path.field("rules");
    for (index, item) in items(hook, "rules") {
        rule(errors, &rules.index(index), item);
    }
    errors.one_of(&path.field("failurePolicy"), text(hook, "failurePolicy"), &["Fail", "Ignore"]);
    let policies = ["Equivalent", "Exact"];
    errors.one_of(&path.field("matchPolicy"), text(hook, "matchPolicy"), &policies);
    side_effects(errors, &path.field("sideEffects"), text(hook, "sideEffects"));
    let seconds = int(hook, "timeoutSeconds").unwrap_or(10);
    if !(1..=30).contains(&seconds) {
        let detail = "the timeout value must be between 1 and 30 seconds";
        errors.invalid(&path.field("timeoutSeconds"), seconds, detail);
    }
    for selector in ["namespaceSelector", "objectSelector"] {
        if let Some(value) = get(hook, selector) {
            metadata::label_selector(errors, &path.field(selector), value);
        }
    }
    if mutating {
        let policies = ["IfNeeded", "Never"];
        let policy = text(hook, "reinvocationPolicy");
        errors.one_of(&path.field("reinvocationPolicy"), policy, &policies);
    }
    client_config(errors, &path.field("clientConfig"), &hook["clientConfig"]);
    let known = crate::cel::policy::webhook_names();
    conditions(errors, &path.field("matchConditions"), hook, &known);
}

fn full_name(errors: &mut ErrorList, path: &Path<'_>, name: &str) {
    if name.is_empty() {
        return errors.required(path, "");
    }
    errors.each(path, name, names::dns_subdomain(name));
    if name.split('.').count() < 3 {
        let detail = "should be a domain with at least three segments separated by dots";
        errors.invalid(path, name, detail);
    }
}

fn side_effects(errors: &mut ErrorList, path: &Path<'_>, class: &str) {
    match class {
        "" => errors.required(path, "must specify one of None, NoneOnDryRun"),
        "None" | "NoneOnDryRun" => {}
        other => errors.not_supported(path, other, &["None", "NoneOnDryRun"]),
    }
}

fn review_versions(errors: &mut ErrorList, path: &Path<'_>, hook: &Value) {
    let versions: Vec<&str> =
        items(hook, "admissionReviewVersions").filter_map(|(_, v)| v.as_str()).collect();
    if versions.is_empty() {
        return errors.required(path, "must specify one of v1, v1beta1");
    }
    for (index, version) in versions.iter().enumerate() {
        if versions[..index].contains(version) {
            errors.duplicate(&path.index(index), *version);
        }
        errors.each(&path.index(index), version, names::dns_label(version));
    }
    if !versions.iter().any(|v| matches!(*v, "v1" | "v1beta1")) {
        let shown: Vec<Value> = versions.iter().map(|v| (*v).into()).collect();
        errors.invalid(path, shown, "must include at least one of v1, v1beta1");
    }
}

/// Validates a rule's operations, groups, versions, resources and scope. A wildcard must be the only entry.
pub(super) fn rule(errors: &mut ErrorList, path: &Path<'_>, rule: &Value) {
    let words = |key: &str| -> Vec<&str> {
        items(rule, key).map(|(_, v)| v.as_str().unwrap_or("")).collect()
    };
    let operations = words("operations");
    let list = path.field("operations");
    if operations.is_empty() {
        errors.required(&list, "");
    }
    alone(errors, &list, &operations, "operations");
    for (index, operation) in operations.iter().enumerate() {
        if !OPERATIONS.contains(operation) {
            errors.not_supported(&list.index(index), operation, &OPERATIONS);
        }
    }
    let groups = words("apiGroups");
    if groups.is_empty() {
        errors.required(&path.field("apiGroups"), "");
    }
    alone(errors, &path.field("apiGroups"), &groups, "API groups");
    let versions = words("apiVersions");
    let list = path.field("apiVersions");
    if versions.is_empty() {
        errors.required(&list, "");
    }
    alone(errors, &list, &versions, "API versions");
    for (index, _) in versions.iter().enumerate().filter(|(_, v)| v.is_empty()) {
        errors.required(&list.index(index), "");
    }
    resources(errors, &path.field("resources"), &words("resources"));
    let scope = text(rule, "scope");
    if !matches!(scope, "" | "*" | "Cluster" | "Namespaced") {
        errors.not_supported(&path.field("scope"), scope, &["*", "Cluster", "Namespaced"]);
    }
}

/// Rejects a wildcard that is combined with other entries.
fn alone(errors: &mut ErrorList, path: &Path<'_>, list: &[&str], what: &str) {
    if list.len() > 1 && list.contains(&"*") {
        let shown: Vec<Value> = list.iter().map(|v| (*v).into()).collect();
        let detail = format!("if '*' is present, must not specify other {what}");
        errors.invalid(path, shown, detail);
    }
}

fn resources(errors: &mut ErrorList, path: &Path<'_>, list: &[&str]) {
    if list.is_empty() {
        errors.required(path, "");
    }
    for (index, resource) in list.iter().enumerate() {
        if resource.is_empty() {
            errors.required(&path.index(index), "");
            continue;
        }
        let Some((main, sub)) = resource.split_once('/') else { continue };
        if sub == "*" {
            continue;
        }
        for wide in [format!("{main}/*"), format!("*/{sub}")] {
            if wide != **resource && list.contains(&wide.as_str()) {
                let detail = format!("if '{wide}' is present, must not specify {resource}");
                errors.invalid(&path.index(index), *resource, detail);
            }
        }
    }
    let shown: Vec<Value> = list.iter().map(|v| (*v).into()).collect();
    if list.len() > 1 && list.contains(&"*/*") {
        let detail = "if '*/*' is present, must not specify other resources";
        errors.invalid(path, shown.clone(), detail);
    }
    if list.contains(&"*") && list.iter().any(|r| *r != "*" && !r.contains('/')) {
        let detail = "if '*' is present, must not specify other resources without subresources";
        errors.invalid(path, shown, detail);
    }
}

/// Validates a `clientConfig`: a URL or a Service.
pub(super) fn client_config(errors: &mut ErrorList, path: &Path<'_>, config: &Value) {
    match (get(config, "url"), get(config, "service")) {
        (None, None) | (Some(_), Some(_)) => {
            errors.required(path, "exactly one of url or service is required");
        }
        (Some(url), None) => webhook_url(errors, &path.field("url"), url.as_str().unwrap_or("")),
        (None, Some(service)) => webhook_service(errors, &path.field("service"), service),
    }
}

fn webhook_url(errors: &mut ErrorList, path: &Path<'_>, url: &str) {
    let Some((scheme, rest)) = url.split_once("://") else {
        let detail = format!("'https' is the only allowed URL scheme{URL_FORMAT_HINT}");
        return errors.invalid(path, "", detail);
    };
    if scheme != "https" {
        errors.invalid(
            path,
            scheme,
            format!("'https' is the only allowed URL scheme{URL_FORMAT_HINT}"),
        );
    }
    let end = rest.find(['/', '?', '#']).unwrap_or(rest.len());
    let (authority, behind) = rest.split_at(end);
    let (user, host) = match authority.rsplit_once('@') {
        Some((user, host)) => (Some(user), host),
        None => (None, authority),
    };
    if host.is_empty() {
        errors.invalid(path, host, format!("host must be specified{URL_FORMAT_HINT}"));
    }
    if let Some(user) = user {
        let detail = "user information is not permitted in the URL";
        errors.invalid(path, user, detail);
    }
    let (before, fragment) = behind.split_once('#').unwrap_or((behind, ""));
    if !fragment.is_empty() {
        errors.invalid(path, fragment, "fragments are not permitted in the URL");
    }
    if let Some((_, query)) = before.split_once('?').filter(|(_, query)| !query.is_empty()) {
        errors.invalid(path, query, "query parameters are not permitted in the URL");
    }
}

fn webhook_service(errors: &mut ErrorList, path: &Path<'_>, service: &Value) {
    if text(service, "name").is_empty() {
        errors.required(&path.field("name"), "service name is required");
    }
    if text(service, "namespace").is_empty() {
        errors.required(&path.field("namespace"), "service namespace is required");
    }
    let port = int(service, "port").unwrap_or(443);
    if !(1..=65535).contains(&port) {
        let why = names::port_number(port).join(",");
        errors.invalid(&path.field("port"), port, format!("port is not valid: {why}"));
    }
    let url = text(service, "path");
    if matches!(url, "" | "/") {
        return;
    }
    let place = path.field("path");
    let Some(steps) = url.strip_prefix('/') else {
        return errors.invalid(&place, url, "must start with a '/'");
    };
    let steps: Vec<&str> = steps.strip_suffix('/').unwrap_or(steps).split('/').collect();
    for (index, step) in steps.iter().enumerate() {
        if step.is_empty() {
            errors.invalid(&place, url, format!("segment[{index}] may not be empty"));
            continue;
        }
        for why in names::dns_subdomain(step) {
            errors.invalid(&place, url, format!("segment[{index}]: {why}"));
        }
    }
}

/// Validates match conditions: their names, and that they compile with the available variables.
pub(super) fn conditions(errors: &mut ErrorList, path: &Path<'_>, owner: &Value, known: &Names) {
    let count = len(owner, "matchConditions");
    if count > MAX_CONDITIONS {
        errors.0.push(FieldError::TooMany {
            path: path.to_string(),
            actual: count,
            max: MAX_CONDITIONS,
        });
    }
    let mut seen: Vec<&str> = Vec::new();
    for (index, condition) in items(owner, "matchConditions") {
        let path = path.index(index);
        let name = text(condition, "name");
        let expression = text(condition, "expression");
        if expression.trim().is_empty() {
            errors.required(&path.field("expression"), "");
        } else if let Err(why) = known.compile(expression, &[Type::Bool]) {
            errors.invalid(&path.field("expression"), expression, why);
        }
        if name.is_empty() {
            errors.required(&path.field("name"), "");
        } else if let Some(why) = qualified_name_error(name) {
            errors.invalid(&path.field("name"), name, why);
        }
        if !name.is_empty() && seen.contains(&name) {
            errors.duplicate(&path.field("name"), name);
        }
        seen.push(name);
    }
}

#[cfg(test)]
mod tests {
    use crate::registry::builtin;
    use serde_json::{Value, json};

    fn validation_errors(webhook: Value) -> Vec<String> {
        let group = "admissionregistration.k8s.io";
        let kind = builtin().resource(group, "v1", "mutatingwebhookconfigurations").unwrap();
        let mut object = json!({"metadata": {"name": "x"}, "webhooks": [webhook]});
        kind.strategy.default(&mut object);
        kind.strategy.validate(&object).iter().map(ToString::to_string).collect()
    }

    fn webhook(change: Value) -> Value {
        let mut hook = json!({
            "name": "a.b.c", "admissionReviewVersions": ["v1"], "sideEffects": "None",
            "clientConfig": {"url": "https://a.b/"},
            "rules": [{"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"],
                "resources": ["pods"]}],
        });
        for (key, value) in change.as_object().unwrap() {
            hook[key] = value.clone();
        }
        hook
    }

    #[test]
    fn valid_webhooks_pass_and_invalid_ones_report_the_cause() {
        assert_eq!(validation_errors(webhook(json!({}))), Vec::<String>::new());
        let rule = |key: &str, words: Value| {
            let mut hook = webhook(json!({}));
            hook["rules"][0][key] = words;
            hook
        };
        let unrelated = rule("resources", json!(["bindings/*", "*/bindings"]));
        assert_eq!(validation_errors(unrelated), Vec::<String>::new());
        for (hook, wanted) in [
            (
                webhook(json!({"name": "a.b"})),
                "webhooks[0].name: Invalid value: \"a.b\": should be a domain with at least three segments separated by dots",
            ),
            (
                webhook(json!({"sideEffects": "Some"})),
                "webhooks[0].sideEffects: Unsupported value: \"Some\": supported values: \"None\", \"NoneOnDryRun\"",
            ),
            (
                webhook(json!({"timeoutSeconds": 31})),
                "webhooks[0].timeoutSeconds: Invalid value: 31: the timeout value must be between 1 and 30 seconds",
            ),
            (
                webhook(json!({"clientConfig": {}})),
                "webhooks[0].clientConfig: Required value: exactly one of url or service is required",
            ),
            (
                webhook(json!({"clientConfig": {"url": "http://a.b/"}})),
                "webhooks[0].clientConfig.url: Invalid value: \"http\": 'https' is the only allowed URL scheme; desired format: https://host[/path]",
            ),
            (
                webhook(json!({"admissionReviewVersions": ["v9"]})),
                "webhooks[0].admissionReviewVersions: Invalid value: [\"v9\"]: must include at least one of v1, v1beta1",
            ),
            (
                rule("operations", json!(["*", "CREATE"])),
                "webhooks[0].rules[0].operations: Invalid value: [\"*\",\"CREATE\"]: if '*' is present, must not specify other operations",
            ),
            (
                rule("resources", json!(["*", "pods"])),
                "webhooks[0].rules[0].resources: Invalid value: [\"*\",\"pods\"]: if '*' is present, must not specify other resources without subresources",
            ),
            (
                webhook(json!({"matchConditions": [{"name": "", "expression": "true"}]})),
                "webhooks[0].matchConditions[0].name: Required value",
            ),
        ] {
            assert_eq!(validation_errors(hook), [wanted]);
        }
    }
}
