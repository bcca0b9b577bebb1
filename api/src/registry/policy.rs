//! The registry entries of ValidatingAdmissionPolicy, MutatingAdmissionPolicy and their bindings.

use super::access::{child, default_to, get, items, items_mut, len, name_cell, text};
use super::age::age_cell;
use super::builder::{Builder, define};
use super::field::{ErrorList, Path};
use super::webhook::{conditions, rule};
use super::{Kind, Strategy, Target, access, metadata, names};
use crate::cel::admission::Names;
use crate::cel::policy::{compile_mutation, policy_names};
use crate::error::FieldError;
use crate::selector::qualified_name_error;
use jiff::Timestamp;
use k8s_openapi::api::admissionregistration::v1;
use rkube_cel::Type;
use serde_json::{Map, Value, json};

const REASONS: [&str; 4] = ["Forbidden", "Invalid", "RequestEntityTooLarge", "Unauthorized"];

pub(super) fn entries() -> Vec<Kind> {
    let policy =
        |entry: Builder| entry.needs_revision().categories(&["api-extensions"]).generation();
    let binding = |entry: Builder, mutating: bool| {
        let mut columns = vec![("Name", "string", 0), ("PolicyName", "string", 0)];
        columns.extend([("ParamRef", "string", 0), ("Age", "string", 0)]);
        policy(entry).columns(&columns).build(BindingRules { mutating })
    };
    let validating = [
        ("Name", "string", 0),
        ("Validations", "integer", 0),
        ("ParamKind", "string", 0),
        ("Age", "string", 0),
    ];
    let mutating = [
        ("Name", "string", 0),
        ("Mutations", "integer", 0),
        ("ParamKind", "string", 0),
        ("Age", "string", 0),
    ];
    vec![
        policy(define::<v1::ValidatingAdmissionPolicy>())
            .columns(&validating)
            .status_ignoring(&["metadata", "spec"])
            .build(PolicyRules { mutating: false }),
        policy(define::<v1::MutatingAdmissionPolicy>())
            .columns(&mutating)
            .build(PolicyRules { mutating: true }),
        binding(define::<v1::ValidatingAdmissionPolicyBinding>(), false),
        binding(define::<v1::MutatingAdmissionPolicyBinding>(), true),
    ]
}

struct PolicyRules {
    mutating: bool,
}

struct BindingRules {
    mutating: bool,
}

fn default_match(resources: &mut Value) {
    default_to(resources, "matchPolicy", "Equivalent");
    default_to(resources, "namespaceSelector", Map::new());
    default_to(resources, "objectSelector", Map::new());
    for list in ["resourceRules", "excludeResourceRules"] {
        for rule in items_mut(resources, list) {
            default_to(rule, "scope", "*");
        }
    }
}

impl Strategy for PolicyRules {
    fn default(&self, object: &mut Value) {
        let Some(spec) = child(object, "spec") else { return };
        default_to(spec, "failurePolicy", "Fail");
        if self.mutating {
            default_to(spec, "reinvocationPolicy", "Never");
        }
        if let Some(resources) = access::existing(spec, "matchConstraints") {
            default_match(resources);
        }
    }

    fn prepare_create(&self, object: &mut Value) {
        if !self.mutating {
            object["status"] = json!({});
        }
    }

    fn prepare_update(&self, target: Target, new: &mut Value, old: &Value) {
        // The main resource and `/status` each preserve the other's half.
        if !self.mutating {
            let half = if target == Target::Status { "spec" } else { "status" };
            access::carry_over(new, old, half);
        }
    }

    fn validate(&self, object: &Value) -> Vec<FieldError> {
        let mut errors = metadata::validate(object, names::dns_subdomain);
        self.body(&mut errors, object);
        errors.0
    }

    fn validate_update(&self, target: Target, new: &Value, old: &Value) -> Vec<FieldError> {
        let mut errors = metadata::validate_update(new, old);
        if target != Target::Status {
            self.body(&mut errors, new);
        }
        errors.0
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        let spec = &object["spec"];
        let list = if self.mutating { "mutations" } else { "validations" };
        let kind = &spec["paramKind"];
        let param = if kind.is_object() {
            format!("{}/{}", text(kind, "apiVersion"), text(kind, "kind"))
        } else {
            "<unset>".into()
        };
        vec![name_cell(object), len(spec, list).into(), param.into(), age_cell(object, now)]
    }

    fn validate_name(&self, name: &str) -> Option<String> {
        names::first(names::dns_subdomain(name))
    }
}

impl PolicyRules {
    fn body(&self, errors: &mut ErrorList, object: &Value) {
        let root = Path::root("spec");
        let spec = &object["spec"];
        let policy = text(spec, "failurePolicy");
        errors.one_of(&root.field("failurePolicy"), policy, &["Fail", "Ignore"]);
        param_kind(errors, &root.field("paramKind"), spec);
        let path = root.field("matchConstraints");
        match get(spec, "matchConstraints") {
            None => errors.required(&path, ""),
            Some(resources) => {
                match_resources(errors, &path, resources);
                if len(resources, "resourceRules") == 0 {
                    errors.required(&path.field("resourceRules"), "");
                }
            }
        }
        let mut known = policy_names(spec);
        conditions(errors, &root.field("matchConditions"), spec, &known);
        variables(errors, &root.field("variables"), spec, &mut known);
        if self.mutating {
            let policies = ["IfNeeded", "Never"];
            let policy = text(spec, "reinvocationPolicy");
            errors.one_of(&root.field("reinvocationPolicy"), policy, &policies);
            mutations(errors, &root.field("mutations"), spec, known);
            return;
        }
        if len(spec, "validations") == 0 && len(spec, "auditAnnotations") == 0 {
            let detail = "validations or auditAnnotations must contain at least one item";
            errors.required(&root.field("validations"), detail);
            errors.required(&root.field("auditAnnotations"), detail);
        }
        for (i, validation) in items(spec, "validations") {
            check_validation(errors, &root.field("validations").index(i), validation, &known);
        }
        annotations(errors, &root.field("auditAnnotations"), object, &known);
    }
}

fn param_kind(errors: &mut ErrorList, path: &Path<'_>, spec: &Value) {
    let Some(kind) = get(spec, "paramKind") else { return };
    let version = text(kind, "apiVersion");
    if version.is_empty() {
        errors.required(&path.field("apiVersion"), "");
    } else if version.split('/').count() > 2 {
        let detail = format!("unexpected GroupVersion string: {version}");
        errors.invalid(&path.field("apiVersion"), version, detail);
    }
    let name = text(kind, "kind");
    if name.is_empty() {
        errors.required(&path.field("kind"), "");
    } else {
        let wrong = names::dns_label(&name.to_lowercase());
        let wrong: Vec<String> = wrong
            .into_iter()
            .map(|why| format!("may have mixed case, but should otherwise match: {why}"))
            .collect();
        errors.each(&path.field("kind"), name, wrong);
    }
}

fn match_resources(errors: &mut ErrorList, path: &Path<'_>, resources: &Value) {
    errors.one_of(
        &path.field("matchPolicy"),
        text(resources, "matchPolicy"),
        &["Equivalent", "Exact"],
    );
    for selector in ["namespaceSelector", "objectSelector"] {
        if let Some(value) = get(resources, selector) {
            metadata::label_selector(errors, &path.field(selector), value);
        }
    }
    for list in ["resourceRules", "excludeResourceRules"] {
        for (i, item) in items(resources, list) {
            rule(errors, &path.field(list).index(i), item);
        }
    }
}

/// Checks that an expression is present and compiles.
fn expression(
    errors: &mut ErrorList,
    path: &Path<'_>,
    (text, missing): (&str, &str),
    compiled: impl FnOnce(&str) -> Option<String>,
) {
    if text.trim().is_empty() {
        errors.required(path, missing);
    } else if let Some(why) = compiled(text) {
        errors.invalid(path, text, why);
    }
}

fn is_identifier(name: &str) -> bool {
    name.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
        && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
}

fn variables(errors: &mut ErrorList, path: &Path<'_>, spec: &Value, known: &mut Names) {
    let mut seen: Vec<&str> = Vec::new();
    let mut pairs = Vec::new();
    for (i, variable) in items(spec, "variables") {
        let path = path.index(i);
        let name = text(variable, "name");
        if name.is_empty() {
            errors.required(&path.field("name"), "name is not specified");
        } else if !is_identifier(name) {
            errors.invalid(&path.field("name"), name, "name is not a valid CEL identifier");
        }
        if seen.contains(&name) {
            errors.duplicate(&path.field("name"), name);
        }
        seen.push(name);
        pairs.push((name.to_owned(), text(variable, "expression").to_owned()));
    }
    for (i, (_, program)) in known.declare(&pairs).into_iter().enumerate() {
        let given = (pairs[i].1.as_str(), "expression is not specified");
        expression(errors, &path.index(i).field("expression"), given, |_| program.err());
    }
}

fn check_validation(errors: &mut ErrorList, path: &Path<'_>, validation: &Value, known: &Names) {
    let given = (text(validation, "expression"), "expression is not specified");
    expression(errors, &path.field("expression"), given, |text| {
        known.compile(text, &[Type::Bool]).err()
    });
    let message = text(validation, "message");
    if !message.is_empty() && message.trim().is_empty() {
        let detail = "message must be non-empty if specified";
        errors.invalid(&path.field("message"), message, detail);
    } else if message.trim().contains('\n') {
        let detail = "message must not contain line breaks";
        errors.invalid(&path.field("message"), message, detail);
    } else if message.is_empty() && given.0.trim().contains('\n') {
        let detail = "message must be specified if expression contains line breaks";
        errors.required(&path.field("message"), detail);
    }
    let message = text(validation, "messageExpression");
    if !message.is_empty() {
        let missing = "messageExpression must be non-empty if specified";
        expression(errors, &path.field("messageExpression"), (message, missing), |text| {
            known.compile(text, &[Type::String]).err()
        });
    }
    let reason = text(validation, "reason");
    if !reason.is_empty() && !REASONS.contains(&reason) {
        errors.not_supported(&path.field("reason"), reason, &REASONS);
    }
}

fn annotations(errors: &mut ErrorList, path: &Path<'_>, object: &Value, known: &Names) {
    let mut seen: Vec<&str> = Vec::new();
    for (i, annotation) in items(&object["spec"], "auditAnnotations") {
        let path = path.index(i);
        let key = text(annotation, "key");
        let whole = format!("{}/{key}", text(&object["metadata"], "name"));
        if key.is_empty() {
            errors.required(&path.field("key"), "");
        } else if let Some(why) = qualified_name_error(&whole) {
            let detail = format!("Audit annotation key must be a qualified name: {why}");
            errors.invalid(&path.field("key"), key, detail);
        }
        if seen.contains(&key) {
            errors.duplicate(&path.field("key"), key);
        }
        seen.push(key);
        let given = (text(annotation, "valueExpression"), "valueExpression is not specified");
        expression(errors, &path.field("valueExpression"), given, |text| {
            known.compile(text, &[Type::String, Type::Null]).err()
        });
    }
}

fn mutations(errors: &mut ErrorList, path: &Path<'_>, spec: &Value, mut known: Names) {
    known.constructors = true;
    if len(spec, "mutations") == 0 {
        errors.required(path, "mutations must contain at least one item");
    }
    for (i, mutation) in items(spec, "mutations") {
        let path = path.index(i);
        let (own, other) = match text(mutation, "patchType") {
            "ApplyConfiguration" => ("applyConfiguration", "jsonPatch"),
            "JSONPatch" => ("jsonPatch", "applyConfiguration"),
            "" => {
                errors.required(&path.field("patchType"), "");
                continue;
            }
            unknown => {
                let supported = ["ApplyConfiguration", "JSONPatch"];
                errors.not_supported(&path.field("patchType"), unknown, &supported);
                continue;
            }
        };
        if get(mutation, other).is_some() {
            let detail =
                format!("must not be specified when patchType is {}", text(mutation, "patchType"));
            errors.forbidden(&path.field(other), detail);
        }
        match get(mutation, own) {
            None => {
                let patch = text(mutation, "patchType");
                let detail = format!("must be specified when patchType is {patch}");
                errors.required(&path.field(own), &detail);
            }
            Some(patch) => {
                let given = (text(patch, "expression"), "expression is not specified");
                expression(errors, &path.field(own).field("expression"), given, |_| {
                    compile_mutation(&known, mutation).err()
                });
            }
        }
    }
}

impl Strategy for BindingRules {
    fn default(&self, object: &mut Value) {
        let Some(spec) = child(object, "spec") else { return };
        if let Some(resources) = access::existing(spec, "matchResources") {
            default_match(resources);
        }
    }

    fn validate(&self, object: &Value) -> Vec<FieldError> {
        let mut errors = metadata::validate(object, names::dns_subdomain);
        self.body(&mut errors, object);
        errors.0
    }

    fn validate_update(&self, _target: Target, new: &Value, old: &Value) -> Vec<FieldError> {
        let mut errors = metadata::validate_update(new, old);
        self.body(&mut errors, new);
        errors.0
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        let spec = &object["spec"];
        let param = &spec["paramRef"];
        let param = match (param.is_object(), text(param, "namespace"), text(param, "name")) {
            (false, ..) => "<unset>".to_owned(),
            (true, "", "") => "*".to_owned(),
            (true, "", name) => name.to_owned(),
            (true, namespace, "") => format!("{namespace}/*"),
            (true, namespace, name) => format!("{namespace}/{name}"),
        };
        let policy = text(spec, "policyName");
        vec![name_cell(object), policy.into(), param.into(), age_cell(object, now)]
    }

    fn validate_name(&self, name: &str) -> Option<String> {
        names::first(names::dns_subdomain(name))
    }
}

impl BindingRules {
    fn body(&self, errors: &mut ErrorList, object: &Value) {
        let root = Path::root("spec");
        let spec = &object["spec"];
        let policy = text(spec, "policyName");
        let path = root.field("policyName");
        match policy {
            "" => errors.required(&path, ""),
            name => errors.each(&path, name, names::dns_subdomain(name)),
        }
        param_ref(errors, &root.field("paramRef"), spec);
        if let Some(resources) = get(spec, "matchResources") {
            match_resources(errors, &root.field("matchResources"), resources);
        }
        if !self.mutating {
            actions(errors, &root.field("validationActions"), spec);
        }
    }
}

fn param_ref(errors: &mut ErrorList, path: &Path<'_>, spec: &Value) {
    let Some(param) = get(spec, "paramRef") else { return };
    let name = text(param, "name");
    let selector = get(param, "selector");
    let detail = "name and selector are mutually exclusive";
    match (name, selector) {
        ("", None) => errors.required(path, "one of name or selector must be specified"),
        ("", Some(selector)) => {
            metadata::label_selector(errors, &path.field("selector"), selector);
        }
        (_, Some(_)) => {
            errors.forbidden(&path.field("name"), detail);
            errors.forbidden(&path.field("selector"), detail);
        }
        (_, None) => {}
    }
    let path = path.field("parameterNotFoundAction");
    match text(param, "parameterNotFoundAction") {
        "" => errors.required(&path, ""),
        action => errors.one_of(&path, action, &["Allow", "Deny"]),
    }
}

fn actions(errors: &mut ErrorList, path: &Path<'_>, spec: &Value) {
    let given: Vec<&str> =
        items(spec, "validationActions").filter_map(|(_, a)| a.as_str()).collect();
    if given.is_empty() {
        return errors.required(path, "at least one validation action is required");
    }
    for (i, action) in given.iter().enumerate() {
        if !["Audit", "Deny", "Warn"].contains(action) {
            errors.not_supported(&path.index(i), action, &["Audit", "Deny", "Warn"]);
        }
        if given[..i].contains(action) {
            errors.duplicate(&path.index(i), *action);
        }
    }
    if given.contains(&"Deny") && given.contains(&"Warn") {
        let detail = "must not contain both Deny and Warn (repeating the same validation failure information in the API response and headers serves no purpose)";
        let shown: Vec<Value> = given.iter().map(|a| (*a).into()).collect();
        errors.invalid(path, shown, detail);
    }
}

#[cfg(test)]
mod tests {
    use crate::registry::builtin;
    use serde_json::{Value, json};

    fn validation_errors(plural: &str, spec: Value) -> Vec<String> {
        let kind = builtin().resource("admissionregistration.k8s.io", "v1", plural).unwrap();
        let mut object = json!({"metadata": {"name": "p"}, "spec": spec});
        kind.strategy.default(&mut object);
        kind.strategy.validate(&object).iter().map(ToString::to_string).collect()
    }

    fn policy(change: Value) -> Vec<String> {
        let mut spec = json!({
            "matchConstraints": {"resourceRules": [{"apiGroups": [""], "apiVersions": ["v1"],
                "operations": ["CREATE"], "resources": ["pods"]}]},
            "validations": [{"expression": "true"}],
        });
        for (key, value) in change.as_object().unwrap() {
            spec[key] = value.clone();
        }
        validation_errors("validatingadmissionpolicies", spec)
    }

    #[test]
    fn validating_policy_is_validated() {
        assert_eq!(policy(json!({})), Vec::<String>::new());
        let fine = json!({"variables": [{"name": "n", "expression": "object.x"},
            {"name": "m", "expression": "variables.n + 1"}],
            "validations": [{"expression": "variables.m > 1 && request.operation == 'CREATE'",
                "messageExpression": "'no ' + string(variables.m)", "reason": "Forbidden"}]});
        assert_eq!(policy(fine), Vec::<String>::new());
        for (change, words) in [
            (
                json!({"validations": [{"expression": "object.x +"}]}),
                "spec.validations[0].expression: Invalid value: \"object.x +\": compilation failed: ERROR: <input>:1:11: Syntax error",
            ),
            (json!({"validations": [{"expression": "1"}]}), "must evaluate to bool"),
            (
                json!({"validations": [{"expression": "params.x"}]}),
                "undeclared reference to 'params'",
            ),
            (json!({"validations": [{"expression": "variables.x"}]}), "undefined field 'x'"),
            (json!({"validations": [{"expression": "request.x"}]}), "undefined field 'x'"),
            (json!({"validations": []}), "spec.validations: Required value"),
            (json!({"matchConstraints": null}), "spec.matchConstraints: Required value"),
            (
                json!({"variables": [{"name": "a-b", "expression": "1"}]}),
                "spec.variables[0].name: Invalid value: \"a-b\": name is not a valid CEL identifier",
            ),
            (
                json!({"matchConditions": [{"name": "a", "expression": "1"}]}),
                "spec.matchConditions[0].expression: Invalid value: \"1\": must evaluate to bool",
            ),
            (
                json!({"auditAnnotations": [{"key": "a", "valueExpression": "1"}]}),
                "spec.auditAnnotations[0].valueExpression: Invalid value",
            ),
            (json!({"paramKind": {"kind": "X"}}), "spec.paramKind.apiVersion: Required value"),
        ] {
            let found = policy(change.clone());
            assert!(found.first().is_some_and(|f| f.contains(words)), "{change}: {found:?}");
        }
    }

    #[test]
    fn mutations_and_bindings_are_validated() {
        let mutation = |mutation: Value| {
            validation_errors(
                "mutatingadmissionpolicies",
                json!({
                    "matchConstraints": {"resourceRules": [{"apiGroups": [""], "apiVersions": ["v1"],
                        "operations": ["CREATE"], "resources": ["pods"]}]},
                    "mutations": [mutation],
                }),
            )
        };
        let apply = |text: &str| {
            mutation(
                json!({"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": text}}),
            )
        };
        assert_eq!(apply("Object{spec: Object.spec{replicas: 3}}"), Vec::<String>::new());
        assert!(apply("1")[0].contains("must evaluate to Object"));
        let patch = |text: &str| {
            mutation(json!({"patchType": "JSONPatch", "jsonPatch": {"expression": text}}))
        };
        let good = "[JSONPatch{op: 'add', path: '/metadata/labels/' + jsonpatch.escapeKey('a/b'), value: 'c'}]";
        assert_eq!(patch(good), Vec::<String>::new());
        assert!(patch("[JSONPatch{no: 1}]")[0].contains("undefined field 'no'"));
        let binding = |spec: Value| validation_errors("validatingadmissionpolicybindings", spec);
        assert!(binding(json!({"policyName": "p", "validationActions": ["Deny"]})).is_empty());
        assert!(
            binding(json!({"policyName": "p", "validationActions": ["Deny", "Warn"]}))[0]
                .contains("must not contain both")
        );
        assert!(
            binding(json!({"policyName": "p"}))[0].contains("spec.validationActions: Required")
        );
    }
}
