//! The string functions `format`, as in `'%s has %d'.format([x, y])`, and `strings.quote`.

use crate::evaluated::{EvalError, Evaluated, no_overload};
use crate::library::strings::MAX_STRING_LEN;
use crate::text::double_text;
use crate::value::Value;
use crate::value::to_text;

/// `format`
pub fn format(args: &[Value]) -> Evaluated {
    let [Value::String(pattern), Value::List(values)] = args else { return no_overload() };
    let mut out = String::new();
    let mut values = values.items.iter();
    let mut used = 0usize;
    let mut chars = pattern.chars().peekable();
    while let Some(c) = chars.next() {
        if c != '%' {
            out.push(c);
            continue;
        }
        if chars.peek() == Some(&'%') {
            chars.next();
            out.push('%');
            continue;
        }
        let mut precision = None;
        if chars.peek() == Some(&'.') {
            chars.next();
            let mut digits = String::new();
            while let Some(digit) = chars.peek().copied().filter(char::is_ascii_digit) {
                digits.push(digit);
                chars.next();
            }
            let parsed: Option<usize> = digits.parse().ok().filter(|p| *p <= 1000);
            precision = Some(parsed.ok_or("error while parsing precision")?);
        }
        let Some(clause) = chars.next() else {
            return Err("unexpected end of string".into());
        };
        let value =
            values.next().ok_or_else(|| EvalError::from(format!("index {used} out of range")))?;
        used += 1;
        write(&mut out, clause, precision, value)?;
        if out.len() > MAX_STRING_LEN {
            return Err("result is too long".into());
        }
    }
    Ok(out.into())
}

fn write(
    out: &mut String,
    clause: char,
    precision: Option<usize>,
    value: &Value,
) -> Result<(), EvalError> {
    let wrong = |kinds: &str| -> EvalError {
        let found = value.type_of();
        format!("error during formatting: {kinds} clause can only be used on matching values, was given {found}").into()
    };
    *out += &match (clause, value) {
        ('s', value) => shown(value, 0)?,
        ('d', Value::Int(i)) => i.to_string(),
        ('d', Value::Uint(u)) => u.to_string(),
        ('d', _) => return Err(wrong("decimal")),
        ('f', value) => {
            let number = number(value).ok_or_else(|| wrong("fixed-point"))?;
            let precision = precision.unwrap_or(6);
            format!("{number:.precision$}")
        }
        ('e', value) => {
            let number = number(value).ok_or_else(|| wrong("scientific"))?;
            let precision = precision.unwrap_or(6);
            scientific(&format!("{number:.precision$e}"))
        }
        ('b', Value::Int(i)) if *i < 0 => format!("-{:b}", i.unsigned_abs()),
        ('b', Value::Int(i)) => format!("{i:b}"),
        ('b', Value::Uint(u)) => format!("{u:b}"),
        ('b', Value::Bool(b)) => {
            if *b {
                "1".into()
            } else {
                "0".into()
            }
        }
        ('b', _) => return Err(wrong("binary")),
        ('x' | 'X', value) => {
            let text = hex(value).ok_or_else(|| wrong("hex"))?;
            if clause == 'X' { text.to_uppercase() } else { text }
        }
        ('o', Value::Int(i)) if *i < 0 => format!("-{:o}", i.unsigned_abs()),
        ('o', Value::Int(i)) => format!("{i:o}"),
        ('o', Value::Uint(u)) => format!("{u:o}"),
        ('o', _) => return Err(wrong("octal")),
        (other, _) => {
            return Err(format!("unrecognized formatting clause \"{other}\"").into());
        }
    };
    Ok(())
}

fn number(value: &Value) -> Option<f64> {
    match value {
        Value::Double(d) => Some(*d),
        Value::Int(i) => Some(*i as f64),
        Value::Uint(u) => Some(*u as f64),
        _ => None,
    }
}

/// Rewrites `1.5e3` as `1.5e+03`.
fn scientific(text: &str) -> String {
    let Some((digits, exponent)) = text.split_once('e') else { return text.into() };
    let (sign, exponent) = match exponent.strip_prefix('-') {
        Some(rest) => ('-', rest),
        None => ('+', exponent),
    };
    format!("{digits}e{sign}{exponent:0>2}")
}

fn hex(value: &Value) -> Option<String> {
    let bytes = rkube_primitives::hex;
    match value {
        Value::Int(i) if *i < 0 => Some(format!("-{:x}", i.unsigned_abs())),
        Value::Int(i) => Some(format!("{i:x}")),
        Value::Uint(u) => Some(format!("{u:x}")),
        Value::String(s) => Some(bytes(s.as_bytes())),
        Value::Bytes(b) => Some(bytes(b)),
        _ => None,
    }
}

/// Formats a value for `%s`. Strings in lists and maps are not quoted.
fn shown(value: &Value, depth: usize) -> Result<String, EvalError> {
    // Input values are limited by the JSON nesting depth. This limits values that an expression constructs.
    if depth > 128 {
        return Err("error during formatting: nested too deep".into());
    }
    Ok(match value {
        Value::Null => "null".into(),
        Value::Double(d) => double_text(*d),
        Value::Bytes(b) => String::from_utf8_lossy(b).into_owned(),
        Value::Type(t) => t.to_string(),
        Value::List(list) => {
            let mut items = String::new();
            for (i, item) in list.items.iter().enumerate() {
                items += if i > 0 { ", " } else { "" };
                items += &shown(item, depth + 1)?;
                if items.len() > MAX_STRING_LEN {
                    return Err("result is too long".into());
                }
            }
            format!("[{items}]")
        }
        Value::Map(map) => {
            let mut entries = String::new();
            for (i, (key, value)) in map.iter().enumerate() {
                entries += if i > 0 { ", " } else { "" };
                entries += &shown(&key.value(), depth + 1)?;
                entries += ": ";
                entries += &shown(value, depth + 1)?;
                if entries.len() > MAX_STRING_LEN {
                    return Err("result is too long".into());
                }
            }
            format!("{{{entries}}}")
        }
        other => to_text(other).ok_or_else(|| {
            EvalError::from(format!(
                "error during formatting: string clause can only be used on strings, bools, bytes, \
                 ints, doubles, maps, lists, types, durations, and timestamps, was given {}",
                other.type_of()
            ))
        })?,
    })
}

/// `strings.quote`
pub fn quote(text: &str) -> String {
    let mut out = String::from("\"");
    for c in text.chars() {
        match c {
            '\u{7}' => out += "\\a",
            '\u{8}' => out += "\\b",
            '\u{c}' => out += "\\f",
            '\n' => out += "\\n",
            '\r' => out += "\\r",
            '\t' => out += "\\t",
            '\u{b}' => out += "\\v",
            '\\' => out += "\\\\",
            '"' => out += "\\\"",
            other => out.push(other),
        }
    }
    out.push('"');
    out
}
