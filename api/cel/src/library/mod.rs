//! Maps function names to implementations, and implements the optional and quantity functions.

mod format_functions;
mod lists;
mod net_functions;
mod printf;
mod semver_functions;
pub(crate) mod strings;
pub mod time;
mod url_functions;

use crate::evaluated::EvalError;
use crate::evaluated::{Builtin, Evaluated, no_overload};
use crate::value::Value;
use crate::{authz, convert, ops};
use rkube_primitives::quantity::Quantity;
use std::cmp::Ordering;
use std::sync::Arc;

/// Looks up the implementation of a function.
pub fn builtin(name: &str) -> Option<Builtin> {
    operators(name)
        .or_else(|| lists::builtin(name))
        .or_else(|| convert::builtin(name))
        .or_else(|| strings::builtin(name))
        .or_else(|| time::builtin(name))
        .or_else(|| net_functions::builtin(name))
        .or_else(|| url_functions::builtin(name))
        .or_else(|| semver_functions::builtin(name))
        .or_else(|| quantities(name))
        .or_else(|| format_functions::builtin(name))
        .or_else(|| authz::builtin(name))
}

fn operators(name: &str) -> Option<Builtin> {
    Some(match name {
        "_+_" => ops::add,
        "_-_" => ops::subtract,
        "_*_" => ops::multiply,
        "_/_" => ops::divide,
        "_%_" => ops::modulo,
        "-_" => ops::negate,
        "!_" => ops::not,
        "_==_" => ops::equals,
        "_!=_" => ops::not_equals,
        "_<_" => ops::less,
        "_<=_" => ops::less_equals,
        "_>_" => ops::greater,
        "_>=_" => ops::greater_equals,
        "@in" => ops::contains,
        "_[_]" => ops::index,
        "_[?_]" => ops::optional_index,
        "_?._" => ops::optional_field,
        "size" => size,
        "type" => |args| match args {
            [value] => Ok(Value::Type(Arc::new(value.type_of()))),
            _ => no_overload(),
        },
        "dyn" => |args| args.first().cloned().ok_or(EvalError::NoOverload),
        "optional.of" => |args| match args {
            [value] => Ok(Value::Optional(Some(Arc::new(value.clone())))),
            _ => no_overload(),
        },
        "optional.ofNonZeroValue" => |args| match args {
            [value] if is_zero(value) => Ok(Value::Optional(None)),
            [value] => Ok(Value::Optional(Some(Arc::new(value.clone())))),
            _ => no_overload(),
        },
        "optional.none" => |_| Ok(Value::Optional(None)),
        "value" => |args| match args {
            [Value::Optional(Some(value))] => Ok((**value).clone()),
            [Value::Optional(None)] => Err("optional.none() dereference".into()),
            _ => no_overload(),
        },
        "hasValue" => |args| match args {
            [Value::Optional(value)] => Ok(value.is_some().into()),
            _ => no_overload(),
        },
        "cel.@mapInsert" => |args| match args {
            [map, rest @ ..] => ops::map_insert(map.clone(), rest.to_vec()),
            _ => no_overload(),
        },
        _ => return None,
    })
}

fn size(args: &[Value]) -> Evaluated {
    match args {
        [v @ (Value::String(_) | Value::Bytes(_) | Value::List(_) | Value::Map(_))] => {
            Ok(Value::Int(v.size() as i64))
        }
        _ => no_overload(),
    }
}

fn is_zero(value: &Value) -> bool {
    match value {
        Value::Null | Value::Optional(None) => true,
        Value::Bool(b) => !b,
        Value::Int(i) => *i == 0,
        Value::Uint(u) => *u == 0,
        Value::Double(d) => *d == 0.0,
        Value::Duration(d) => *d == 0,
        Value::Object(o) => o.fields.is_empty(),
        Value::String(_) | Value::Bytes(_) | Value::List(_) | Value::Map(_) => value.size() == 0,
        _ => false,
    }
}

fn quantities(name: &str) -> Option<Builtin> {
    Some(match name {
        "quantity" => |args| match args {
            [Value::String(s)] => {
                Quantity::parse(s).map(Value::Quantity).map_err(|e| e.to_string().into())
            }
            _ => no_overload(),
        },
        "isQuantity" => |args| match args {
            [Value::String(s)] => Ok(Quantity::parse(s).is_ok().into()),
            _ => no_overload(),
        },
        "sign" => |args| match args {
            [Value::Quantity(q)] if q.is_zero() => Ok(Value::Int(0)),
            [Value::Quantity(q)] => Ok(Value::Int(if q.is_negative() { -1 } else { 1 })),
            _ => no_overload(),
        },
        "isInteger" => |args| match args {
            [Value::Quantity(q)] => Ok(q.is_integer().into()),
            _ => no_overload(),
        },
        "asInteger" => |args| match args {
            [Value::Quantity(q)] if q.is_integer() => Ok(Value::Int(q.value())),
            [Value::Quantity(_)] => Err("cannot convert value to integer".into()),
            _ => no_overload(),
        },
        "asApproximateFloat" => |args| match args {
            [Value::Quantity(q)] => Ok(Value::Double(q.approximate())),
            _ => no_overload(),
        },
        "add" => |args| match args {
            [Value::Quantity(a), Value::Quantity(b)] => Ok(Value::Quantity(*a + *b)),
            [Value::Quantity(a), Value::Int(b)] => Ok(Value::Quantity(*a + Quantity::from_i64(*b))),
            _ => no_overload(),
        },
        "sub" => |args| match args {
            [Value::Quantity(a), Value::Quantity(b)] => Ok(Value::Quantity(*a - *b)),
            [Value::Quantity(a), Value::Int(b)] => Ok(Value::Quantity(*a - Quantity::from_i64(*b))),
            _ => no_overload(),
        },
        "isGreaterThan" => |args| Ok(compare_operands(args)?.is_gt().into()),
        "isLessThan" => |args| Ok(compare_operands(args)?.is_lt().into()),
        "compareTo" => |args| Ok(Value::Int(compare_operands(args)? as i64)),
        _ => return None,
    })
}

/// Compares two quantities or two versions, which share the comparison functions' names.
fn compare_operands(args: &[Value]) -> Result<Ordering, crate::evaluated::EvalError> {
    match args {
        [Value::Quantity(a), Value::Quantity(b)] => Ok(a.cmp(b)),
        [Value::Semver(a), Value::Semver(b)] => Ok(a.compare(b)),
        _ => Err(EvalError::NoOverload),
    }
}
