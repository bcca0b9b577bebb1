//! String functions: searching, splitting, replacing and regular expressions.

use crate::evaluated::{Builtin, EvalError, Evaluated, no_overload};
use crate::ops;
use crate::value::Value;
use regex::Regex;

/// The maximum length of a result. Without it, a short expression could allocate any amount.
pub const MAX_STRING_LEN: usize = 16 << 20;
/// A compiled pattern's size limit, in bytes.
const MAX_REGEX_SIZE: usize = 4 << 20;

/// Looks up the implementation of a string function.
pub fn builtin(name: &str) -> Option<Builtin> {
    Some(match name {
        "contains" => |args| two(args, |s, t| s.contains(t).into()),
        "startsWith" => |args| two(args, |s, t| s.starts_with(t).into()),
        "endsWith" => |args| two(args, |s, t| s.ends_with(t).into()),
        "matches" | "find" | "findAll" => match name {
            "matches" => |args| by_regex("matches", args),
            "find" => |args| by_regex("find", args),
            _ => |args| by_regex("findAll", args),
        },
        "charAt" => char_at,
        "indexOf" => index_of,
        "lastIndexOf" => last_index_of,
        "lowerAscii" => |args| one(args, |s| s.to_ascii_lowercase().into()),
        "upperAscii" => |args| one(args, |s| s.to_ascii_uppercase().into()),
        "trim" => |args| one(args, |s| s.trim().into()),
        "replace" => replace,
        "split" => split,
        "substring" => substring,
        "join" => join,
        "format" => crate::library::printf::format,
        "strings.quote" => |args| one(args, |s| crate::library::printf::quote(s).into()),
        "jsonpatch.escapeKey" => {
            |args| one(args, |s| s.replace('~', "~0").replace('/', "~1").into())
        }
        _ => return None,
    })
}

fn one(args: &[Value], f: fn(&str) -> Value) -> Evaluated {
    match args {
        [Value::String(s)] => Ok(f(s)),
        _ => no_overload(),
    }
}

fn two(args: &[Value], f: fn(&str, &str) -> Value) -> Evaluated {
    match args {
        [Value::String(s), Value::String(t)] => Ok(f(s, t)),
        _ => no_overload(),
    }
}

/// Compiles a regular expression.
///
/// # Errors
/// Returns a message that is as close as possible to that of Go's `regexp`.
pub fn compile_regex(pattern: &str) -> Result<Regex, String> {
    rkube_primitives::regexp::compile(pattern, MAX_REGEX_SIZE).map_err(|error| {
        let text = error.to_string();
        let why = text.lines().last().unwrap_or_default().trim();
        let why = why.strip_prefix("error: ").unwrap_or(why);
        format!("error parsing regexp: {why}: `{pattern}`")
    })
}

fn by_regex(function: &str, args: &[Value]) -> Evaluated {
    let [_, Value::String(pattern), ..] = args else { return no_overload() };
    with_regex(function, &compile_regex(pattern)?, args)
}

/// Applies `matches`, `find` or `findAll` with a compiled pattern.
pub(crate) fn with_regex(function: &str, regex: &Regex, args: &[Value]) -> Evaluated {
    let [Value::String(text), rest @ ..] = args else { return no_overload() };
    match (function, rest) {
        ("matches", _) => Ok(regex.is_match(text).into()),
        ("find", _) => Ok(regex.find(text).map_or("", |m| m.as_str()).into()),
        ("findAll", [_]) => Ok(found(regex, text, usize::MAX)),
        ("findAll", [_, Value::Int(limit)]) => {
            Ok(found(regex, text, usize::try_from(*limit).unwrap_or(usize::MAX)))
        }
        _ => no_overload(),
    }
}

fn found(regex: &Regex, text: &str, limit: usize) -> Value {
    regex.find_iter(text).take(limit).map(|m| m.as_str().into()).collect::<Vec<Value>>().into()
}

fn out_of_range(place: i64) -> EvalError {
    format!("index out of range: {place}").into()
}

/// Converts a character index to a byte offset. The end of the string is a valid index.
fn offset(text: &str, place: i64) -> Result<usize, EvalError> {
    let index = usize::try_from(place).map_err(|_| out_of_range(place))?;
    let mut offsets = text.char_indices().map(|(at, _)| at).chain([text.len()]);
    offsets.nth(index).ok_or_else(|| out_of_range(place))
}

fn char_at(args: &[Value]) -> Evaluated {
    let [Value::String(text), Value::Int(place)] = args else { return no_overload() };
    let at = offset(text, *place)?;
    Ok(text[at..].chars().next().map(String::from).unwrap_or_default().into())
}

/// Converts a byte offset to a character index, and `None` to -1.
fn char_index(text: &str, at: Option<usize>) -> Value {
    Value::Int(at.map_or(-1, |at| text[..at].chars().count() as i64))
}

fn index_of(args: &[Value]) -> Evaluated {
    match args {
        [Value::String(text), Value::String(part)] => Ok(char_index(text, text.find(&**part))),
        [Value::String(text), Value::String(part), Value::Int(from)] => {
            let from = offset(text, *from)?;
            Ok(char_index(text, text[from..].find(&**part).map(|at| at + from)))
        }
        [Value::List(list), item] => {
            let found = list.items.iter().position(|i| ops::equal(i, item));
            Ok(Value::Int(found.map_or(-1, |i| i as i64)))
        }
        _ => no_overload(),
    }
}

fn last_index_of(args: &[Value]) -> Evaluated {
    match args {
        [Value::String(text), Value::String(part)] => Ok(char_index(text, text.rfind(&**part))),
        [Value::String(text), Value::String(part), Value::Int(from)] => {
            let from = offset(text, *from)?;
            let end = (from + part.len()).min(text.len());
            let within = (0..=end).rev().find(|at| text.is_char_boundary(*at)).unwrap_or(0);
            Ok(char_index(text, text[..within].rfind(&**part)))
        }
        [Value::List(list), item] => {
            let found = list.items.iter().rposition(|i| ops::equal(i, item));
            Ok(Value::Int(found.map_or(-1, |i| i as i64)))
        }
        _ => no_overload(),
    }
}

/// Parses the optional limit argument. `None` means unlimited.
fn limit(args: &[Value]) -> Result<Option<usize>, EvalError> {
    match args {
        [] => Ok(None),
        [Value::Int(limit)] => Ok(usize::try_from(*limit).ok()),
        _ => Err(EvalError::NoOverload),
    }
}

fn replace(args: &[Value]) -> Evaluated {
    let [Value::String(text), Value::String(old), Value::String(new), rest @ ..] = args else {
        return no_overload();
    };
    let limit = limit(rest)?.unwrap_or(usize::MAX);
    let count = text.matches(&**old).take(limit).count();
    let length = text.len() + count.saturating_mul(new.len());
    if length > MAX_STRING_LEN {
        return Err("result is too long".into());
    }
    Ok(text.replacen(&**old, new, limit).into())
}

fn split(args: &[Value]) -> Evaluated {
    let [Value::String(text), Value::String(by), rest @ ..] = args else { return no_overload() };
    let limit = limit(rest)?.unwrap_or(usize::MAX);
    let parts: Vec<Value> = match (limit, by.is_empty()) {
        (0, _) => Vec::new(),
        (_, true) => {
            let ends = text.char_indices().map(|(at, c)| (at, at + c.len_utf8()));
            let mut parts = Vec::new();
            for (start, end) in ends {
                let last = parts.len() + 1 == limit;
                parts.push(text[start..if last { text.len() } else { end }].into());
                if last {
                    break;
                }
            }
            parts
        }
        _ => text.splitn(limit, &**by).map(Value::from).collect(),
    };
    Ok(parts.into())
}

fn substring(args: &[Value]) -> Evaluated {
    match args {
        [Value::String(text), Value::Int(from)] => Ok(text[offset(text, *from)?..].into()),
        [Value::String(text), Value::Int(from), Value::Int(to)] => {
            if from > to {
                let what = format!("invalid substring range. start: {from}, end: {to}");
                return Err(what.into());
            }
            Ok(text[offset(text, *from)?..offset(text, *to)?].into())
        }
        _ => no_overload(),
    }
}

fn join(args: &[Value]) -> Evaluated {
    let (list, by): (_, &str) = match args {
        [Value::List(list)] => (list, ""),
        [Value::List(list), Value::String(by)] => (list, by),
        _ => return no_overload(),
    };
    let mut out = String::new();
    for (i, item) in list.items.iter().enumerate() {
        let Value::String(item) = item else { return no_overload() };
        if out.len() + by.len() + item.len() > MAX_STRING_LEN {
            return Err("result is too long".into());
        }
        if i > 0 {
            out += by;
        }
        out += item;
    }
    Ok(out.into())
}
