//! Compares the outcomes of a step: status code, object, managed fields and whether it was a write.

use crate::generate::escape;
use crate::sequence::Outcome;
use regex::{Captures, Regex};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use std::sync::LazyLock;

/// A value in which rkube's outcome differs from upstream's.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Difference {
    /// A summary that is the same for all differences with the same cause. Patterns in `differences.txt` match against
    /// it.
    pub summary: String,
    /// Where the value is in the result of [`normalize`].
    pub pointer: String,
    /// Upstream's value. Null if it has none.
    pub expected: Value,
    #[serde(skip)]
    pub actual: Value,
}

/// Replaces the values that the servers generate: UIDs, current times, names, IP addresses and ports.
fn mask_generated(key: &str, value: &mut Value) {
    const TOKEN_VOLUME: &str = "kube-api-access-";
    *value = match value {
        Value::Array(list) => return list.iter_mut().for_each(|item| mask_generated(key, item)),
        Value::Object(map) => {
            map.retain(|key, _| !key.contains(TOKEN_VOLUME));
            return map.iter_mut().for_each(|(key, value)| mask_generated(key, value));
        }
        Value::Number(_) if key == "nodePort" || key == "healthCheckNodePort" => json!("PORT"),
        Value::String(text) if text.len() == 36 && key.ends_with("uid") => json!("UID"),
        // The times in the samples are in 2001.
        Value::String(text) if key.contains("Time") && !text.starts_with("2001") => json!("TIME"),
        Value::String(text) if text.starts_with("10.43.") => json!("CLUSTER-IP"),
        Value::String(text) if text.starts_with(TOKEN_VOLUME) => json!(TOKEN_VOLUME),
        _ => return,
    };
}

/// The parts of an outcome that must be equal on both servers.
pub fn normalize(outcome: &Outcome) -> Value {
    let response = &outcome.response;
    if !response.is_success() {
        return json!({"code": response.code});
    }
    let mut object = response.body.clone();
    mask_generated("", &mut object);
    let metadata = object["metadata"].as_object_mut().unwrap();
    metadata.remove("resourceVersion");
    let mut managers = Map::new();
    let mut entries = metadata.remove("managedFields").unwrap_or_default();
    for entry in entries.as_array_mut().into_iter().flatten() {
        let key = ["operation", "manager", "subresource"].map(|key| entry[key].as_str());
        let key: Vec<&str> = key.into_iter().flatten().collect();
        managers.insert(key.join(":"), entry["fieldsV1"].take());
    }
    let mut parts = json!({"code": response.code, "written": outcome.written.then_some(true)});
    parts["object"] = object;
    parts["managers"] = managers.into();
    parts
}

pub fn compare(upstream: &Outcome, rkube: &Outcome) -> Vec<Difference> {
    let expected = upstream.response.code;
    let actual = rkube.response.code;
    if expected != actual {
        let reasons = [upstream, rkube].map(|outcome| reason(&outcome.response.body));
        return vec![Difference {
            summary: format!("upstream {expected}{}, rkube {actual}{}", reasons[0], reasons[1]),
            pointer: "/code".into(),
            expected: expected.into(),
            actual: json!([&upstream.response.body["message"], &rkube.response.body["message"]]),
        }];
    }
    let mut differences = Vec::new();
    walk(Some(&normalize(upstream)), Some(&normalize(rkube)), String::new(), &mut differences);
    // Another difference usually causes this one.
    if differences.len() > 1 {
        differences.retain(|difference| difference.pointer != "/written");
    }
    if let [difference] = &mut differences[..]
        && difference.pointer == "/written"
        && upstream.retimed
    {
        difference.summary += ", with a new time in managedFields";
    }
    differences
}

/// The first cause of an error, without values that vary between requests.
fn reason(status: &Value) -> String {
    static VARYING: LazyLock<Regex> =
        LazyLock::new(|| Regex::new(r#"\[[^\]]*\]|"[^"]*"|\{.*\}|\([^)]*\)|\n.*"#).unwrap());
    let cause = &status["details"]["causes"][0];
    let text = match (cause["field"].as_str(), &cause["message"], &status["message"]) {
        (Some(field), Value::String(message), _) => format!("{field}: {message}"),
        (_, _, Value::String(message)) => message.clone(),
        _ => return String::new(),
    };
    let constant = |found: &Captures<'_>| match &found[0] {
        kept @ (r#""""# | r#""null""#) => kept.to_owned(),
        _ => String::new(),
    };
    format!(" ({})", VARYING.replace_all(&text, constant).chars().take(200).collect::<String>())
}

fn walk(expected: Option<&Value>, actual: Option<&Value>, at: String, out: &mut Vec<Difference>) {
    static VARYING: LazyLock<Regex> = LazyLock::new(|| {
        Regex::new(r"/\d+\b|/[kv]:[^/]*|:[abc]\b|/f:(?:jobT|t)emplate\b|/(?:jobT|t)emplate\b")
            .unwrap()
    });
    // Go writes null for an absent time, and for an empty list without `omitempty`. Clients decode
    // null, an absent field and an empty list in the same way.
    let present =
        |value: &&Value| !value.is_null() && value.as_array().is_none_or(|l| !l.is_empty());
    match (expected.filter(present), actual.filter(present)) {
        (expected, actual) if expected == actual => {}
        (Some(Value::Object(expected)), Some(Value::Object(actual))) => {
            for key in expected.keys().chain(actual.keys().filter(|k| !expected.contains_key(*k))) {
                walk(expected.get(key), actual.get(key), format!("{at}/{}", escape(key)), out);
            }
        }
        (Some(Value::Array(expected)), Some(Value::Array(actual)))
            if expected.len() == actual.len() =>
        {
            for (i, (expected, actual)) in expected.iter().zip(actual).enumerate() {
                walk(Some(expected), Some(actual), format!("{at}/{i}"), out);
            }
        }
        (expected, actual) => {
            let how = match (expected, actual) {
                (None, _) => "only in rkube",
                (_, None) => "only upstream",
                _ => "differs",
            };
            out.push(Difference {
                summary: format!("{} {how}", VARYING.replace_all(&at, "")),
                pointer: at,
                expected: expected.cloned().unwrap_or_default(),
                actual: actual.cloned().unwrap_or_default(),
            });
        }
    }
}
