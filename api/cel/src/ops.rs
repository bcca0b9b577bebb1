//! Operators: arithmetic, comparison, equality, fields and indexes.

use crate::evaluated::{EvalError, Evaluated, no_overload};
use crate::value::to_text;
use crate::value::{Key, List, ListKind, Map, Value};
use std::cmp::Ordering;
use std::sync::Arc;

fn checked<T>(result: Option<T>, make: fn(T) -> Value, message: &str) -> Evaluated {
    result.map(make).ok_or_else(|| message.into())
}

const INT_OVERFLOW: &str = "integer overflow";
const UINT_OVERFLOW: &str = "unsigned integer overflow";
const DURATION_OVERFLOW: &str = "duration overflow";
const TIMESTAMP_OVERFLOW: &str = "timestamp overflow";

/// `_+_`
pub fn add(args: &[Value]) -> Evaluated {
    use Value::*;
    match args {
        [Int(a), Int(b)] => checked(a.checked_add(*b), Int, INT_OVERFLOW),
        [Uint(a), Uint(b)] => checked(a.checked_add(*b), Uint, UINT_OVERFLOW),
        [Double(a), Double(b)] => Ok(Double(a + b)),
        [String(a), String(b)] => Ok(format!("{a}{b}").into()),
        [Bytes(a), Bytes(b)] => Ok(Bytes([&**a, &**b].concat().into())),
        [List(a), List(b)] => Ok(List(Arc::new(add_lists(a, b)))),
        [Timestamp(t), Duration(d)] | [Duration(d), Timestamp(t)] => {
            checked(shift(*t, *d), Timestamp, TIMESTAMP_OVERFLOW)
        }
        [Duration(a), Duration(b)] => checked(a.checked_add(*b), Duration, DURATION_OVERFLOW),
        _ => no_overload(),
    }
}

fn shift(time: jiff::Timestamp, nanos: i64) -> Option<jiff::Timestamp> {
    time.checked_add(jiff::SignedDuration::from_nanos(nanos)).ok()
}

/// Concatenates atomic lists. Lists of type `set` or `map` are merged, as upstream does.
fn add_lists(a: &List, b: &List) -> List {
    let mut items = a.items.clone();
    match &a.kind {
        ListKind::Atomic => items.extend(b.items.iter().cloned()),
        ListKind::Set => {
            for item in &b.items {
                if !a.items.iter().any(|i| equal(i, item)) {
                    items.push(item.clone());
                }
            }
        }
        ListKind::Map(keys) => {
            for item in &b.items {
                match a.items.iter().position(|i| same_keys(i, item, keys)) {
                    Some(place) => items[place] = item.clone(),
                    None => items.push(item.clone()),
                }
            }
        }
    }
    List { items, kind: a.kind.clone() }
}

fn same_keys(a: &Value, b: &Value, keys: &[String]) -> bool {
    let (Value::Map(a), Value::Map(b)) = (a, b) else { return false };
    keys.iter().all(|key| {
        let key = Key::String(key.as_str().into());
        match (a.get(&key), b.get(&key)) {
            (Some(a), Some(b)) => equal(a, b),
            (a, b) => a.is_none() && b.is_none(),
        }
    })
}

/// `_-_`
pub fn subtract(args: &[Value]) -> Evaluated {
    use Value::*;
    match args {
        [Int(a), Int(b)] => checked(a.checked_sub(*b), Int, INT_OVERFLOW),
        [Uint(a), Uint(b)] => checked(a.checked_sub(*b), Uint, UINT_OVERFLOW),
        [Double(a), Double(b)] => Ok(Double(a - b)),
        [Timestamp(a), Timestamp(b)] => {
            let nanos = a.as_nanosecond() - b.as_nanosecond();
            checked(i64::try_from(nanos).ok(), Duration, DURATION_OVERFLOW)
        }
        [Timestamp(t), Duration(d)] => {
            checked(d.checked_neg().and_then(|d| shift(*t, d)), Timestamp, TIMESTAMP_OVERFLOW)
        }
        [Duration(a), Duration(b)] => checked(a.checked_sub(*b), Duration, DURATION_OVERFLOW),
        _ => no_overload(),
    }
}

/// `_*_`
pub fn multiply(args: &[Value]) -> Evaluated {
    use Value::*;
    match args {
        [Int(a), Int(b)] => checked(a.checked_mul(*b), Int, INT_OVERFLOW),
        [Uint(a), Uint(b)] => checked(a.checked_mul(*b), Uint, UINT_OVERFLOW),
        [Double(a), Double(b)] => Ok(Double(a * b)),
        _ => no_overload(),
    }
}

/// `_/_`
pub fn divide(args: &[Value]) -> Evaluated {
    use Value::*;
    match args {
        [Int(_), Int(0)] | [Uint(_), Uint(0)] => Err("division by zero".into()),
        [Int(a), Int(b)] => checked(a.checked_div(*b), Int, INT_OVERFLOW),
        [Uint(a), Uint(b)] => checked(a.checked_div(*b), Uint, UINT_OVERFLOW),
        [Double(a), Double(b)] => Ok(Double(a / b)),
        _ => no_overload(),
    }
}

/// `_%_`
pub fn modulo(args: &[Value]) -> Evaluated {
    use Value::*;
    match args {
        [Int(_), Int(0)] | [Uint(_), Uint(0)] => Err("modulus by zero".into()),
        [Int(a), Int(b)] => checked(a.checked_rem(*b), Int, INT_OVERFLOW),
        [Uint(a), Uint(b)] => checked(a.checked_rem(*b), Uint, UINT_OVERFLOW),
        _ => no_overload(),
    }
}

/// `-_`
pub fn negate(args: &[Value]) -> Evaluated {
    match args {
        [Value::Int(a)] => checked(a.checked_neg(), Value::Int, INT_OVERFLOW),
        [Value::Double(a)] => Ok(Value::Double(-a)),
        _ => no_overload(),
    }
}

/// `!_`
pub fn not(args: &[Value]) -> Evaluated {
    match args {
        [Value::Bool(b)] => Ok(Value::Bool(!b)),
        _ => no_overload(),
    }
}

/// `_==_`
pub fn equals(args: &[Value]) -> Evaluated {
    match args {
        [a, b] => Ok(Value::Bool(equal(a, b))),
        _ => no_overload(),
    }
}

/// `_!=_`
pub fn not_equals(args: &[Value]) -> Evaluated {
    match args {
        [a, b] => Ok(Value::Bool(!equal(a, b))),
        _ => no_overload(),
    }
}

/// Whether two values are equal. Numbers are compared as numbers; values of different types differ.
pub fn equal(a: &Value, b: &Value) -> bool {
    use Value::*;
    match (a, b) {
        (Null, Null) => true,
        (Bool(a), Bool(b)) => a == b,
        (String(a), String(b)) => a == b,
        (Bytes(a), Bytes(b)) => a == b,
        (Timestamp(a), Timestamp(b)) => a == b,
        (Duration(a), Duration(b)) => a == b,
        (List(a), List(b)) => equal_lists(a, b),
        (Map(a), Map(b)) => {
            Arc::ptr_eq(a, b)
                || a.len() == b.len()
                    && a.iter().zip(b.iter()).all(|((k, v), (l, w))| k == l && equal(v, w))
        }
        (Object(a), Object(b)) => {
            a.name == b.name
                && a.fields.len() == b.fields.len()
                && a.fields.iter().zip(&b.fields).all(|((k, v), (l, w))| k == l && equal(v, w))
        }
        (Type(a), Type(b)) => type_head(a) == type_head(b),
        (Optional(a), Optional(b)) => match (a, b) {
            (None, None) => true,
            (Some(a), Some(b)) => equal(a, b),
            _ => false,
        },
        (Quantity(a), Quantity(b)) => a == b,
        (Url(a), Url(b)) => a.text == b.text,
        (Ip(a), Ip(b)) => a == b,
        (Cidr(a), Cidr(b)) => a == b,
        (Semver(a), Semver(b)) => a.compare(b) == Ordering::Equal,
        (Format(a), Format(b)) => a == b,
        (Int(_) | Uint(_) | Double(_), Int(_) | Uint(_) | Double(_)) => {
            compare(a, b) == Some(Ordering::Equal)
        }
        _ => false,
    }
}

/// A type without its parameters: `type([1]) == list`.
fn type_head(ty: &crate::types::Type) -> String {
    let shown = ty.to_string();
    shown.split('(').next().unwrap_or_default().to_string()
}

fn equal_lists(a: &List, b: &List) -> bool {
    if a.items.len() != b.items.len() {
        return false;
    }
    match &a.kind {
        ListKind::Atomic => a.items.iter().zip(&b.items).all(|(a, b)| equal(a, b)),
        _ => a.items.iter().all(|a| b.items.iter().any(|b| equal(a, b))),
    }
}

/// Compares two values. Returns `None` if they are not comparable.
pub fn compare(a: &Value, b: &Value) -> Option<Ordering> {
    use Value::*;
    match (a, b) {
        (Int(a), Int(b)) => Some(a.cmp(b)),
        (Uint(a), Uint(b)) => Some(a.cmp(b)),
        (Int(a), Uint(b)) => Some(i128::from(*a).cmp(&i128::from(*b))),
        (Uint(a), Int(b)) => Some(i128::from(*a).cmp(&i128::from(*b))),
        (Double(a), Double(b)) => a.partial_cmp(b),
        (Double(d), Int(i)) => compare_double(*d, i128::from(*i)),
        (Double(d), Uint(u)) => compare_double(*d, i128::from(*u)),
        (Int(i), Double(d)) => compare_double(*d, i128::from(*i)).map(Ordering::reverse),
        (Uint(u), Double(d)) => compare_double(*d, i128::from(*u)).map(Ordering::reverse),
        (Bool(a), Bool(b)) => Some(a.cmp(b)),
        (String(a), String(b)) => Some(a.cmp(b)),
        (Bytes(a), Bytes(b)) => Some(a.cmp(b)),
        (Timestamp(a), Timestamp(b)) => Some(a.cmp(b)),
        (Duration(a), Duration(b)) => Some(a.cmp(b)),
        _ => None,
    }
}

/// Compares a double with an integer exactly.
fn compare_double(d: f64, whole: i128) -> Option<Ordering> {
    if d.is_nan() {
        return None;
    }
    // Outside the range of any 64-bit integer; the cast below would saturate.
    if d.abs() >= 1e30 {
        return Some(if d > 0.0 { Ordering::Greater } else { Ordering::Less });
    }
    let floor = d.floor();
    Some(match (floor as i128).cmp(&whole) {
        Ordering::Equal if d > floor => Ordering::Greater,
        other => other,
    })
}

fn ordered(args: &[Value], predicate: fn(Ordering) -> bool) -> Evaluated {
    match args {
        [Value::Double(a), _] | [_, Value::Double(a)] if a.is_nan() => Ok(Value::Bool(false)),
        [a, b] => compare(a, b).map(|o| Value::Bool(predicate(o))).ok_or(EvalError::NoOverload),
        _ => no_overload(),
    }
}

/// `_<_`
pub fn less(args: &[Value]) -> Evaluated {
    ordered(args, Ordering::is_lt)
}

/// `_<=_`
pub fn less_equals(args: &[Value]) -> Evaluated {
    ordered(args, Ordering::is_le)
}

/// `_>_`
pub fn greater(args: &[Value]) -> Evaluated {
    ordered(args, Ordering::is_gt)
}

/// `_>=_`
pub fn greater_equals(args: &[Value]) -> Evaluated {
    ordered(args, Ordering::is_ge)
}

/// `@in`
pub fn contains(args: &[Value]) -> Evaluated {
    match args {
        [item, Value::List(list)] => Ok(list.items.iter().any(|i| equal(i, item)).into()),
        [key, Value::Map(map)] => Ok(Key::of(key).is_some_and(|k| map.contains_key(&k)).into()),
        _ => no_overload(),
    }
}

/// `operand.field`
pub fn field(operand: &Value, field: &str) -> Evaluated {
    let found = match operand {
        Value::Map(map) => map.get(&Key::String(field.into())),
        Value::Object(object) => object.fields.get(field),
        Value::Optional(None) => return Ok(Value::Optional(None)),
        Value::Optional(Some(inner)) => return optional_field(&[(**inner).clone(), field.into()]),
        Value::Null => None,
        _ => return no_overload(),
    };
    found.cloned().ok_or_else(|| format!("no such key: {field}").into())
}

/// `_?._`
pub fn optional_field(args: &[Value]) -> Evaluated {
    let [operand, Value::String(name)] = args else { return no_overload() };
    let found = match operand {
        Value::Map(map) => map.get(&Key::String(name.clone())),
        Value::Object(object) => object.fields.get(&**name),
        Value::Optional(None) => None,
        Value::Optional(Some(inner)) => {
            return optional_field(&[(**inner).clone(), args[1].clone()]);
        }
        _ => return no_overload(),
    };
    Ok(Value::Optional(found.cloned().map(Arc::new)))
}

/// Formats a value for an error message.
pub(super) fn shown(value: &Value) -> String {
    match value {
        Value::String(s) => s.to_string(),
        other => to_text(other).unwrap_or_else(|| other.type_of().to_string()),
    }
}

/// `_[_]`
pub fn index(args: &[Value]) -> Evaluated {
    match args {
        [Value::List(list), index] => {
            let Some(Key::Int(place)) = Key::of(index) else { return no_overload() };
            let item = usize::try_from(place).ok().and_then(|i| list.items.get(i));
            item.cloned().ok_or_else(|| format!("index out of bounds: {place}").into())
        }
        [Value::Map(map), key] => {
            let found = Key::of(key).and_then(|k| map.get(&k));
            found.cloned().ok_or_else(|| format!("no such key: {}", shown(key)).into())
        }
        [Value::Object(object), Value::String(name)] => {
            let found = object.fields.get(&**name).cloned();
            found.ok_or_else(|| format!("no such key: {name}").into())
        }
        [Value::Optional(None), _] => Ok(Value::Optional(None)),
        [Value::Optional(Some(inner)), key] => optional_index(&[(**inner).clone(), key.clone()]),
        _ => no_overload(),
    }
}

/// `_[?_]`
pub fn optional_index(args: &[Value]) -> Evaluated {
    let found = match args {
        [Value::List(list), Value::Int(place)] => {
            usize::try_from(*place).ok().and_then(|i| list.items.get(i))
        }
        [Value::Map(map), key] => Key::of(key).and_then(|k| map.get(&k)),
        [Value::Optional(None), _] => None,
        [Value::Optional(Some(inner)), key] => {
            return optional_index(&[(**inner).clone(), key.clone()]);
        }
        _ => return no_overload(),
    };
    Ok(Value::Optional(found.cloned().map(Arc::new)))
}

/// `cel.@mapInsert`
pub(super) fn map_insert(map: Value, rest: Vec<Value>) -> Evaluated {
    let Value::Map(mut map) = map else { return no_overload() };
    let mut insert = |key: Key, value: Value| {
        let entries: &mut Map = Arc::make_mut(&mut map);
        match entries.insert(key.clone(), value) {
            Some(_) => Err(format!("insert failed: key {} already exists", shown(&key.value()))),
            None => Ok(()),
        }
    };
    match rest.as_slice() {
        [key, value] => {
            let key = Key::of(key).ok_or_else(|| EvalError::from("unsupported key type"))?;
            insert(key, value.clone())?;
        }
        [Value::Map(entries)] => {
            for (key, value) in entries.iter() {
                insert(key.clone(), value.clone())?;
            }
        }
        _ => return no_overload(),
    }
    Ok(Value::Map(map))
}
