//! The runtime cost of calls, in cel-go's units with upstream's factors. [`estimate`](crate::estimate) computes the
//! static estimate.

use crate::ast::SORT_BY;
use crate::value::Value;

/// The cost per character of traversing a string.
pub(super) const TRAVERSAL: f64 = 0.1;
/// The cost per character of a regular expression.
pub(super) const REGEX: f64 = 0.25;
/// The cost of one authorization check.
pub(super) const CHECK: u64 = 350_000;
/// The base cost of a call that creates a list.
pub(super) const NEW_LIST: u64 = 11;
/// The cost of comparing two list items.
pub(super) const COMPARISON: f64 = 2.0;

/// Multiplies a size by a cost factor, rounding up.
pub(super) fn scaled(size: u64, factor: f64) -> u64 {
    // Casts of floats saturate.
    (size as f64 * factor).ceil() as u64
}

/// The cost of a call, excluding the evaluation of its arguments.
pub(super) fn call_cost(function: &str, args: &[Value]) -> u64 {
    let size = |i: usize| args.get(i).map_or(1, Value::size);
    let text = |i: usize, factor: f64| scaled(size(i), factor);
    let both_text = || {
        matches!(args, [Value::String(_), Value::String(_)] | [Value::Bytes(_), Value::Bytes(_)])
    };
    match function {
        "check" => CHECK,
        "isSorted" | "sum" | "max" | "min" => args.first().map_or(1, traversal),
        "indexOf" | "lastIndexOf" => args.first().map_or(1, traversal),
        "url"
        | "lowerAscii"
        | "upperAscii"
        | "substring"
        | "trim"
        | "cidr"
        | "isIP"
        | "isCIDR"
        | "quantity"
        | "isQuantity"
        | "semver"
        | "isSemver"
        | "jsonpatch.escapeKey" => text(0, TRAVERSAL),
        "ip" => {
            if matches!(args, [Value::Cidr(_)]) {
                1
            } else {
                text(0, TRAVERSAL)
            }
        }
        "replace" | "split" | "join" | "ip.isCanonical" => text(0, 2.0 * TRAVERSAL),
        "find" | "findAll" | "matches" => {
            scaled(size(0).saturating_add(1), TRAVERSAL).saturating_mul(text(1, REGEX))
        }
        "containsIP" | "containsCIDR" => {
            let strings =
                if matches!(args.get(1), Some(Value::String(_))) { text(1, TRAVERSAL) } else { 0 };
            let more = if function == "containsCIDR" { text(0, TRAVERSAL) + 1 } else { 0 };
            scaled(2 * size(0), TRAVERSAL) + strings + more
        }
        "startsWith" | "endsWith" => text(1, TRAVERSAL),
        "bytes" | "string" | "format" | "strings.quote"
            if matches!(args.first(), Some(Value::String(_) | Value::Bytes(_))) =>
        {
            text(0, TRAVERSAL)
        }
        "contains" => text(0, TRAVERSAL).saturating_mul(text(1, TRAVERSAL)),
        "validate" => text(1, TRAVERSAL),
        "@in" => match args {
            [_, Value::List(list)] => list.items.len() as u64,
            _ => 1,
        },
        "sets.contains" | "sets.equivalent" | "sets.intersects" => {
            size(0).saturating_mul(size(1)).saturating_add(1)
        }
        "slice" | "reverse" => size(0).saturating_add(NEW_LIST),
        "flatten" => match args.get(1) {
            Some(Value::Int(depth)) => size(0).saturating_mul(u64::try_from(*depth).unwrap_or(0)),
            _ => size(0),
        }
        .saturating_add(NEW_LIST),
        "lists.range" => match args {
            [Value::Int(end)] => u64::try_from(*end).unwrap_or(0).saturating_add(NEW_LIST),
            _ => NEW_LIST,
        },
        "distinct" | "sort" | SORT_BY => match args.last() {
            Some(Value::List(keys)) => ordering(&keys.items),
            _ => NEW_LIST,
        },
        "_==_" if matches!(args, [Value::Ip(_) | Value::Cidr(_), _]) => 1,
        "_==_" | "_!=_" => scaled(size(0).min(size(1)), TRAVERSAL),
        "_<_" | "_<=_" | "_>_" | "_>=_" if both_text() => scaled(size(0).min(size(1)), TRAVERSAL),
        "_+_" if both_text() => scaled(size(0).saturating_add(size(1)), TRAVERSAL),
        _ => 1,
    }
}

/// The cost of comparing every item with every other.
fn ordering(items: &[Value]) -> u64 {
    let text = matches!(items.first(), Some(Value::String(_) | Value::Bytes(_)));
    let each = if text { COMPARISON + TRAVERSAL } else { COMPARISON };
    let pairs = (items.len() as u64).saturating_pow(2);
    ((pairs as f64 * each) as u64).saturating_add(NEW_LIST)
}

/// The cost of traversing a whole value.
fn traversal(value: &Value) -> u64 {
    match value {
        Value::String(s) => (s.len() as f64 * TRAVERSAL) as u64,
        Value::Bytes(b) => (b.len() as f64 * TRAVERSAL) as u64,
        Value::List(list) => list.items.iter().map(traversal).fold(0, u64::saturating_add),
        Value::Map(map) => map
            .iter()
            .map(|(k, v)| traversal(&k.value()) + traversal(v))
            .fold(0, u64::saturating_add),
        _ => 1,
    }
}
