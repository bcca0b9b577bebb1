//! Generates ConfigMaps and Secrets from `configMapGenerator` and `secretGenerator`.

use crate::kustomize::kustomization::Kustomization;
use crate::kustomize::resource::{Res, Result};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::{Map, Value, json};
use std::path::Path;

pub fn run(k: &Kustomization, all: &mut Vec<Res>) -> Result<()> {
    for (field, kind) in [("configMapGenerator", "ConfigMap"), ("secretGenerator", "Secret")] {
        for spec in k.list(field) {
            let resource = generated(k, kind, spec)?;
            add_generated(all, resource, spec)?;
        }
    }
    Ok(())
}

fn generated(k: &Kustomization, kind: &str, spec: &Value) -> Result<Res> {
    let name = spec["name"].as_str().unwrap_or("");
    if name.is_empty() {
        return Err(format!("{kind} generator: a name must be specified"));
    }
    let mut object = json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": name}});
    if let Some(namespace) = spec["namespace"].as_str() {
        object["metadata"]["namespace"] = namespace.into();
    }
    if kind == "Secret" {
        object["type"] = spec["type"].as_str().unwrap_or("Opaque").into();
    }
    for (key, content) in contents(k, spec)? {
        let (field, text) = match std::str::from_utf8(&content) {
            _ if kind == "Secret" => ("data", encoded(&content)),
            Ok(text) => ("data", text.to_owned()),
            Err(_) => ("binaryData", encoded(&content)),
        };
        object[field][&key] = text.into();
    }
    let mut hashed = true;
    for options in [&k.value["generatorOptions"], &spec["options"]] {
        for (field, target) in [("labels", "labels"), ("annotations", "annotations")] {
            for (key, value) in options[field].as_object().into_iter().flatten() {
                object["metadata"][target][key] = value.clone();
            }
        }
        if options["immutable"] == true {
            object["immutable"] = true.into();
        }
        if let Some(disabled) = options["disableNameSuffixHash"].as_bool() {
            hashed = hashed && !disabled;
        }
    }
    Ok(Res { hashed, ..Res::new(object) })
}

/// Encodes as base64, wrapped at 70 characters. The line breaks affect the name hash.
fn encoded(content: &[u8]) -> String {
    let text = BASE64.encode(content);
    if text.len() <= 70 {
        return text;
    }
    let mut out = String::new();
    let mut rest = text.as_str();
    while !rest.is_empty() {
        let (line, more) = rest.split_at(rest.len().min(70));
        out.push_str(line);
        out.push('\n');
        rest = more;
    }
    out
}

fn contents(k: &Kustomization, spec: &Value) -> Result<Vec<(String, Vec<u8>)>> {
    let list = |field: &str| -> Vec<String> {
        spec[field]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(|v| v.as_str().map(Into::into))
            .collect()
    };
    let mut data = Vec::new();
    let mut files = list("envs");
    files.extend(spec["env"].as_str().map(str::to_owned));
    for file in files {
        let text = k.read_text(&file)?;
        for line in
            text.lines().map(str::trim_start).filter(|l| !l.is_empty() && !l.starts_with('#'))
        {
            let (key, value) = match line.split_once('=') {
                Some((key, value)) => (key.to_owned(), value.to_owned()),
                None => (line.to_owned(), std::env::var(line).unwrap_or_default()),
            };
            data.push((key, value.into_bytes()));
        }
    }
    for file in list("files") {
        let (key, path) = match file.split_once('=') {
            Some((key, path)) => (key.to_owned(), path.to_owned()),
            None => {
                let name = Path::new(&file).file_name().map(|n| n.to_string_lossy().into_owned());
                (name.unwrap_or_default(), file.clone())
            }
        };
        data.push((key, k.read(&path)?));
    }
    for literal in list("literals") {
        let (key, value) = literal
            .split_once('=')
            .filter(|(key, _)| !key.is_empty())
            .ok_or_else(|| format!("invalid literal source {literal}, expected key=value"))?;
        data.push((key.to_owned(), unquoted(value).as_bytes().to_vec()));
    }
    for (i, (key, _)) in data.iter().enumerate() {
        if data[..i].iter().any(|(other, _)| other == key) {
            return Err(format!("cannot add key {key}, another key by that name already exists"));
        }
    }
    Ok(data)
}

fn unquoted(text: &str) -> &str {
    for quote in ['"', '\''] {
        if text.len() >= 2 && text.starts_with(quote) && text.ends_with(quote) {
            return &text[1..text.len() - 1];
        }
    }
    text
}

/// Adds a generated object according to its `behavior`: create, replace or merge.
fn add_generated(all: &mut Vec<Res>, generated_object: Res, spec: &Value) -> Result<()> {
    let namespace = spec["namespace"].as_str().unwrap_or("");
    let at = all.iter().position(|r| {
        r.kind() == generated_object.kind()
            && r.has_name(generated_object.name())
            && (namespace.is_empty() || r.has_namespace(namespace))
    });
    let behavior = spec["behavior"].as_str().unwrap_or("create");
    match (behavior, at) {
        ("create" | "unspecified", None) => all.push(generated_object),
        ("create" | "unspecified", Some(_)) => {
            return Err(format!(
                "id {}/{} exists; behavior must be merge or replace",
                generated_object.kind(),
                generated_object.name()
            ));
        }
        ("merge" | "replace", None) => {
            return Err(format!(
                "id {}/{} does not exist; cannot merge or replace",
                generated_object.kind(),
                generated_object.name()
            ));
        }
        ("replace", Some(at)) => {
            let metadata = all[at].object["metadata"].clone();
            let mut object = generated_object.object;
            for field in ["labels", "annotations"] {
                for (key, value) in metadata[field].as_object().into_iter().flatten() {
                    if object["metadata"][field][key].is_null() {
                        object["metadata"][field][key] = value.clone();
                    }
                }
            }
            keep_names(&mut object, &metadata);
            all[at].object = object;
            all[at].hashed = generated_object.hashed;
        }
        ("merge", Some(at)) => {
            let metadata = all[at].object["metadata"].clone();
            merge(&mut all[at].object, generated_object.object);
            keep_names(&mut all[at].object, &metadata);
            all[at].hashed = generated_object.hashed;
        }
        (other, _) => return Err(format!("unknown behavior: {other}")),
    }
    Ok(())
}

fn keep_names(object: &mut Value, metadata: &Value) {
    for field in ["name", "namespace"] {
        if metadata[field].is_string() {
            object["metadata"][field] = metadata[field].clone();
        }
    }
}

fn merge(under: &mut Value, over: Value) {
    match (under, over) {
        (Value::Object(under), Value::Object(over)) => {
            for (key, value) in over {
                merge(under.entry(key).or_insert(Value::Object(Map::new())), value);
            }
        }
        (place, value) => *place = value,
    }
}
