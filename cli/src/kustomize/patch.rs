//! Applies `patches`, `patchesStrategicMerge` and `patchesJson6902`.

use super::select::fits;
use crate::kustomize::kustomization::Kustomization;
use crate::kustomize::resource::{Res, Result, objects};
use rkube_api::schema::{FieldType, Schema, TypeId, builtin};
use serde_json::{Map, Value};

pub fn run(k: &Kustomization, all: &mut Vec<Res>) -> Result<()> {
    for entry in k.list("patchesStrategicMerge") {
        let text = entry.as_str().unwrap_or("");
        // The entry is a file name or an inline patch.
        let patches = if text.contains('\n') {
            objects("patchesStrategicMerge", text)?
        } else {
            k.objects(text)?
        };
        patches.iter().try_for_each(|p| strategic_by_id(all, p))?;
    }
    for field in ["patches", "patchesJson6902"] {
        for entry in k.list(field) {
            apply_entry(k, entry, all)?;
        }
    }
    Ok(())
}

fn apply_entry(k: &Kustomization, entry: &Value, all: &mut Vec<Res>) -> Result<()> {
    let (source, text) = match (entry["path"].as_str(), entry["patch"].as_str()) {
        (Some(path), None) => (path.to_owned(), k.read_text(path)?),
        (None, Some(text)) => ("patch".to_owned(), text.to_owned()),
        _ => return Err("must specify one of patch and path in PatchTransformer".into()),
    };
    let first = rkube_api::yaml::parse_value(&text).map_err(|e| format!("{source}: {e}"))?;
    let target = &entry["target"];
    if first.is_array() {
        if !target.is_object() {
            return Err("must specify a target for JSON patch".into());
        }
        return json(all, &first, target);
    }
    let patches = objects(&source, &text)?;
    for patch in &patches {
        if target.is_object() {
            for i in selected(all, target)? {
                strategic(all, i, patch, &entry["options"])?;
            }
        } else {
            strategic_by_id(all, patch)?
        }
    }
    all.retain(|r| !r.object.is_null());
    Ok(())
}

fn selected(all: &[Res], target: &Value) -> Result<Vec<usize>> {
    let mut found = Vec::new();
    for (i, res) in all.iter().enumerate() {
        if fits(res, target)? {
            found.push(i);
        }
    }
    Ok(found)
}

fn json(all: &mut [Res], patch: &Value, target: &Value) -> Result<()> {
    let patch: json_patch::Patch =
        serde_json::from_value(patch.clone()).map_err(|e| format!("invalid JSON patch: {e}"))?;
    for i in selected(all, target)? {
        all[i].record_name();
        let mut object = all[i].object.clone();
        json_patch::patch(&mut object, &patch).map_err(|e| {
            format!("unable to apply the JSON patch to {}/{}: {e}", all[i].kind(), all[i].name())
        })?;
        all[i].object = object;
    }
    Ok(())
}

/// Applies a strategic merge patch to the object that the patch itself identifies.
fn strategic_by_id(all: &mut Vec<Res>, patch: &Value) -> Result<()> {
    let wanted = Res::new(patch.clone());
    let at = all.iter().position(|r| {
        r.kind() == wanted.kind()
            && r.group() == wanted.group()
            && r.has_name(wanted.name())
            && (wanted.namespace().is_empty() || r.has_namespace(wanted.namespace()))
    });
    let Some(at) = at else {
        let or = |t: &str, o: &str| if t.is_empty() { o.to_owned() } else { t.to_owned() };
        return Err(format!(
            "no resource matches strategic merge patch \"{}.{}.{}/{}.{}\": no matches for Id {}.{}.{}/{}.{}; failed to find unique target for patch {}.{}.{}/{}.{}",
            wanted.kind(),
            wanted.version(),
            or(wanted.group(), "[noGrp]"),
            wanted.name(),
            or(wanted.namespace(), "[noNs]"),
            wanted.kind(),
            wanted.version(),
            or(wanted.group(), "[noGrp]"),
            wanted.name(),
            or(wanted.namespace(), "[noNs]"),
            wanted.kind(),
            wanted.version(),
            or(wanted.group(), "[noGrp]"),
            wanted.name(),
            or(wanted.namespace(), "[noNs]"),
        ));
    };
    strategic(all, at, patch, &Value::Null)?;
    all.retain(|r| !r.object.is_null());
    Ok(())
}

fn strategic(all: &mut [Res], at: usize, patch: &Value, options: &Value) -> Result<()> {
    if patch["$patch"] == "delete" {
        all[at].object = Value::Null;
        return Ok(());
    }
    let res = &mut all[at];
    let schema = builtin();
    let shape = schema
        .id_of_kind(res.group(), res.version(), res.kind())
        .map_or(Shape::Unknown, Shape::Struct);
    let before = res.object.clone();
    res.record_name();
    merge(schema, &shape, &mut res.object, patch);
    // A patch may rename its targets only with `allowNameChange`.
    if options["allowNameChange"] != true {
        for field in ["name", "namespace"] {
            match before["metadata"].get(field) {
                Some(old) => res.object["metadata"][field] = old.clone(),
                None if field == "namespace" => {
                    if let Some(metadata) = res.object["metadata"].as_object_mut() {
                        metadata.remove(field);
                    }
                }
                None => {}
            }
        }
    }
    if options["allowKindChange"] != true {
        res.object["kind"] = before["kind"].clone();
        res.object["apiVersion"] = before["apiVersion"].clone();
    }
    Ok(())
}

/// The schema type of a value.
enum Shape {
    Struct(TypeId),
    Field(FieldType),
    Unknown,
}

fn of_field(ty: &FieldType) -> Shape {
    match ty {
        FieldType::Struct(id) => Shape::Struct(*id),
        other => Shape::Field(other.clone()),
    }
}

/// Applies a strategic merge patch: maps merge by key and lists by their merge key. Null and `$patch: delete` remove a
/// value; `$patch: replace` replaces it.
fn merge(schema: &Schema, shape: &Shape, place: &mut Value, patch: &Value) {
    let (Value::Object(into), Value::Object(from)) = (&mut *place, patch) else {
        *place = cleaned(patch);
        return;
    };
    if from.get("$patch").is_some_and(|p| p == "replace") {
        *place = cleaned(patch);
        return;
    }
    for (key, value) in from.iter().filter(|(k, _)| !k.starts_with('$')) {
        if value.is_null() || value.get("$patch").is_some_and(|p| p == "delete") {
            into.remove(key);
            continue;
        }
        let (inner, merge_key) = inner(schema, shape, key);
        match (into.get_mut(key), value, merge_key) {
            (Some(Value::Array(old)), Value::Array(new), Some(by)) => {
                list(schema, &inner, old, new, &by)
            }
            (Some(old), _, _) => merge(schema, &inner, old, value),
            (None, _, _) => {
                into.insert(key.clone(), cleaned(value));
            }
        }
    }
}

/// The shape of a field (of its items, for a list), and the list's merge key.
fn inner(schema: &Schema, shape: &Shape, key: &str) -> (Shape, Option<String>) {
    match shape {
        Shape::Struct(id) => match schema.get(*id).fields.get(key) {
            Some(field) => match &field.ty {
                FieldType::List { item, .. } => {
                    let merge_key =
                        if field.patch_merge { field.patch_merge_key.clone() } else { None };
                    (of_field(item), merge_key)
                }
                other => (of_field(other), None),
            },
            None => (Shape::Unknown, None),
        },
        Shape::Field(FieldType::Map { value, .. }) => (of_field(value), None),
        _ => (Shape::Unknown, None),
    }
}

fn list(schema: &Schema, shape: &Shape, old: &mut Vec<Value>, new: &[Value], by: &str) {
    if new.iter().any(|n| n["$patch"] == "replace") {
        let rest = new.iter().filter(|n| n["$patch"] != "replace");
        *old = rest.map(cleaned).collect();
        return;
    }
    // Ports match by number, and also by protocol if both specify one.
    let same = |a: &Value, b: &Value| {
        a[by] == b[by]
            && (by != "containerPort"
                || b["protocol"].is_null()
                || a["protocol"].is_null()
                || a["protocol"] == b["protocol"])
    };
    // Items from the patch come first, in the patch's order.
    let mut first = Vec::new();
    for item in new {
        let at = old.iter().position(|o| same(o, item));
        let mut found = at.map(|at| old.remove(at));
        match (item["$patch"].as_str(), &mut found) {
            (Some("delete"), _) => continue,
            (_, Some(found)) => merge(schema, shape, found, item),
            (_, None) => found = Some(cleaned(item)),
        }
        first.extend(found);
    }
    old.splice(0..0, first);
}

/// Copies a value without directives and nulls.
fn cleaned(value: &Value) -> Value {
    match value {
        Value::Object(map) => {
            let kept = map
                .iter()
                .filter(|(k, v)| !k.starts_with('$') && !v.is_null() && v["$patch"] != "delete");
            Value::Object(kept.map(|(k, v)| (k.clone(), cleaned(v))).collect::<Map<_, _>>())
        }
        Value::Array(items) => {
            items.iter().filter(|i| i["$patch"] != "delete").map(cleaned).collect()
        }
        leaf => leaf.clone(),
    }
}
