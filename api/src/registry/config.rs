//! The registry entries of ConfigMap, Secret and ServiceAccount.

use super::access::{fields, flag, get, name_cell, remove, text};
use super::age::age_cell;
use super::builder::define;
use super::field::{ErrorList, Path};
use super::print::entries as count;
use super::{Kind, Strategy, Target, access, metadata, names};
use crate::error::FieldError;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ConfigMap, Secret, ServiceAccount};
use serde_json::Value;

/// The maximum total size of the values of a ConfigMap or Secret.
const MAX_BYTES: usize = 1024 * 1024;
const IMMUTABLE: &str = "field is immutable when `immutable` is set";
const REDACTED: &str = "<secret contents redacted>";

pub(super) fn entries() -> Vec<Kind> {
    vec![config_map(), secret(), service_account()]
}

fn config_map() -> Kind {
    define::<ConfigMap>()
        .short_names(&["cm"])
        .columns(&[("Name", "string", 0), ("Data", "string", 0), ("Age", "string", 0)])
        .build(ConfigMapRules)
}

fn secret() -> Kind {
    define::<Secret>()
        .columns(&[
            ("Name", "string", 0),
            ("Type", "string", 0),
            ("Data", "string", 0),
            ("Age", "string", 0),
        ])
        .selectable(&["type"])
        .build(SecretRules)
}

fn service_account() -> Kind {
    define::<ServiceAccount>()
        .returns_deleted_object()
        .short_names(&["sa"])
        .columns(&[("Name", "string", 0), ("Age", "string", 0)])
        .subresource_of("token", &["create"], ("authentication.k8s.io", "v1", "TokenRequest"))
        .build(ServiceAccountRules)
}

/// Rejects changes to these fields of an object with `immutable: true`.
fn frozen(errors: &mut ErrorList, new: &Value, old: &Value, keys: &[&'static str]) {
    if !flag(old, "immutable") {
        return;
    }
    if !flag(new, "immutable") {
        errors.forbidden(&Path::root("immutable"), IMMUTABLE);
    }
    for key in keys {
        if !access::same_field(new, old, key) {
            errors.forbidden(&Path::root(key), IMMUTABLE);
        }
    }
}

/// The decoded size of base64 text.
fn decoded_len(text: &str) -> usize {
    (text.len() / 4 * 3).saturating_sub(text.bytes().rev().take_while(|b| *b == b'=').count())
}

struct ConfigMapRules;

impl ConfigMapRules {
    fn body(errors: &mut ErrorList, object: &Value) {
        let mut bytes = 0;
        let binary = object.get("binaryData");
        let data_path = Path::root("data");
        let binary_path = Path::root("binaryData");
        for (key, value) in object.get("data").into_iter().flat_map(fields) {
            errors.each(&data_path.key(key), key, names::config_key(key));
            if binary.is_some_and(|b| b.get(key).is_some()) {
                let detail = "duplicate of key present in binaryData";
                errors.invalid(&data_path.key(key), key.as_str(), detail);
            }
            bytes += value.as_str().map_or(0, str::len);
        }
        for (key, value) in binary.into_iter().flat_map(fields) {
            errors.each(&binary_path.key(key), key, names::config_key(key));
            bytes += value.as_str().map_or(0, decoded_len);
        }
        if bytes > MAX_BYTES {
            // Upstream uses this path for the whole object.
            errors.too_long(&Path::root("[]"), MAX_BYTES);
        }
    }
}

impl Strategy for ConfigMapRules {
    fn validate(&self, object: &Value) -> Vec<FieldError> {
        let mut errors = metadata::validate(object, names::dns_subdomain);
        Self::body(&mut errors, object);
        errors.0
    }

    fn validate_update(&self, _target: Target, new: &Value, old: &Value) -> Vec<FieldError> {
        let mut errors = metadata::validate_update(new, old);
        frozen(&mut errors, new, old, &["data", "binaryData"]);
        Self::body(&mut errors, new);
        errors.0
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        let entries = count(object, &["data", "binaryData"]);
        vec![name_cell(object), entries, age_cell(object, now)]
    }

    fn validate_name(&self, name: &str) -> Option<String> {
        names::first(names::dns_subdomain(name))
    }
}

struct SecretRules;

impl SecretRules {
    fn body(errors: &mut ErrorList, object: &Value) {
        let path = Path::root("data");
        let mut bytes = 0;
        for (key, value) in object.get("data").into_iter().flat_map(fields) {
            errors.each(&path.key(key), key, names::config_key(key));
            bytes += value.as_str().map_or(0, decoded_len);
        }
        if bytes > MAX_BYTES {
            errors.too_long(&path, MAX_BYTES);
        }
        Self::of_type(errors, object);
    }

    /// Checks the keys that the Secret's type requires.
    fn of_type(errors: &mut ErrorList, object: &Value) {
        let none = Value::Null;
        let data = object.get("data").unwrap_or(&none);
        let path = Path::root("data");
        // Upstream's paths for these two types contain a literal `%s`.
        let odd = Path::root("data[%s]");
        match text(object, "type") {
            "kubernetes.io/service-account-token" => service_account_name(errors, object),
            "kubernetes.io/dockercfg" => docker_config(errors, data, ".dockercfg"),
            "kubernetes.io/dockerconfigjson" => docker_config(errors, data, ".dockerconfigjson"),
            "kubernetes.io/basic-auth"
                if data.get("username").is_none() && data.get("password").is_none() =>
            {
                errors.required(&odd.key("username"), "");
                errors.required(&odd.key("password"), "");
            }
            "kubernetes.io/ssh-auth" if text(data, "ssh-privatekey").is_empty() => {
                errors.required(&odd.key("ssh-privatekey"), "");
            }
            "kubernetes.io/tls" => {
                for key in ["tls.crt", "tls.key"] {
                    if data.get(key).is_none() {
                        errors.required(&path.key(key), "");
                    }
                }
            }
            _ => {}
        }
    }
}

fn service_account_name(errors: &mut ErrorList, object: &Value) {
    const ACCOUNT_NAME_ANNOTATION: &str = "kubernetes.io/service-account.name";
    let annotations = object.get("metadata").and_then(|m| get(m, "annotations"));
    if annotations.is_none_or(|a| text(a, ACCOUNT_NAME_ANNOTATION).is_empty()) {
        let root = Path::root("metadata");
        let path = root.field("annotations");
        errors.required(&path.key(ACCOUNT_NAME_ANNOTATION), "");
    }
}

fn docker_config(errors: &mut ErrorList, data: &Value, key: &str) {
    let root = Path::root("data");
    let path = root.key(key);
    let Some(encoded) = data.get(key).and_then(Value::as_str) else {
        return errors.required(&path, "");
    };
    let bytes = STANDARD.decode(encoded).unwrap_or_default();
    if let Err(error) = serde_json::from_slice::<serde_json::Map<String, Value>>(&bytes) {
        errors.invalid(&path, REDACTED, error.to_string());
    }
}

impl Strategy for SecretRules {
    fn default(&self, object: &mut Value) {
        if let Some(Value::Object(plain)) = remove(object, "stringData")
            && let Some(data) = access::child(object, "data")
        {
            for (key, value) in plain {
                data[key.as_str()] = STANDARD.encode(value.as_str().unwrap_or("")).into();
            }
        }
        access::default_to(object, "type", "Opaque");
    }

    fn validate(&self, object: &Value) -> Vec<FieldError> {
        let mut errors = metadata::validate(object, names::dns_subdomain);
        Self::body(&mut errors, object);
        errors.0
    }

    fn validate_update(&self, _target: Target, new: &Value, old: &Value) -> Vec<FieldError> {
        let mut errors = metadata::validate_update(new, old);
        errors.immutable(&Path::root("type"), get(new, "type"), get(old, "type"));
        frozen(&mut errors, new, old, &["data"]);
        Self::body(&mut errors, new);
        errors.0
    }

    fn selectable_values(&self, object: &Value) -> Vec<String> {
        vec![text(object, "type").into()]
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        vec![
            name_cell(object),
            text(object, "type").into(),
            count(object, &["data"]),
            age_cell(object, now),
        ]
    }

    fn validate_name(&self, name: &str) -> Option<String> {
        names::first(names::dns_subdomain(name))
    }
}

struct ServiceAccountRules;

impl Strategy for ServiceAccountRules {
    fn validate(&self, object: &Value) -> Vec<FieldError> {
        metadata::validate(object, names::dns_subdomain).0
    }

    fn validate_update(&self, _target: Target, new: &Value, old: &Value) -> Vec<FieldError> {
        metadata::validate_update(new, old).0
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        vec![name_cell(object), age_cell(object, now)]
    }

    fn validate_name(&self, name: &str) -> Option<String> {
        names::first(names::dns_subdomain(name))
    }
}
