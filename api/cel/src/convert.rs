//! Type conversion functions, with Go's string formats.

use crate::evaluated::Evaluated;
use crate::evaluated::{Builtin, no_overload};
use crate::library::time::{parse_duration, parse_timestamp};
use crate::value::Value;
use crate::value::to_text;

/// Looks up the implementation of a conversion function.
pub fn builtin(name: &str) -> Option<Builtin> {
    Some(match name {
        "int" => int,
        "uint" => uint,
        "double" => double,
        "bool" => bool,
        "string" => string,
        "bytes" => |args| match args {
            [v @ Value::Bytes(_)] => Ok(v.clone()),
            [Value::String(s)] => Ok(Value::Bytes(s.as_bytes().into())),
            _ => no_overload(),
        },
        "timestamp" => |args| match args {
            [v @ Value::Timestamp(_)] => Ok(v.clone()),
            [Value::String(s)] => parse_timestamp(s),
            [Value::Int(seconds)] => jiff::Timestamp::from_second(*seconds)
                .map(Value::Timestamp)
                .map_err(|_| "timestamp overflow".into()),
            _ => no_overload(),
        },
        "duration" => |args| match args {
            [v @ Value::Duration(_)] => Ok(v.clone()),
            [Value::String(s)] => parse_duration(s),
            [Value::Int(nanos)] => Ok(Value::Duration(*nanos)),
            _ => no_overload(),
        },
        _ => return None,
    })
}

const INT_OVERFLOW: &str = "integer overflow";
const UINT_OVERFLOW: &str = "unsigned integer overflow";

fn int(args: &[Value]) -> Evaluated {
    match args {
        [Value::Int(i)] => Ok(Value::Int(*i)),
        [Value::Uint(u)] => i64::try_from(*u).map(Value::Int).map_err(|_| INT_OVERFLOW.into()),
        // Both bounds are exclusive.
        [Value::Double(d)] if *d > i64::MIN as f64 && *d < i64::MAX as f64 => {
            Ok(Value::Int(*d as i64))
        }
        [Value::Double(_)] => Err(INT_OVERFLOW.into()),
        [Value::String(s)] => s.parse().map(Value::Int).map_err(|_| failed(s, "int")),
        [Value::Timestamp(t)] => Ok(Value::Int(t.as_second())),
        [Value::Duration(d)] => Ok(Value::Int(*d)),
        _ => no_overload(),
    }
}

fn uint(args: &[Value]) -> Evaluated {
    match args {
        [Value::Uint(u)] => Ok(Value::Uint(*u)),
        [Value::Int(i)] => u64::try_from(*i).map(Value::Uint).map_err(|_| UINT_OVERFLOW.into()),
        [Value::Double(d)] if *d > -1.0 && *d < u64::MAX as f64 => Ok(Value::Uint(*d as u64)),
        [Value::Double(_)] => Err(UINT_OVERFLOW.into()),
        [Value::String(s)] => s.parse().map(Value::Uint).map_err(|_| failed(s, "uint")),
        _ => no_overload(),
    }
}

fn double(args: &[Value]) -> Evaluated {
    match args {
        [Value::Double(d)] => Ok(Value::Double(*d)),
        [Value::Int(i)] => Ok(Value::Double(*i as f64)),
        [Value::Uint(u)] => Ok(Value::Double(*u as f64)),
        [Value::String(s)] => s.parse().map(Value::Double).map_err(|_| failed(s, "double")),
        _ => no_overload(),
    }
}

fn bool(args: &[Value]) -> Evaluated {
    match args {
        [Value::Bool(b)] => Ok(Value::Bool(*b)),
        [Value::String(s)] => match &**s {
            "1" | "t" | "T" | "TRUE" | "true" | "True" => Ok(Value::Bool(true)),
            "0" | "f" | "F" | "FALSE" | "false" | "False" => Ok(Value::Bool(false)),
            _ => Err(failed(s, "bool")),
        },
        _ => no_overload(),
    }
}

fn failed(text: &str, ty: &str) -> crate::evaluated::EvalError {
    format!("type conversion error from 'string' to '{ty}': {text:?}").into()
}

fn string(args: &[Value]) -> Evaluated {
    match args {
        [Value::Bytes(b)] => match std::str::from_utf8(b) {
            Ok(text) => Ok(text.into()),
            Err(_) => Err("invalid UTF-8 in bytes, cannot convert to string".into()),
        },
        [value] => match to_text(value) {
            Some(text) => Ok(text.into()),
            None => no_overload(),
        },
        _ => no_overload(),
    }
}
