//! Compares cost estimates with upstream's.

use super::rule::{compile, env};
use super::shape::shape;
use rkube_cel::{ObjectTable, ObjectTypes};
use serde_json::{Value as Json, json};
use std::sync::Arc;

fn schema() -> Json {
    let text = json!({"type": "string"});
    let row = json!({"type": "object", "properties": {"id": text, "note": text}});
    let cells = json!({"type": "array", "maxItems": 10, "items": text});
    json!({"type": "object", "properties": {
        "word": text,
        "shade": {"type": "string", "enum": ["red", "blue", "green"]},
        "blob": {"type": "string", "format": "byte"},
        "wait": {"type": "string", "format": "duration"},
        "count": {"type": "integer"},
        "port": {"x-kubernetes-int-or-string": true},
        "words": {"type": "array", "items": text},
        "few": {"type": "array", "maxItems": 3, "items": {"type": "string", "maxLength": 5}},
        "counts": {"type": "array", "items": {"type": "integer"}},
        "grid": {"type": "array", "maxItems": 10, "items": cells},
        "rows": {"type": "array", "items": row},
        "labels": {"type": "object", "additionalProperties": text},
    }})
}

#[test]
fn cost_estimates_match_upstream() {
    let mut table = ObjectTable::default();
    let shape = shape(&schema(), false, "self", &mut table).unwrap();
    let table: Arc<dyn ObjectTypes> = Arc::new(table);
    let env = env(&shape, &table, false);
    let lines = include_str!("costs.txt").lines().filter(|l| !l.is_empty() && !l.starts_with('#'));
    let wrong: Vec<String> = lines
        .filter_map(|line| {
            let (cost, text) = line.split_once(' ').unwrap();
            let program = compile(&env, text).unwrap_or_else(|why| panic!("{text}: {why}"));
            let found = program.estimate(&env).max;
            (found != cost.parse::<u64>().unwrap()).then(|| format!("{found}, not {line}"))
        })
        .collect();
    assert!(wrong.is_empty(), "{wrong:#?}");
}
