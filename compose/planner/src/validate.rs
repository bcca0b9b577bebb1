//! Validates planned objects as the API server will, so that a project is not rejected when it is half applied.

use crate::report::Key;
use rkube_api::meta::split_api_version;
use rkube_api::registry;
use rkube_api::schema::{self, FieldValidation};
use serde_json::Value;

/// Rejects `key` for each error in an object that was planned from it, unless the key is already rejected.
pub(crate) fn objects<'a>(objects: impl IntoIterator<Item = &'a Value>, key: &Key) {
    if key.is_rejected() {
        return;
    }
    for object in objects {
        let kind = object["kind"].as_str().unwrap_or_default();
        for error in errors(object) {
            key.reject(format!("Kubernetes rejects the resulting {kind}: {error}"));
        }
    }
}

fn errors(object: &Value) -> Vec<String> {
    let text = |key: &str| object[key].as_str().unwrap_or_default();
    let (group, version) = split_api_version(text("apiVersion"));
    let kind = registry::builtin().kind(group, version, text("kind")).expect("a built-in kind");
    let types = schema::builtin();
    let id = types.id(&kind.type_name).expect("a built-in type");
    let mut object = match schema::check(types, id, object.clone(), FieldValidation::Strict) {
        Ok(decoded) => decoded.value,
        Err(error) => return vec![error.to_string()],
    };
    object["metadata"]["uid"] = "planned".into();
    schema::apply_defaults(types, id, &mut object);
    kind.strategy.default(&mut object);
    kind.strategy.prepare_create(&mut object);
    kind.strategy.identify(&mut object);
    kind.strategy.validate(&object).iter().map(ToString::to_string).collect()
}
