//! Applies `replacements`, which copy a field's value into other fields.

use super::select::fits;
use crate::kustomize::kustomization::Kustomization;
use crate::kustomize::resource::{Res, Result};
use serde_json::{Map, Value};

pub fn run(k: &Kustomization, all: &mut [Res]) -> Result<()> {
    for entry in k.list("replacements") {
        match entry["path"].as_str() {
            Some(file) => {
                let text = k.read_text(file)?;
                let value =
                    rkube_api::yaml::parse_value(&text).map_err(|e| format!("{file}: {e}"))?;
                match value.as_array() {
                    Some(list) => list.iter().try_for_each(|r| apply_replacement(r, all))?,
                    None => apply_replacement(&value, all)?,
                }
            }
            None => apply_replacement(entry, all)?,
        }
    }
    Ok(())
}

fn apply_replacement(replacement: &Value, all: &mut [Res]) -> Result<()> {
    let source = &replacement["source"];
    let mut found = Vec::new();
    for res in all.iter() {
        if fits(res, &exact(source))? {
            found.push(res);
        }
    }
    let [origin] = found.as_slice() else {
        return Err(match found.len() {
            0 => format!("nothing selected by {source}"),
            _ => format!("multiple matches for selector {source}"),
        });
    };
    let path = source["fieldPath"].as_str().unwrap_or("metadata.name");
    let value = steps(path).iter().try_fold(&origin.object, |v, step| lookup(v, step));
    let value = value
        .ok_or_else(|| {
            format!("fieldPath `{path}` is missing for replacement source {}", origin.kind())
        })?
        .clone();
    let value = part(value, &source["options"], path)?;
    for target in replacement["targets"].as_array().into_iter().flatten() {
        let select = &target["select"];
        for res in all.iter_mut() {
            if !fits(res, &exact(select))? || rejected(res, target)? {
                continue;
            }
            write(res, target, &value)?;
        }
    }
    Ok(())
}

/// Escapes a selector, because replacements select by literal name rather than by pattern.
fn exact(select: &Value) -> Value {
    let mut select = select.clone();
    for field in ["group", "version", "kind", "name", "namespace"] {
        if let Some(text) = select[field].as_str().map(regex::escape) {
            select[field] = text.into();
        }
    }
    select
}

fn rejected(res: &Res, target: &Value) -> Result<bool> {
    for reject in target["reject"].as_array().into_iter().flatten() {
        if fits(res, &exact(reject))? {
            return Ok(true);
        }
    }
    Ok(false)
}

fn part(value: Value, options: &Value, path: &str) -> Result<Value> {
    let Some(delimiter) = options["delimiter"].as_str().filter(|d| !d.is_empty()) else {
        return Ok(value);
    };
    let text = value.as_str().ok_or_else(|| {
        format!("fieldPath `{path}`: delimiter option can only be used with scalar nodes")
    })?;
    let index = options["index"].as_u64().unwrap_or(0) as usize;
    let part = text.split(delimiter).nth(index);
    part.map(Into::into)
        .ok_or_else(|| format!("options.index {index} is out of bounds for value {text}"))
}

fn write(res: &mut Res, target: &Value, value: &Value) -> Result<()> {
    let options = &target["options"];
    let paths =
        target["fieldPaths"].as_array().cloned().unwrap_or_else(|| vec!["metadata.name".into()]);
    for path in paths.iter().filter_map(Value::as_str) {
        let mut written = false;
        let mut failed = None;
        let create = options["create"] == true;
        each(&mut res.object, &steps(path), create, &mut |place| {
            written = true;
            match merged(place, options, value) {
                Ok(new) => *place = new,
                Err(e) => failed = Some(e),
            }
        });
        if let Some(e) = failed {
            return Err(e);
        }
        if !written {
            return Err(format!(
                "unable to find field {path:?} in replacement target {}/{}",
                res.kind(),
                res.name()
            ));
        }
    }
    Ok(())
}

/// Returns `value` or, with a delimiter, the old string with one part replaced.
fn merged(place: &Value, options: &Value, value: &Value) -> Result<Value> {
    let Some(delimiter) = options["delimiter"].as_str().filter(|d| !d.is_empty()) else {
        return Ok(value.clone());
    };
    let new = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let mut parts: Vec<String> =
        place.as_str().unwrap_or("").split(delimiter).map(Into::into).collect();
    match options["index"].as_i64().unwrap_or(0) {
        i if i < 0 => parts.insert(0, new),
        i => match parts.get_mut(i as usize) {
            Some(part) => *part = new,
            None => parts.push(new),
        },
    }
    Ok(parts.join(delimiter).into())
}

/// Splits a path such as `spec.containers.[name=x].image`. A dot in a key is written `\.`.
fn steps(path: &str) -> Vec<String> {
    let mut steps = vec![String::new()];
    let mut inside = false;
    let mut chars = path.chars().peekable();
    while let Some(c) = chars.next() {
        let here = steps.len() - 1;
        match c {
            '\\' if chars.peek() == Some(&'.') => {
                steps[here].push('.');
                chars.next();
            }
            '.' if !inside => steps.push(String::new()),
            '[' => {
                inside = true;
                if !steps[here].is_empty() {
                    steps.push(String::new());
                }
                let here = steps.len() - 1;
                steps[here].push('[');
            }
            ']' => {
                inside = false;
                steps[here].push(']');
            }
            c => steps[here].push(c),
        }
    }
    steps.retain(|s| !s.is_empty());
    steps
}

/// Parses `[name=x]` into key and value.
fn condition(step: &str) -> Option<(&str, &str)> {
    step.strip_prefix('[')?.strip_suffix(']')?.split_once('=')
}

/// Strips the brackets from a key written as `[a.b]`.
fn key(step: &str) -> &str {
    step.strip_prefix('[').and_then(|s| s.strip_suffix(']')).unwrap_or(step)
}

fn is_item(item: &Value, key: &str, wanted: &str) -> bool {
    crate::printers::text::plain(&item[key]) == wanted
}

fn lookup<'a>(value: &'a Value, step: &str) -> Option<&'a Value> {
    match value {
        Value::Array(items) => match condition(step) {
            Some((k, wanted)) => items.iter().find(|i| is_item(i, k, wanted)),
            None => items.get(key(step).parse::<usize>().ok()?),
        },
        Value::Object(map) => map.get(key(step)),
        _ => None,
    }
}

fn each(value: &mut Value, steps: &[String], create: bool, then: &mut dyn FnMut(&mut Value)) {
    let Some((step, rest)) = steps.split_first() else { return then(value) };
    if create && value.is_null() {
        *value = Value::Object(Map::new());
    }
    match value {
        Value::Array(items) => {
            for (i, item) in items.iter_mut().enumerate() {
                let fits = match condition(step) {
                    Some((k, wanted)) => is_item(item, k, wanted),
                    None => step == "*" || key(step).parse() == Ok(i),
                };
                if fits {
                    each(item, rest, create, then);
                }
            }
        }
        Value::Object(map) => {
            let name = key(step);
            if create && !map.contains_key(name) {
                map.insert(name.into(), Value::Null);
            }
            if let Some(inner) = map.get_mut(name) {
                each(inner, rest, create, then);
            }
        }
        _ => {}
    }
}
