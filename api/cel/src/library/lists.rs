//! List functions: sums, minima and maxima, set operations, slicing and sorting.

use crate::ast::SORT_BY;
use crate::evaluated::Evaluated;
use crate::evaluated::{Builtin, no_overload};
use crate::ops;
use crate::value::Value;
use std::cmp::Ordering;

/// Looks up the implementation of a list function.
pub fn builtin(name: &str) -> Option<Builtin> {
    Some(match name {
        "isSorted" => |args| match args {
            [Value::List(list)] => {
                let in_order =
                    |pair: &[Value]| ops::compare(&pair[0], &pair[1]).is_some_and(Ordering::is_le);
                Ok(list.items.windows(2).all(in_order).into())
            }
            _ => no_overload(),
        },
        "sum" => |args| match args {
            [Value::List(list)] => {
                let mut items = list.items.iter();
                let first = items.next().cloned().unwrap_or(Value::Int(0));
                items.try_fold(first, |sum, item| ops::add(&[sum, item.clone()]))
            }
            _ => no_overload(),
        },
        "min" => |args| extreme(args, "min", Ordering::is_lt),
        "max" => |args| extreme(args, "max", Ordering::is_gt),
        "sets.contains" => |args| match args {
            [Value::List(all), Value::List(some)] => Ok(subset(&some.items, &all.items).into()),
            _ => no_overload(),
        },
        "sets.equivalent" => |args| match args {
            [Value::List(a), Value::List(b)] => {
                Ok((subset(&a.items, &b.items) && subset(&b.items, &a.items)).into())
            }
            _ => no_overload(),
        },
        "sets.intersects" => |args| match args {
            [Value::List(a), Value::List(b)] => {
                Ok(a.items.iter().any(|x| b.items.iter().any(|y| ops::equal(x, y))).into())
            }
            _ => no_overload(),
        },
        "slice" => slice,
        "flatten" => |args| match args {
            [Value::List(list)] => flatten(&list.items, 1),
            [Value::List(list), Value::Int(depth)] => flatten(&list.items, *depth),
            _ => no_overload(),
        },
        "lists.range" => |args| match args {
            [Value::Int(end)] => Ok((0..*end).map(Value::Int).collect::<Vec<_>>().into()),
            _ => no_overload(),
        },
        "reverse" => |args| match args {
            [Value::List(list)] => Ok(list.items.iter().rev().cloned().collect::<Vec<_>>().into()),
            _ => no_overload(),
        },
        "distinct" => |args| match args {
            [Value::List(list)] => Ok(distinct(&list.items).into()),
            _ => no_overload(),
        },
        "sort" => |args| match args {
            [Value::List(list)] => sorted(&list.items, &list.items),
            _ => no_overload(),
        },
        SORT_BY => |args| match args {
            [Value::List(list), Value::List(keys)] => sorted(&list.items, &keys.items),
            _ => no_overload(),
        },
        _ => return None,
    })
}

fn subset(some: &[Value], all: &[Value]) -> bool {
    some.iter().all(|x| all.iter().any(|y| ops::equal(x, y)))
}

fn extreme(args: &[Value], name: &str, better: fn(Ordering) -> bool) -> Evaluated {
    let [Value::List(list)] = args else { return no_overload() };
    let mut items = list.items.iter();
    let Some(mut best) = items.next() else {
        return Err(format!("{name} called on empty list").into());
    };
    for item in items {
        match ops::compare(item, best) {
            Some(order) if better(order) => best = item,
            Some(_) => {}
            None => return no_overload(),
        }
    }
    Ok(best.clone())
}

fn slice(args: &[Value]) -> Evaluated {
    let [Value::List(list), Value::Int(start), Value::Int(end)] = args else {
        return no_overload();
    };
    let why = if *start < 0 || *end < 0 {
        "negative indexes not supported".into()
    } else if start > end {
        "start index must be less than or equal to end index".into()
    } else {
        format!("list is length {}", list.items.len())
    };
    let part = usize::try_from(*start).ok().zip(usize::try_from(*end).ok());
    let part = part.and_then(|(start, end)| list.items.get(start..end));
    let part = part.ok_or_else(|| format!("cannot slice({start}, {end}), {why}"))?;
    Ok(part.to_vec().into())
}

/// Flattens nested lists up to `depth` levels.
fn flatten(items: &[Value], depth: i64) -> Evaluated {
    if depth < 0 {
        return Err("level must be non-negative".into());
    }
    let mut flat = Vec::new();
    let mut open = vec![(items.iter(), depth)];
    while let Some((items, depth)) = open.last_mut() {
        let depth = *depth;
        match items.next() {
            Some(Value::List(inner)) if depth > 0 => open.push((inner.items.iter(), depth - 1)),
            Some(item) => flat.push(item.clone()),
            None => drop(open.pop()),
        }
    }
    Ok(flat.into())
}

fn distinct(items: &[Value]) -> Vec<Value> {
    let mut seen: Vec<Value> = Vec::new();
    for item in items {
        if !seen.iter().any(|known| ops::equal(known, item)) {
            seen.push(item.clone());
        }
    }
    seen
}

/// Sorts the items by their associated keys.
fn sorted(items: &[Value], keys: &[Value]) -> Evaluated {
    let first = keys.first().map(Value::type_of);
    if keys.iter().any(|key| Some(key.type_of()) != first) {
        return Err("list elements must have the same type".into());
    }
    if keys.first().is_some_and(|key| ops::compare(key, key).is_none()) {
        return Err("list elements must be comparable".into());
    }
    let mut pairs: Vec<(&Value, &Value)> = keys.iter().zip(items).collect();
    pairs.sort_by(|(a, _), (b, _)| ops::compare(a, b).unwrap_or(Ordering::Equal));
    Ok(pairs.into_iter().map(|(_, item)| item.clone()).collect::<Vec<_>>().into())
}
