//! The runtime cost of calls, in cel-go's units with upstream's factors. [`estimate`](crate::estimate) computes the
//! static estimate.

use crate::ast::SORT_BY;
use crate::value::Value;

/// The cost per character of traversing a string.
pub(super) const TRAVERSAL_COST: f64 = 0.1;
/// The cost per character of a regular expression.
pub(super) const REGEX_COST: f64 = 0.25;
/// The cost of one authorization check.
pub(super) const AUTHZ_CHECK_COST: u64 = 350_000;
/// The base cost of a call that creates a list.
pub(super) const NEW_LIST_COST: u64 = 11;
/// The cost of comparing two list items.
pub(super) const COMPARISON_COST: f64 = 2.0;

/// Multiplies a size by a cost factor, rounding up.
pub(super) fn scaled(size: u64, factor: f64) -> u64 {
    // A float-to-integer cast saturates.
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
        "check" => AUTHZ_CHECK_COST,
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
        | "jsonpatch.escapeKey" => text(0, TRAVERSAL_COST),
        "ip" => {
            if matches!(args, [Value::Cidr(_)]) {
                1
            } else {
                text(0, TRAVERSAL_COST)
            }
        }
        "replace" | "split" | "join" | "ip.isCanonical" => text(0, 2.0 * TRAVERSAL_COST),
        "find" | "findAll" | "matches" => {
            scaled(size(0).saturating_add(1), TRAVERSAL_COST).saturating_mul(text(1, REGEX_COST))
        }
        "containsIP" | "containsCIDR" => {
            let strings = if matches!(args.get(1), Some(Value::String(_))) {
                text(1, TRAVERSAL_COST)
            } else {
                0
            };
            let more = if function == "containsCIDR" { text(0, TRAVERSAL_COST) + 1 } else { 0 };
            scaled(2 * size(0), TRAVERSAL_COST) + strings + more
        }
        "startsWith" | "endsWith" => text(1, TRAVERSAL_COST),
        "bytes" | "string" | "format" | "strings.quote"
            if matches!(args.first(), Some(Value::String(_) | Value::Bytes(_))) =>
        {
            text(0, TRAVERSAL_COST)
        }
        "contains" => text(0, TRAVERSAL_COST).saturating_mul(text(1, TRAVERSAL_COST)),
        "validate" => text(1, TRAVERSAL_COST),
        "@in" => match args {
            [_, Value::List(list)] => list.items.len() as u64,
            _ => 1,
        },
        "sets.contains" | "sets.equivalent" | "sets.intersects" => {
            size(0).saturating_mul(size(1)).saturating_add(1)
        }
        "slice" | "reverse" => size(0).saturating_add(NEW_LIST_COST),
        "flatten" => match args.get(1) {
            Some(Value::Int(depth)) => size(0).saturating_mul(u64::try_from(*depth).unwrap_or(0)),
            _ => size(0),
        }
        .saturating_add(NEW_LIST_COST),
        "lists.range" => match args {
            [Value::Int(end)] => u64::try_from(*end).unwrap_or(0).saturating_add(NEW_LIST_COST),
            _ => NEW_LIST_COST,
        },
        "distinct" | "sort" | SORT_BY => match args.last() {
            Some(Value::List(keys)) => ordering(&keys.items),
            _ => NEW_LIST_COST,
        },
        "_==_" if matches!(args, [Value::Ip(_) | Value::Cidr(_), _]) => 1,
        "_==_" | "_!=_" => scaled(size(0).min(size(1)), TRAVERSAL_COST),
        "_<_" | "_<=_" | "_>_" | "_>=_" if both_text() => {
            scaled(size(0).min(size(1)), TRAVERSAL_COST)
        }
        "_+_" if both_text() => scaled(size(0).saturating_add(size(1)), TRAVERSAL_COST),
        _ => 1,
    }
}

/// The cost of comparing every item with every other.
fn ordering(items: &[Value]) -> u64 {
    let text = matches!(items.first(), Some(Value::String(_) | Value::Bytes(_)));
    let each = if text { COMPARISON_COST + TRAVERSAL_COST } else { COMPARISON_COST };
    let pairs = (items.len() as u64).saturating_pow(2);
    ((pairs as f64 * each) as u64).saturating_add(NEW_LIST_COST)
}

/// The cost of traversing a whole value.
fn traversal(value: &Value) -> u64 {
    match value {
        Value::String(s) => (s.len() as f64 * TRAVERSAL_COST) as u64,
        Value::Bytes(b) => (b.len() as f64 * TRAVERSAL_COST) as u64,
        Value::List(list) => list.items.iter().map(traversal).fold(0, u64::saturating_add),
        Value::Map(map) => map
            .iter()
            .map(|(k, v)| traversal(&k.value()) + traversal(v))
            .fold(0, u64::saturating_add),
        _ => 1,
    }
}
