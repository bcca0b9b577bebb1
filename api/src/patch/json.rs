//! JSON patch (RFC 6902), with limits on the number of operations and on the growth of the object.

use crate::error::{ApiError, Reason};
use crate::schema::{self, Schema};
use json_patch::jsonptr::Pointer;
use json_patch::{AddOperation, PatchOperation, ReplaceOperation};
use serde::Deserialize;
use serde_json::Value;

/// The maximum number of operations in one patch.
pub const MAX_OPERATIONS: usize = 10_000;

/// The maximum size that the `copy` operations of one patch may add, in bytes of JSON.
pub const MAX_COPIED_BYTES: usize = 3 << 20;

/// A parsed patch. As upstream, an invalid operation is detected only when it is applied.
#[derive(Debug)]
pub struct Operations {
    list: Vec<Value>,
    /// One strict decoding message for each unknown or duplicate field.
    pub strict: Vec<String>,
}

/// Parses a patch.
///
/// # Errors
/// 400 if it is not a list of operations.
pub fn read(schema: &Schema, patch: &[u8]) -> Result<Operations, ApiError> {
    let wrong = |why: String| ApiError::bad_request(format!("error decoding patch: {why}"));
    let (value, mut strict) = schema::read_any(schema, patch).map_err(wrong)?;
    let list = match value {
        Value::Array(list) => list,
        Value::Null => Vec::new(),
        other => {
            let kind = super::go_kind(&other);
            let to = "of type []handlers.jsonPatchOp";
            return Err(wrong(format!("json: cannot unmarshal {kind} into Go value {to}")));
        }
    };
    for (i, operation) in list.iter().enumerate() {
        let Value::Object(map) = operation else {
            let kind = super::go_kind(operation);
            let to = "of type handlers.jsonPatchOp";
            return Err(wrong(format!("json: cannot unmarshal {kind} into Go value {to}")));
        };
        for (name, value) in map {
            match (name.as_str(), value) {
                ("value", _) | ("op" | "path" | "from", Value::String(_) | Value::Null) => {}
                ("op" | "path" | "from", _) => {
                    let kind = super::go_kind(value);
                    let field = format!("jsonPatchOp.{name}");
                    let to = format!("into Go struct field {field} of type string");
                    return Err(wrong(format!("json: cannot unmarshal {kind} {to}")));
                }
                _ => strict.push(format!("unknown field \"[{i}].{name}\"")),
            }
        }
    }
    let strict = strict.into_iter().map(|text| format!("json patch {text}")).collect();
    Ok(Operations { list, strict })
}

/// Applies the operations in order. Too many operations yield 413; an invalid operation, a failed `test` or a missing
/// path yields 422.
pub fn apply(object: Value, patch: &Operations) -> Result<Value, ApiError> {
    if patch.list.len() > MAX_OPERATIONS {
        return Err(ApiError::new(
            Reason::RequestEntityTooLarge,
            format!(
                "The allowed maximum operations in a JSON patch is {MAX_OPERATIONS}, got {}",
                patch.list.len()
            ),
        ));
    }
    let mut object = object;
    let mut copied = 0;
    for operation in &patch.list {
        let operation = PatchOperation::deserialize(operation).map_err(|_| ApiError::rejected())?;
        copied += growth(&object, &operation);
        // Upstream only logs the cause; the response does not include it.
        if copied > MAX_COPIED_BYTES {
            return Err(ApiError::rejected());
        }
        if tests_for_absence(&object, &operation) {
            continue;
        }
        let operation = replace_as_add(&object, operation);
        // The patch is applied to a copy, so nothing needs to be rolled back on failure.
        json_patch::patch_unsafe(&mut object, std::slice::from_ref(&operation))
            .map_err(|_| ApiError::rejected())?;
    }
    Ok(object)
}

/// A `test` for null passes if the key is absent from an existing map.
fn tests_for_absence(object: &Value, operation: &PatchOperation) -> bool {
    let PatchOperation::Test(test) = operation else { return false };
    let parent = test.path.split_back().and_then(|(parent, key)| {
        let parent = parent.resolve(object).ok()?.as_object()?;
        Some(!parent.contains_key(&*key.decoded()))
    });
    test.value.is_null() && parent == Some(true)
}

/// Upstream's `replace` also sets a field that is absent, although RFC 6902 requires it to exist.
/// Clients rely on that, because zero values are not stored.
fn replace_as_add(object: &Value, operation: PatchOperation) -> PatchOperation {
    let in_map = |path: &Pointer| path.parent().and_then(|p| p.resolve(object).ok()?.as_object());
    match operation {
        PatchOperation::Replace(ReplaceOperation { path, value }) if in_map(&path).is_some() => {
            PatchOperation::Add(AddOperation { path, value })
        }
        other => other,
    }
}

fn growth(object: &Value, operation: &PatchOperation) -> usize {
    match operation {
        PatchOperation::Copy(copy) => {
            copy.from.resolve(object).map(|v| v.to_string().len()).unwrap_or(0)
        }
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn patched(object: Value, patch: &str) -> Result<Value, ApiError> {
        apply(object, &read(schema::builtin(), patch.as_bytes())?)
    }

    #[test]
    fn operations_are_applied_in_order() {
        let patch = r#"[{"op":"test","path":"/a","value":1},{"op":"replace","path":"/a","value":2},
            {"op":"add","path":"/l/-","value":"x"},{"op":"copy","from":"/l","path":"/m"},
            {"op":"move","from":"/m/0","path":"/n"},{"op":"remove","path":"/l/0"}]"#;
        let out = patched(json!({"a": 1, "l": ["y"]}), patch).unwrap();
        assert_eq!(out, json!({"a": 2, "l": ["x"], "m": ["x"], "n": "y"}));
    }

    #[test]
    fn errors_match_upstream() {
        for (patch, code) in [
            (r#"[{"op":"test","path":"/a","value":9}]"#, 422),
            (r#"[{"op":"test","path":"/none","value":9}]"#, 422),
            (r#"[{"op":"remove","path":"/none"}]"#, 422),
            (r#"[{"op":"add","path":"/none/x","value":1}]"#, 422),
            (r#"[{"op":"jump","path":"/a"}]"#, 422),
            (r#"[{"op":"add","value":1}]"#, 422),
            (r#"[{"op""#, 400),
            (r#"{"op":"remove"}"#, 400),
            (r#"[{"op":1}]"#, 400),
            ("[1]", 400),
        ] {
            let error = patched(json!({"a": 1}), patch).unwrap_err();
            assert_eq!(error.reason.code(), code, "{patch}");
        }
        let error = patched(json!({}), r#"[{"op""#).unwrap_err();
        assert_eq!(error.message, "error decoding patch: unexpected end of JSON input");
        let error = patched(json!({}), "{}").unwrap_err();
        assert_eq!(
            error.message,
            "error decoding patch: json: cannot unmarshal object into Go value of type []handlers.jsonPatchOp"
        );
    }

    #[test]
    fn empty_patch_is_a_no_op_and_null_matches_absent_keys() {
        for patch in ["[]", "null", r#"[{"op":"test","path":"/none","value":null}]"#] {
            assert_eq!(patched(json!({"a": 1}), patch).unwrap(), json!({"a": 1}), "{patch}");
        }
        assert!(patched(json!({"a": 1}), r#"[{"op":"test","path":"/a","value":null}]"#).is_err());
    }

    #[test]
    fn unknown_and_duplicate_fields_are_reported() {
        let patch = br#"[{"op":"add","path":"/a","value":1,"value":2,"zz":3}]"#;
        let read = read(schema::builtin(), patch).unwrap();
        let texts =
            [r#"json patch duplicate field "[0].value""#, r#"json patch unknown field "[0].zz""#];
        assert_eq!(read.strict, texts);
        assert_eq!(apply(json!({}), &read).unwrap(), json!({"a": 2}));
    }

    #[test]
    fn oversized_patches_are_rejected() {
        let one = r#"{"op":"add","path":"/a","value":1}"#;
        let many = format!("[{}]", vec![one; MAX_OPERATIONS + 1].join(","));
        assert_eq!(patched(json!({}), &many).unwrap_err().reason.code(), 413);
        let copies = vec![r#"{"op":"copy","from":"/a","path":"/a/-"}"#; 64].join(",");
        let error = patched(json!({"a": ["0123456789"]}), &format!("[{copies}]"));
        assert_eq!(error.unwrap_err().reason.code(), 422);
    }
}
