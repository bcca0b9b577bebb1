//! CertificateSigningRequests. The server records the requester; approvers and signers write through separate
//! subresources.

use super::access::{carry_over, int, items, len, name_cell, remove, text};
use super::age::{age_cell, human_duration};
use super::builder::define;
use super::field::{ErrorList, Path};
use super::{Kind, Strategy, Target, metadata, names};
use crate::error::FieldError;
use jiff::Timestamp;
use k8s_openapi::api::certificates::v1::CertificateSigningRequest;
use serde_json::{Value, json};

/// The API group of CertificateSigningRequests.
pub const CERTIFICATES: &str = "certificates.k8s.io";
const LEGACY_SIGNER: &str = "kubernetes.io/legacy-unknown";
const MIN_EXPIRATION_SECONDS: i64 = 600;
/// Conditions that cannot be removed once set.
const PERMANENT_CONDITIONS: [&str; 3] = ["Approved", "Denied", "Failed"];
const USAGES: [&str; 23] = [
    "any",
    "cert sign",
    "client auth",
    "code signing",
    "content commitment",
    "crl sign",
    "data encipherment",
    "decipher only",
    "digital signature",
    "email protection",
    "encipher only",
    "ipsec end system",
    "ipsec tunnel",
    "ipsec user",
    "key agreement",
    "key encipherment",
    "microsoft sgc",
    "netscape sgc",
    "ocsp signing",
    "s/mime",
    "server auth",
    "signing",
    "timestamping",
];

pub(super) fn entries() -> Vec<Kind> {
    vec![
        define::<CertificateSigningRequest>()
            .short_names(&["csr"])
            .columns(&[
                ("Name", "string", 0),
                ("Age", "string", 0),
                ("SignerName", "string", 0),
                ("Requestor", "string", 0),
                ("RequestedDuration", "string", 0),
                ("Condition", "string", 0),
            ])
            .selectable(&["spec.signerName"])
            .status_ignoring(&["spec", "status.conditions"])
            .write_once()
            .subresource("approval", &["get", "patch", "update"])
            .build(Rules),
    ]
}

struct Rules;

fn conditions<'a>(object: &'a Value, kind: &'a str) -> impl Iterator<Item = &'a Value> {
    let list = object.get("status").map(|s| items(s, "conditions")).into_iter().flatten();
    list.map(|(_, c)| c).filter(move |c| text(c, "type") == kind)
}

fn has(object: &Value, kind: &str) -> bool {
    conditions(object, kind).next().is_some()
}

fn body(errors: &mut ErrorList, object: &Value) {
    let none = Value::Null;
    let spec = object.get("spec").unwrap_or(&none);
    let root = Path::root("spec");
    if text(spec, "request").is_empty() {
        errors.required(&root.field("request"), "");
    }
    let usages = root.field("usages");
    if len(spec, "usages") == 0 {
        errors.required(&usages, "");
    }
    let mut seen: Vec<&str> = Vec::new();
    for (index, usage) in items(spec, "usages") {
        let usage = usage.as_str().unwrap_or("");
        if !USAGES.contains(&usage) {
            errors.not_supported(&usages.index(index), usage, &USAGES);
        }
        if seen.contains(&usage) {
            errors.duplicate(&usages.index(index), usage);
        }
        seen.push(usage);
    }
    signer(errors, &root.field("signerName"), text(spec, "signerName"));
    if let Some(seconds) = int(spec, "expirationSeconds").filter(|s| *s < MIN_EXPIRATION_SECONDS) {
        let detail = "may not specify a duration less than 600 seconds (10 minutes)";
        errors.invalid(&root.field("expirationSeconds"), seconds, detail);
    }
}

/// Validates a signer name.
pub(super) fn signer(errors: &mut ErrorList, path: &Path<'_>, name: &str) {
    if name.is_empty() {
        return errors.required(path, "");
    }
    let parts: Vec<&str> = name.split('/').collect();
    let [domain, rest] = parts[..] else {
        let detail =
            "must be a fully qualified domain and path of the form 'example.com/signer-name'";
        return errors.invalid(path, name, detail);
    };
    for message in names::dns_subdomain(domain) {
        errors.invalid(path, domain, format!("validating label {domain:?}: {message}"));
    }
    if !domain.contains('.') {
        errors.invalid(
            path,
            domain,
            "should be a domain with at least two segments separated by dots",
        );
    }
    for message in names::dns_subdomain(rest) {
        errors.invalid(path, rest, format!("validating label {rest:?}: {message}"));
    }
}

/// Validates an update of the conditions and the certificate.
fn validate_status_update(errors: &mut ErrorList, new: &Value, old: &Value) {
    let root = Path::root("status");
    let path = root.field("conditions");
    for kind in PERMANENT_CONDITIONS.into_iter().filter(|kind| has(old, kind) && !has(new, kind)) {
        errors.forbidden(&path, format!("updates may not remove a condition of type {kind:?}"));
    }
    if has(new, "Approved") && has(new, "Denied") {
        let detail = "Approved and Denied conditions are mutually exclusive";
        errors.invalid(&path, "Denied", detail);
    }
    let status = |v: &Value| v.get("status").cloned().unwrap_or_default();
    for (index, condition) in items(&status(new), "conditions") {
        let path = path.index(index);
        match (text(condition, "type"), text(condition, "status")) {
            ("", _) => errors.required(&path.field("type"), ""),
            (_, "") => errors.required(&path.field("status"), ""),
            (kind, "True") if PERMANENT_CONDITIONS.contains(&kind) => {}
            (kind, other) if PERMANENT_CONDITIONS.contains(&kind) => {
                errors.not_supported(&path.field("status"), other, &["True"]);
            }
            (_, other) => {
                errors.one_of(&path.field("status"), other, &["True", "False", "Unknown"]);
            }
        }
    }
    let had = status(old);
    let has = status(new);
    if !text(&had, "certificate").is_empty()
        && text(&had, "certificate") != text(&has, "certificate")
    {
        let detail = "updates may not change certificate content once it is set";
        errors.forbidden(&root.field("certificate"), detail);
    }
}

impl Strategy for Rules {
    fn prepare_create(&self, object: &mut Value) {
        object["status"] = serde_json::Map::new().into();
        // The server sets the requester's identity.
        if let Some(spec) = object.get_mut("spec") {
            for key in ["username", "uid", "groups", "extra"] {
                remove(spec, key);
            }
        }
    }

    fn prepare_update(&self, target: Target, new: &mut Value, old: &Value) {
        carry_over(new, old, "spec");
        match target {
            Target::Approval => {
                let sent = new["status"]["conditions"].clone();
                carry_over(new, old, "status");
                // Only the signer may set `Failed`.
                let failed = |v: &Value| text(v, "type") == "Failed";
                let mut all: Vec<Value> = conditions(old, "Failed").cloned().collect();
                let sent = sent.as_array().into_iter().flatten();
                all.extend(sent.filter(|c| !failed(c)).cloned());
                new["status"]["conditions"] = json!(all);
            }
            Target::Status => {
                // Only the approver may set `Approved` or `Denied`.
                let decided = |v: &Value| matches!(text(v, "type"), "Approved" | "Denied");
                let kept = |v: &Value, keep: bool| -> Vec<Value> {
                    let none = Value::Null;
                    let status = v.get("status").unwrap_or(&none);
                    let list = items(status, "conditions").map(|(_, c)| c);
                    list.filter(|c| decided(c) == keep).cloned().collect()
                };
                let mut all = kept(old, true);
                all.extend(kept(new, false));
                if !all.is_empty() {
                    new["status"]["conditions"] = json!(all);
                }
            }
            _ => carry_over(new, old, "status"),
        }
    }

    fn validate(&self, object: &Value) -> Vec<FieldError> {
        let mut errors = metadata::validate(object, names::path_segment);
        body(&mut errors, object);
        let spec = object.get("spec").cloned().unwrap_or_default();
        if text(&spec, "signerName") == LEGACY_SIGNER {
            let root = Path::root("spec");
            let detail = "the legacy signerName is not allowed via this API version";
            errors.invalid(&root.field("signerName"), LEGACY_SIGNER, detail);
        }
        errors.0
    }

    fn validate_update(&self, _target: Target, new: &Value, old: &Value) -> Vec<FieldError> {
        let mut errors = metadata::validate_update(new, old);
        body(&mut errors, new);
        validate_status_update(&mut errors, new, old);
        errors.0
    }

    fn selectable_values(&self, object: &Value) -> Vec<String> {
        vec![object.get("spec").map_or("", |s| text(s, "signerName")).into()]
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        let spec = object.get("spec").cloned().unwrap_or_default();
        let duration = int(&spec, "expirationSeconds").map_or("<none>".into(), human_duration);
        vec![
            name_cell(object),
            age_cell(object, now),
            text(&spec, "signerName").into(),
            text(&spec, "username").into(),
            duration.into(),
            condition_cell(object).into(),
        ]
    }

    fn validate_name(&self, name: &str) -> Option<String> {
        names::first(names::path_segment(name))
    }
}

fn condition_cell(object: &Value) -> String {
    let word = match (has(object, "Denied"), has(object, "Approved")) {
        (true, _) => "Denied",
        (_, true) => "Approved",
        _ => "Pending",
    };
    let issued = object.get("status").is_some_and(|s| !text(s, "certificate").is_empty());
    let failed = if has(object, "Failed") { ",Failed" } else { "" };
    format!("{word}{failed}{}", if issued { ",Issued" } else { "" })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request() -> Value {
        json!({"metadata": {"name": "a:b"}, "spec": {"request": "Zm9v", "usages": ["client auth"],
            "signerName": "kubernetes.io/kube-apiserver-client", "username": "jane"}})
    }

    fn condition(kind: &str) -> Value {
        json!({"type": kind, "status": "True"})
    }

    #[test]
    fn spec_is_validated() {
        let cases = [
            ("signerName", json!("kubernetes.io/kube-apiserver-client"), ""),
            ("signerName", json!("plain"), "must be a fully qualified domain"),
            ("signerName", json!("domain/x"), "at least two segments"),
            ("signerName", json!(LEGACY_SIGNER), "the legacy signerName is not allowed"),
            ("usages", json!([]), "spec.usages: Required value"),
            ("usages", json!(["x"]), "spec.usages[0]: Unsupported value"),
            ("usages", json!(["any", "any"]), "spec.usages[1]: Duplicate value"),
            ("expirationSeconds", json!(599), "may not specify a duration less than 600"),
        ];
        for (key, value, expected) in cases {
            let mut object = request();
            object["spec"][key] = value.clone();
            let found: Vec<String> =
                Rules.validate(&object).iter().map(ToString::to_string).collect();
            let fits = found.iter().any(|f| f.contains(expected));
            assert!(if expected.is_empty() { found.is_empty() } else { fits }, "{value} {found:?}");
        }
    }

    #[test]
    fn each_subresource_writes_only_its_fields() {
        let mut new = request();
        Rules.prepare_create(&mut new);
        assert_eq!(new["spec"]["username"], Value::Null);
        let old = request();
        let change = |target, conditions: Value| {
            let mut new = old.clone();
            new["spec"]["username"] = "admin".into();
            new["status"] = json!({"certificate": "eA==", "conditions": conditions});
            Rules.prepare_update(target, &mut new, &old);
            assert_eq!(new["spec"], old["spec"]);
            new
        };
        let approved = json!([condition("Approved"), condition("Failed")]);
        assert!(change(Target::Main, approved.clone())["status"].is_null());
        let by_approver = change(Target::Approval, approved.clone());
        assert_eq!(by_approver["status"], json!({"conditions": [condition("Approved")]}));
        let by_signer = change(Target::Status, approved);
        assert_eq!(by_signer["status"]["conditions"], json!([condition("Failed")]));
        assert_eq!(condition_cell(&by_approver), "Approved");
        assert_eq!(condition_cell(&by_signer), "Pending,Failed,Issued");
        let both = json!({"status": {"conditions": [condition("Approved"), condition("Denied")]}});
        let mut errors = ErrorList::default();
        validate_status_update(&mut errors, &both, &by_signer);
        assert_eq!(errors.0.len(), 3, "{:?}", errors.0);
    }
}
