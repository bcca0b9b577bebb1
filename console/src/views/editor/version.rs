//! The versions of a live object that the editor shows and compares. No I/O.
//!
//! The browser keeps the version that the user began with, so that an edit survives a lost connection. In that version,
//! digests replace the values of a Secret, and in the text, [`HIDDEN`] does.

use super::problems::{self, Problem, SOURCE};
use crate::secret::{is_secret, map_masked, masked, masked_fields};
use aws_lc_rs::hmac;
use aws_lc_rs::rand::SystemRandom;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use rkube_api::meta::LAST_APPLIED;
use rkube_api::{meta, yaml_text};
use rkube_cli::edit::without_server_fields;
use rkube_cli::manifest::{self, Manifest};
use rkube_wire::diff::HIDDEN;
use serde_json::{Map, Value, json};
use std::sync::LazyLock;

/// The maps that [`editable`] always has, so that a patch removes single keys and keeps those that the text omits.
const MAPS: [&str; 2] = ["annotations", "labels"];
const IDENTITY: [&[&str]; 4] =
    [&["apiVersion"], &["kind"], &["metadata", "name"], &["metadata", "namespace"]];

/// The key never leaves this process, so a weak password cannot be guessed from its digest.
pub fn digest(value: &Value) -> String {
    static KEY: LazyLock<hmac::Key> = LazyLock::new(|| {
        hmac::Key::generate(hmac::HMAC_SHA256, &SystemRandom::new()).expect("random bytes")
    });
    format!("hmac:{}", BASE64_STANDARD.encode(hmac::sign(&KEY, value.to_string().as_bytes())))
}

/// The part of a server's object that users write. A status update does not change it.
pub fn editable(object: &Value) -> Value {
    let mut object = without_server_fields(object.clone());
    if let Some(annotations) = object["metadata"]["annotations"].as_object_mut() {
        annotations.remove(LAST_APPLIED);
    }
    map_masked(&object, |_, value| digest(value).into())
}

/// The YAML of a version from [`editable`].
pub fn text(version: &Value) -> String {
    let mut shown = masked(version);
    if let Some(metadata) = shown["metadata"].as_object_mut() {
        metadata.retain(|_, value| !value.as_object().is_some_and(Map::is_empty));
    }
    yaml_text::to_string(&shown)
}

/// Parses the user's text, and returns it in a form that differs from `base` only in the user's changes.
pub fn edited(base: &Value, text: &str) -> Result<(Manifest, Value), Problem> {
    let manifests = manifest::parse(SOURCE, text).map_err(|e| problems::of_input(&e, &[]))?;
    let [manifest] = <[Manifest; 1]>::try_from(manifests).map_err(|all| {
        let second = all.get(1).and_then(|second| problems::position(second, ""));
        Problem::error(second, "the text must have exactly one object")
    })?;
    let error = |field: &str, message: &str| {
        Problem::error(problems::position(&manifest, field), &format!("{field} {message}"))
    };
    let mut object = manifest.object.clone();
    if let Some(path) = IDENTITY.iter().find(|path| meta::at(&object, path) != meta::at(base, path))
    {
        return Err(error(&path.join("."), "may not be changed"));
    }
    if object.get("status").is_some() {
        return Err(error("status", "is written by the cluster, and cannot be edited"));
    }
    if let Some(metadata) = object["metadata"].as_object_mut() {
        for field in MAPS {
            if metadata.get(field).is_none_or(Value::is_null) {
                metadata.insert(field.into(), json!({}));
            }
        }
    }
    let plain = object["stringData"].as_object();
    if is_secret(base)
        && let Some((key, _)) = plain.into_iter().flatten().find(|(_, value)| *value == HIDDEN)
    {
        return Err(error(&format!("stringData.{key}"), "needs a value"));
    }
    let is_new = |path: &[&str]| meta::at(base, path).is_none();
    if let Some((path, _)) =
        masked_fields(&object).iter().find(|(path, value)| *value == HIDDEN && is_new(path))
    {
        return Err(error(&path.join("."), "needs a value"));
    }
    let object = map_masked(&object, |path, value| {
        let known =
            meta::at(base, path).filter(|known| *value == HIDDEN || **known == digest(value));
        known.unwrap_or(value).clone()
    });
    Ok((manifest, object))
}

/// Shows or hides those values of a Secret that are the same in `base`, in the text and in the `live` object. The rest
/// of the text stays as it is.
pub fn with_values(
    text: &str,
    base: &Value,
    live: &Value,
    is_shown: bool,
) -> Result<String, Problem> {
    let manifests = manifest::parse(SOURCE, text).map_err(|e| problems::of_input(&e, &[]))?;
    let mut lines = Vec::from_iter(text.split('\n').map(String::from));
    for (path, value) in masked_fields(live) {
        let is_unchanged = meta::str_at(base, &path) == digest(value);
        if !is_unchanged {
            continue;
        }
        let position = manifests.first().and_then(|first| first.position(&path.join(".")));
        let line = position.and_then(|at| lines.get_mut(at.line - 1));
        let (Some(line), Some(&key)) = (line, path.last()) else { continue };
        let entry =
            |value: &Value| yaml_text::to_string(&json!({key: value})).trim_end().to_owned();
        let hidden = entry(&HIDDEN.into());
        let mut shown = entry(value);
        if shown.contains('\n') {
            // A JSON string is also YAML, and has one line.
            shown = format!("{}{value}", hidden.trim_end_matches(HIDDEN));
        }
        let (old, new) = if is_shown { (hidden, shown) } else { (shown, hidden) };
        if line.trim() == old {
            *line = line.replacen(&old, &new, 1);
        }
    }
    Ok(lines.join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use rkube_wire::diff::Diff;

    fn secret() -> Value {
        json!({
            "apiVersion": "v1", "kind": "Secret", "data": {"a": "czNjcmV0", "b": "1234"},
            "metadata": {"name": "s", "uid": "1", "annotations": {LAST_APPLIED: "czNjcmV0"}},
        })
    }

    #[test]
    fn secret_is_masked_until_requested_and_only_changed_values_are_written() {
        let base = editable(&secret());
        let masked = text(&base);
        assert_eq!(
            masked,
            "apiVersion: v1\ndata:\n  a: (hidden)\n  b: (hidden)\nkind: Secret\nmetadata:\n  name: s\n"
        );
        assert!(!base.to_string().contains("czNjcmV0"));
        let shown = with_values(&masked, &base, &secret(), true).unwrap();
        assert!(shown.contains("  a: czNjcmV0\n  b: \"1234\"\n"), "{shown}");
        assert_eq!(with_values(&shown, &base, &secret(), false).unwrap(), masked);
        for text in [&masked, &shown] {
            assert_eq!(edited(&base, text).unwrap().1, base);
        }
        let changed = edited(&base, &masked.replacen(HIDDEN, "bmV3", 1)).unwrap().1;
        assert_eq!(changed["data"]["a"], "bmV3");
        assert_eq!(Diff::between(&base, &changed).render(), ["data.a: changed"]);
    }

    #[test]
    fn annotations_of_a_secret_are_masked_too() {
        let mut secret = secret();
        secret["metadata"]["annotations"]["example.com/copy"] = "s3cret\n".into();
        let base = editable(&secret);
        assert!(!text(&base).contains("s3cret") && !base.to_string().contains("s3cret"));
        let shown = with_values(&text(&base), &base, &secret, true).unwrap();
        assert!(shown.contains(r#"example.com/copy: "s3cret\n""#), "{shown}");
        assert_eq!(edited(&base, &shown).unwrap().1, base);
        let changed = edited(&base, &shown.replace("s3cret", "other")).unwrap().1;
        assert_eq!(
            Diff::between(&base, &changed).render(),
            [r#"metadata.annotations["example.com/copy"]: changed"#]
        );
    }

    #[test]
    fn invalid_edits_are_rejected_at_their_line() {
        let base = editable(&secret());
        for (old, new, line, message) in [
            ("  b:", "  c:", 4, "data.c needs a value"),
            ("data:", "stringData:", 3, "stringData.a needs a value"),
            ("name: s", "name: t", 7, "metadata.name may not be changed"),
            ("metadata:\n  name: s", "metadata: 1", 6, "metadata.name may not be changed"),
            (
                "name: s",
                "name: s\n---\napiVersion: v1\nkind: Pod",
                10,
                "the text must have exactly one object",
            ),
        ] {
            let problem = edited(&base, &text(&base).replacen(old, new, 1)).unwrap_err();
            assert_eq!((problem.position.unwrap().line, &*problem.message), (line, message));
        }
    }
}
