//! The server's packed form of `metadata.managedFields`, in which each entry's `fieldsV1` is a string of JSON. Parsed,
//! these fields would be half of a pod's tree, and most writes only pass them through.
//!
//! [`parse`] reads a stored object in packed form, [`pack`] and [`unpack`] convert between the forms, and
//! [`write_entries`] serializes either form as clients see it.

use crate::json_scan::Scanner;
use crate::meta;
use serde::de::IgnoredAny;
use serde_json::{Map, Value};

/// The key of an entry's fields.
pub(crate) const FIELDS: &str = "fieldsV1";

/// Parses an object, leaving its fields packed.
///
/// # Errors
/// If it is not a JSON object, or its metadata or entries are malformed.
pub fn parse(json: &[u8]) -> Result<Value, serde_json::Error> {
    let mut json = Scanner::from_bytes(json)?;
    let entry = |json: &mut Scanner<'_>| object_with(json, FIELDS, |json| Ok(json.raw()?.into()));
    let entries = |json: &mut Scanner<'_>| {
        let mut list = Vec::new();
        json.items(|json| entry(json).map(|entry| list.push(entry)))?;
        Ok(Value::Array(list))
    };
    let metadata = |json: &mut Scanner<'_>| object_with(json, "managedFields", entries);
    let object = object_with(&mut json, "metadata", metadata)?;
    json.end().map(|()| object)
}

/// Decodes an object, and one of its fields with `read`.
fn object_with(
    json: &mut Scanner<'_>,
    field: &str,
    read: impl Fn(&mut Scanner<'_>) -> Result<Value, serde_json::Error>,
) -> Result<Value, serde_json::Error> {
    let mut map = Map::new();
    json.fields(|json, name| {
        let value = if name == field { read(json) } else { json.decode() }?;
        map.insert(name.into_owned(), value);
        Ok(())
    })?;
    Ok(Value::Object(map))
}

/// Serializes the `fieldsV1` of each `managedFields` entry to a string.
pub fn pack(object: &mut Value) {
    for fields in all_fields(object) {
        if fields.is_object() {
            *fields = fields.to_string().into();
        }
    }
}

/// Parses the `fieldsV1` string of each `managedFields` entry back into a value.
pub fn unpack(object: &mut Value) {
    for fields in all_fields(object) {
        if let Some(value) = fields.as_str().and_then(|text| serde_json::from_str(text).ok()) {
            *fields = value;
        }
    }
}

fn all_fields(object: &mut Value) -> impl Iterator<Item = &mut Value> {
    let entries =
        meta::at_mut(object, &["metadata", "managedFields"]).and_then(Value::as_array_mut);
    entries.into_iter().flatten().filter_map(|entry| entry.get_mut(FIELDS))
}

/// Appends the value of `managedFields` with its fields unpacked.
///
/// # Errors
/// If a value cannot be serialized.
pub fn write_entries(out: &mut Vec<u8>, entries: &Value) -> Result<(), serde_json::Error> {
    let Value::Array(entries) = entries else { return serde_json::to_writer(out, entries) };
    out.push(b'[');
    for entry in entries {
        match entry {
            Value::Object(entry) => write_entry(out, entry)?,
            other => serde_json::to_writer(&mut *out, other)?,
        }
        out.push(b',');
    }
    out.pop_if(|last| *last == b',');
    out.push(b']');
    Ok(())
}

fn write_entry(out: &mut Vec<u8>, entry: &Map<String, Value>) -> Result<(), serde_json::Error> {
    // A client can send any string in place of the fields.
    let is_json = |text: &str| serde_json::from_str::<IgnoredAny>(text).is_ok();
    out.push(b'{');
    for (key, value) in entry {
        serde_json::to_writer(&mut *out, key)?;
        out.push(b':');
        if key == FIELDS
            && let Some(fields) = value.as_str()
            && is_json(fields)
        {
            out.extend_from_slice(fields.trim().as_bytes());
        } else {
            serde_json::to_writer(&mut *out, value)?;
        }
        out.push(b',');
    }
    out.pop_if(|last| *last == b',');
    out.push(b'}');
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn object() -> Value {
        json!({"kind": "Pod", "metadata": {"name": "a", "managedFields": [
            {"manager": "m", "fieldsV1": {"f:spec": {"f:a": {}, "k:{\"name\":\"é\"}": {".": {}}}}},
            {"manager": "without fields"},
        ]}, "spec": {"fieldsV1": {"not": "these"}, "managedFields": [{"fieldsV1": {}}]}})
    }

    fn written(entries: &Value) -> String {
        let mut out = Vec::new();
        write_entries(&mut out, entries).unwrap();
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn pack_and_unpack_round_trip() {
        let whole = object();
        let packed = parse(whole.to_string().as_bytes()).unwrap();
        assert_eq!(
            packed["metadata"]["managedFields"][0]["fieldsV1"],
            r#"{"f:spec":{"f:a":{},"k:{\"name\":\"é\"}":{".":{}}}}"#
        );
        assert_eq!(packed["spec"], whole["spec"]);
        let mut again = whole.clone();
        pack(&mut again);
        assert_eq!(again, packed);
        unpack(&mut again);
        assert_eq!(again, whole);
    }

    #[test]
    fn entries_are_serialized_unpacked() {
        let whole = object();
        let packed = parse(whole.to_string().as_bytes()).unwrap();
        let expected = whole["metadata"]["managedFields"].to_string();
        for form in [&packed, &whole] {
            assert_eq!(written(&form["metadata"]["managedFields"]), expected);
        }
    }

    #[test]
    fn invalid_json_stays_a_string() {
        let mut odd = json!({"metadata": {"managedFields": [{"fieldsV1": "{]"}]}});
        let entries = odd["metadata"]["managedFields"].clone();
        assert_eq!(written(&entries), entries.to_string());
        unpack(&mut odd);
        assert_eq!(odd["metadata"]["managedFields"], entries);
    }

    #[test]
    fn malformed_objects_are_rejected() {
        for bad in
            ["[]", "1", r#"{"metadata":[]}"#, r#"{"metadata":{"managedFields":{}}}"#, "{} {}"]
        {
            assert!(parse(bad.as_bytes()).is_err(), "{bad}");
        }
    }
}
