//! Generates a sequence from a seed. Each step writes a sample with a few random changes.

use crate::catalog::{Catalog, Kind};
use crate::known::Known;
use crate::sequence::{Sequence, Step, Verb};
use rand::prelude::*;
use serde_json::{Map, Value, json};

const MANAGERS: [&str; 3] = ["a", "b", "c"];

pub struct Generator<'a> {
    catalog: &'a Catalog,
    known: &'a Known,
    kind: &'a Kind,
    rng: StdRng,
}

/// Returns the JSON pointers of all values below `value`, parents first.
pub fn pointers(value: &Value) -> Vec<String> {
    let children: Vec<(String, &Value)> = match value {
        Value::Object(map) => map.iter().map(|(key, child)| (escape(key), child)).collect(),
        Value::Array(list) => list.iter().enumerate().map(|(i, v)| (i.to_string(), v)).collect(),
        _ => Vec::new(),
    };
    let mut all = Vec::new();
    for (token, child) in children {
        all.push(format!("/{token}"));
        all.extend(pointers(child).into_iter().map(|below| format!("/{token}{below}")));
    }
    all
}

pub fn escape(key: &str) -> String {
    key.replace('~', "~0").replace('/', "~1")
}

/// Applies one JSON patch operation. Returns false if its path does not exist.
pub fn edit(object: &mut Value, operation: Value) -> bool {
    json_patch::patch(object, &[serde_json::from_value(operation).unwrap()]).is_ok()
}

/// Whether the pointer leads to a part of an object's identity, which is never changed.
pub fn is_identity(pointer: &str) -> bool {
    ["/apiVersion", "/kind", "/metadata", "/metadata/name"].contains(&pointer)
}

/// The merge patch that turns `old` into `new`.
fn merge_patch(old: &Value, new: &Value) -> Value {
    let (Some(old), Some(new)) = (old.as_object(), new.as_object()) else { return new.clone() };
    let removed = old.keys().filter(|key| !new.contains_key(*key));
    let mut patch: Map<String, Value> = removed.map(|key| (key.clone(), Value::Null)).collect();
    for (key, value) in new.iter().filter(|(key, value)| old.get(*key) != Some(value)) {
        patch.insert(key.clone(), merge_patch(old.get(key).unwrap_or(&Value::Null), value));
    }
    patch.into()
}

fn zero_of(value: &Value) -> Value {
    match value {
        Value::Null => Value::Null,
        Value::Bool(_) => json!(false),
        Value::Number(_) => json!(0),
        Value::String(_) => json!(""),
        Value::Array(_) => json!([]),
        Value::Object(_) => json!({}),
    }
}

impl<'a> Generator<'a> {
    /// The seeds go through all samples in turn.
    pub fn sequence(catalog: &'a Catalog, known: &'a Known, seed: u64) -> Sequence {
        let samples = catalog.kinds.iter().flat_map(|k| k.samples.iter().map(move |s| (k, s)));
        let samples: Vec<(&Kind, &Value)> = samples.collect();
        let (kind, sample) = samples[seed as usize % samples.len()];
        let mut generator = Generator { catalog, known, kind, rng: StdRng::seed_from_u64(seed) };
        let mut sample = sample.clone();
        let name = sample["metadata"].as_object_mut().unwrap().remove("name").unwrap();
        let steps = generator.steps(&sample);
        Sequence { path: kind.path.clone(), name: name.as_str().unwrap().into(), steps }
    }

    fn steps(&mut self, sample: &Value) -> Vec<Step> {
        use Verb::*;
        let mut previous = self.variant(sample, 0.4);
        let first = *[Create, Apply].choose(&mut self.rng).unwrap();
        let mut steps = vec![self.step(first, "a", "", previous.clone())];
        // The first step may be rejected.
        if previous != *sample && self.rng.random_bool(0.5) {
            previous = sample.clone();
            steps.push(self.step(Apply, "a", "", sample.clone()));
        }
        let verbs = [Replace, Update, JsonPatch, MergePatch, StrategicPatch];
        let verbs = [&verbs[..], &[Apply; 3], &[ForceApply; 2]].concat();
        for _ in 0..self.rng.random_range(1..=4) {
            let verb = *verbs.choose(&mut self.rng).unwrap();
            let manager = MANAGERS[self.rng.random_range(0..4_usize).saturating_sub(1)];
            let subresource = match self.kind.subresources.choose(&mut self.rng) {
                Some(name) if self.rng.random_bool(0.25) => name.as_str(),
                _ => "",
            };
            if subresource == "scale" {
                let verb = *[MergePatch, Apply, ForceApply].choose(&mut self.rng).unwrap();
                let spec = json!({"replicas": self.rng.random_range(0..3)});
                let body = json!({"apiVersion": "autoscaling/v1", "kind": "Scale", "spec": spec});
                steps.push(self.step(verb, manager, subresource, body));
                continue;
            }
            let object = self.variant(sample, 0.65);
            // The main resource ignores the status, so a patch of the status starts without one.
            if subresource == "status" {
                previous.as_object_mut().unwrap().remove("status");
            }
            let body = match verb {
                Update | MergePatch | StrategicPatch => merge_patch(&previous, &object),
                JsonPatch => json!(json_patch::diff(&previous, &object)),
                Apply | ForceApply if self.rng.random_bool(0.25) => self.part(&object),
                _ => object.clone(),
            };
            steps.push(self.step(verb, manager, subresource, body));
            previous = object;
        }
        steps
    }

    fn step(&self, verb: Verb, manager: &str, subresource: &str, body: Value) -> Step {
        let manager = manager.into();
        let subresource = subresource.into();
        Step { verb, manager, subresource, dry_run: self.kind.dry_run, body }
    }

    /// The sample with random changes. Each further change is made with the given probability.
    fn variant(&mut self, sample: &Value, probability: f64) -> Value {
        let mut object = sample.clone();
        while self.rng.random_bool(probability) {
            let operation = self.rng.random_range(0..10);
            let value = self.random_value(&object);
            let change = match (operation, value) {
                (0..3, Some((path, _))) => json!({"op": "remove", "path": path}),
                (3, Some((path, v))) => json!({"op": "replace", "path": path, "value": zero_of(v)}),
                (4, Some((path, _))) => json!({"op": "replace", "path": path, "value": null}),
                (5..8, _) => self.swap(),
                _ => self.addition(&object),
            };
            if !change.is_null() {
                edit(&mut object, change);
            }
        }
        object
    }

    fn random_value<'v>(&mut self, object: &'v Value) -> Option<(String, &'v Value)> {
        let pointer = pointers(object).into_iter().filter(|p| !is_identity(p));
        let pointer = pointer.choose(&mut self.rng)?;
        object.pointer(&pointer).map(|value| (pointer, value))
    }

    /// An operation that copies a value from any sample of the kind.
    fn swap(&mut self) -> Value {
        let other = self.kind.samples.choose(&mut self.rng).unwrap();
        let change = self.random_value(other);
        change.map_or(Value::Null, |(path, v)| json!({"op": "add", "path": path, "value": v}))
    }

    /// An operation that sets a field of the schema to null, to zero or to a simple value.
    fn addition(&mut self, object: &Value) -> Value {
        let mut fields = Vec::new();
        self.fields(object, &self.kind.schema, "", &mut fields);
        let Some((path, schema)) = fields.choose(&mut self.rng) else { return Value::Null };
        let mut values = match schema["type"].as_str() {
            Some("object") => vec![json!({})],
            Some("array") => vec![json!([])],
            Some("boolean") => vec![json!(false), json!(true)],
            Some("integer") => vec![json!(0), json!(1)],
            Some("string") if schema["format"] != "date-time" => vec![json!("")],
            _ => Vec::new(),
        };
        values.extend(schema["enum"].as_array().into_iter().flatten().cloned());
        values.push(Value::Null);
        json!({"op": "add", "path": path, "value": values.choose(&mut self.rng)})
    }

    /// Collects the pointers and schemas of the fields that the structs in a value can have.
    fn fields(&self, value: &Value, of: &'a Value, at: &str, out: &mut Vec<(String, &'a Value)>) {
        let (type_name, schema) = self.catalog.resolve(of);
        for (i, item) in value.as_array().into_iter().flatten().enumerate() {
            self.fields(item, &schema["items"], &format!("{at}/{i}"), out);
        }
        if !value.is_object() {
            return;
        }
        for (name, field) in schema["properties"].as_object().into_iter().flatten() {
            let pointer = format!("{at}/{}", escape(name));
            self.fields(&value[name], field, &pointer, out);
            if !is_identity(&pointer) && !self.known.excludes(type_name, name) {
                out.push((pointer, self.catalog.resolve(field).1));
            }
        }
    }

    /// Some of an object's fields, as a manager applies them that owns only a part of the object.
    fn part(&mut self, object: &Value) -> Value {
        let mut part = object.clone();
        for path in pointers(object).iter().rev().filter(|path| !is_identity(path)) {
            let is_block = object.pointer(path).is_some_and(|v| v.is_object() || v.is_array());
            if self.rng.random_bool(if is_block { 0.3 } else { 0.05 }) {
                edit(&mut part, json!({"op": "remove", "path": path}));
            }
        }
        part
    }
}
