//! Finds the quantities, times, durations and base64 texts that make a server reject an object. As in upstream, the
//! server's message does not name their fields.

use super::scalar::normalize;
use super::validate::join;
use super::{FieldType, Scalar, Schema, builtin};
use crate::meta::split_api_version;
use crate::object::text;
use crate::quantity::Quantity;
use serde_json::Value;

/// A text that is not valid for the type of its field.
#[derive(Debug, PartialEq, Eq)]
pub struct Malformed {
    /// For example `spec.containers[0].resources.limits.memory`.
    pub path: String,
    /// What the server reports.
    pub error: String,
    /// What to write instead. It does not quote base64, which may be a secret.
    pub advice: String,
}

/// Examines an object of a built-in kind.
pub fn find(object: &Value) -> Vec<Malformed> {
    let (group, version) = split_api_version(text(&object["apiVersion"]));
    let schema = builtin();
    let mut found = Vec::new();
    if let Some(id) = schema.id_of_kind(group, version, text(&object["kind"])) {
        examine(schema, &FieldType::Struct(id), object, "", &mut found);
    }
    found
}

fn examine(schema: &Schema, ty: &FieldType, value: &Value, path: &str, found: &mut Vec<Malformed>) {
    match (ty, value) {
        (FieldType::Struct(id), Value::Object(members)) => {
            for (name, field) in schema.get(*id).fields.iter() {
                if let Some(member) = members.get(name) {
                    examine(schema, &field.ty, member, &join(path, name), found);
                }
            }
        }
        (FieldType::Map { value: ty, .. }, Value::Object(members)) => {
            for (key, member) in members {
                examine(schema, ty, member, &join(path, key), found);
            }
        }
        (FieldType::List { item: ty, .. }, Value::Array(items)) => {
            for (index, item) in items.iter().enumerate() {
                examine(schema, ty, item, &format!("{path}[{index}]"), found);
            }
        }
        (FieldType::Scalar(scalar), Value::String(text)) => {
            if let Err(error) = normalize(*scalar, text) {
                found.push(Malformed { path: path.into(), error, advice: advice(*scalar, text) });
            }
        }
        _ => {}
    }
}

fn advice(scalar: Scalar, text: &str) -> String {
    match scalar {
        Scalar::Quantity => {
            let examples = intended_quantity(text).unwrap_or_else(|| "0.5, 250m or 64Mi".into());
            format!("{text:?} is not a quantity; write {examples}")
        }
        Scalar::Duration => format!("{text:?} is not a duration; write 90s or 1h30m"),
        Scalar::Time | Scalar::MicroTime => {
            format!("{text:?} is not a time; write it like 2027-01-31T12:00:00Z")
        }
        _ => "the value is not base64; a Secret takes plain text in stringData".into(),
    }
}

/// `64Mi or 64M` for a size as Docker accepts it, such as `64MB`, `64 MiB` or `64g`.
fn intended_quantity(text: &str) -> Option<String> {
    let (number, unit) = text.split_at(text.find(|c: char| c.is_alphabetic())?);
    let number = number.trim();
    let prefix = unit.trim().to_uppercase();
    let prefix = prefix.trim_end_matches('B').trim_end_matches('I');
    let binary = format!("{number}{prefix}i");
    Quantity::parse(&binary).ok()?;
    let decimal = if prefix == "K" { "k" } else { prefix };
    Some(format!("{binary} or {number}{decimal}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn malformed_texts_are_found_with_their_paths() {
        let pod = |memory: &str| {
            let container = json!({"name": "64MB", "resources": {"limits": {"memory": memory}}});
            json!({"apiVersion": "v1", "kind": "Pod", "spec": {"containers": [{}, container]}})
        };
        assert_eq!(find(&pod("64Mi")), []);
        for (memory, advice) in
            [("64MB", "64Mi or 64M"), ("2 gib", "2Gi or 2G"), ("9kb", "9Ki or 9k"), ("ä", "250m")]
        {
            let [found] = &find(&pod(memory))[..] else { panic!("{memory}") };
            assert_eq!(found.path, "spec.containers[1].resources.limits.memory");
            assert!(found.advice.contains(advice), "{found:?}");
        }
        let secret = json!({"apiVersion": "v1", "kind": "Secret", "data": {"key": "s3cret!"}});
        let [found] = &find(&secret)[..] else { panic!() };
        assert!(found.path == "data.key" && !found.advice.contains("s3cret"), "{found:?}");
    }
}
