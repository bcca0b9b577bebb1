//! `printf`: each verb works as in Go's `fmt`, or is an error.

use super::functions::{nested, with_go_exponent};
use crate::error::{Error, Result};
use serde_json::Value;
use std::slice;

/// Go has the same limit.
const MAX_WIDTH: usize = 1_000_000;
const MAX_PRECISION: usize = 1000;
const DEFAULT_FLOAT_PRECISION: usize = 6;

/// What follows a `%`.
struct Directive<'a> {
    flags: &'a str,
    width: usize,
    precision: Option<usize>,
    verb: char,
}

pub fn printf(format: &str, arguments: &[Value]) -> Result<String> {
    let mut output = String::new();
    let mut arguments = arguments.iter();
    let mut rest = format;
    while let Some((text, after)) = rest.split_once('%') {
        output += text;
        rest = after;
        let directive = Directive::parse(&mut rest)?;
        output += &directive.apply(&mut arguments).ok_or_else(|| {
            Error::msg(format!(
                "%{} is not supported for its value",
                &after[..after.len() - rest.len()]
            ))
        })?;
    }
    if arguments.len() > 0 {
        return Err(Error::msg("there are more values than verbs"));
    }
    Ok(output + rest)
}

fn take_while<'a>(rest: &mut &'a str, belongs: impl Fn(char) -> bool) -> &'a str {
    let (taken, after) = rest.split_at(rest.find(|c| !belongs(c)).unwrap_or(rest.len()));
    *rest = after;
    taken
}

/// No digits are zero.
fn take_number(rest: &mut &str, what: &str, max: usize) -> Result<usize> {
    let digits = format!("0{}", take_while(rest, |c| c.is_ascii_digit()));
    digits
        .parse()
        .ok()
        .filter(|number| *number <= max)
        .ok_or_else(|| Error::msg(format!("the {what} exceeds {max}")))
}

impl<'a> Directive<'a> {
    fn parse(rest: &mut &'a str) -> Result<Self> {
        let flags = take_while(rest, |c| "-+# 0".contains(c));
        let width = take_number(rest, "width", MAX_WIDTH)?;
        let mut precision = None;
        if let Some(after) = rest.strip_prefix('.') {
            *rest = after;
            precision = Some(take_number(rest, "precision", MAX_PRECISION)?);
        }
        let verb =
            rest.chars().next().ok_or_else(|| Error::msg("the format ends without a verb"))?;
        *rest = &rest[verb.len_utf8()..];
        Ok(Directive { flags, width, precision, verb })
    }

    fn has(&self, flag: char) -> bool {
        self.flags.contains(flag)
    }

    /// `None` if this combination of verb, flags and type is not implemented.
    fn apply(&self, arguments: &mut slice::Iter<'_, Value>) -> Option<String> {
        if self.verb == '%' {
            return Some("%".into());
        }
        if self.has('#') || !"vsqtdboxXeEfF".contains(self.verb) {
            return None;
        }
        let Some(value) = arguments.next() else {
            return Some(format!("%!{}(MISSING)", self.verb));
        };
        match (self.verb, value) {
            ('v', Value::Null) | ('v' | 't', Value::Bool(_)) => Some(self.pad("", &nested(value))),
            (verb, Value::Null) => Some(format!("%!{verb}(<nil>)")),
            (_, Value::String(text)) => self.string(text),
            (_, Value::Number(_)) => self.number(value),
            // Go applies the verb and its flags to each item.
            (verb, Value::Array(_) | Value::Object(_)) => {
                let is_plain = self.flags.is_empty() && self.width == 0 && self.precision.is_none();
                let fits = verb == 'v' || (verb == 's' && has_only_strings(value));
                (is_plain && fits).then(|| nested(value))
            }
            (_, Value::Bool(_)) => None,
        }
    }

    fn string(&self, text: &str) -> Option<String> {
        let length = self.precision.unwrap_or(usize::MAX);
        let shortened = String::from_iter(text.chars().take(length));
        let bytes = text.bytes().take(length);
        let formatted = match self.verb {
            'v' | 's' => shortened,
            'q' if !self.has('+') => quoted(&shortened),
            'x' if !self.has(' ') => bytes.map(|byte| format!("{byte:02x}")).collect(),
            'X' if !self.has(' ') => bytes.map(|byte| format!("{byte:02X}")).collect(),
            _ => return None,
        };
        Some(self.pad("", &formatted))
    }

    fn number(&self, value: &Value) -> Option<String> {
        let float = value.as_f64()?;
        let magnitude = float.abs();
        let precision = self.precision.unwrap_or(DEFAULT_FLOAT_PRECISION);
        let digits = match (self.verb, value.as_i64().map(i64::unsigned_abs)) {
            ('v', _) if self.precision.is_none() => nested(value).trim_start_matches('-').into(),
            ('f' | 'F', None) => format!("{magnitude:.precision$}"),
            ('e', None) => with_go_exponent(&format!("{magnitude:.precision$e}")),
            ('E', None) => with_go_exponent(&format!("{magnitude:.precision$e}")).to_uppercase(),
            _ if self.precision.is_some() => return None,
            ('d', Some(integer)) => format!("{integer}"),
            // All numbers of an object are floats, for which Go would print a complaint.
            ('d', None) if float.fract() == 0.0 => format!("{magnitude:.0}"),
            ('b', Some(integer)) => format!("{integer:b}"),
            ('o', Some(integer)) => format!("{integer:o}"),
            ('x', Some(integer)) => format!("{integer:x}"),
            ('X', Some(integer)) => format!("{integer:X}"),
            _ => return None,
        };
        let sign = if float.is_sign_negative() {
            "-"
        } else if self.has('+') && self.verb != 'v' {
            "+"
        } else if self.has(' ') {
            " "
        } else {
            ""
        };
        Some(self.pad(sign, &digits))
    }

    fn pad(&self, sign: &str, text: &str) -> String {
        let missing = self.width.saturating_sub(sign.len() + text.chars().count());
        if self.has('-') {
            [sign, text, &" ".repeat(missing)].concat()
        } else if self.has('0') {
            [sign, &"0".repeat(missing), text].concat()
        } else {
            [&" ".repeat(missing), sign, text].concat()
        }
    }
}

fn has_only_strings(value: &Value) -> bool {
    match value {
        Value::Array(items) => items.iter().all(has_only_strings),
        Value::Object(fields) => fields.values().all(has_only_strings),
        other => other.is_string(),
    }
}

/// As `strconv.Quote`, for control characters and white space.
fn quoted(text: &str) -> String {
    let escaped = |c: char| match c {
        '"' | '\\' | '\n' | '\r' | '\t' => c.escape_default().to_string(),
        '\x07' => r"\a".into(),
        '\x08' => r"\b".into(),
        '\x0b' => r"\v".into(),
        '\x0c' => r"\f".into(),
        _ if c.is_ascii_control() => format!(r"\x{:02x}", u32::from(c)),
        _ if c != ' ' && (c.is_control() || c.is_whitespace()) => {
            format!(r"\u{:04x}", u32::from(c))
        }
        _ => c.into(),
    };
    format!("\"{}\"", String::from_iter(text.chars().map(escaped)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn run(format: &str, arguments: &Value) -> Result<String> {
        printf(format, arguments.as_array().unwrap())
    }

    /// The expected output is that of Go 1.26.
    #[test]
    fn verbs_work_as_in_go() {
        for (format, arguments, expected) in [
            ("%05d|%x|%+d|%e", json!([42, 255, 3, 1.5]), "00042|ff|+3|1.500000e+00"),
            (
                "%05d|%-05d|% d|%X|%o|%b",
                json!([-42, 7, 7, -255, 8, 5]),
                "-0042|7    | 7|-FF|10|101",
            ),
            (
                "%8.2f|%+.0f|%.1E|%06v|%+v",
                json!([2.675, 2.5, 0.00012, -1.5, 1e6]),
                "    2.67|+2|1.2E-04|-001.5|1e+06",
            ),
            (
                "%-4s|%.2s|%03s|%x|%5t",
                json!(["é", "éab", "a", "hi", true]),
                "é   |éa|00a|6869| true",
            ),
            ("%q", json!(["a\"\n\u{1b}\u{a0}é'"]), r#""a\"\n\x1b\u00a0é'""#),
            (
                "%v|%s|%s|%%|%v|%d",
                json!([null, null, ["a", "b"], {"a": 1}]),
                "<nil>|%!s(<nil>)|[a b]|%|map[a:1]|%!d(MISSING)",
            ),
        ] {
            assert_eq!(run(format, &arguments).unwrap(), expected);
        }
        assert_eq!(run("%70000s", &json!(["a"])).unwrap().len(), 70_000);
    }

    #[test]
    fn anything_else_is_an_error() {
        for (format, value) in [
            ("%g", json!(1.5)),
            ("%#x", json!(1)),
            ("%x", json!(1.0)),
            ("%d", json!(1.5)),
            ("%d", json!("1")),
            ("%t", json!(1)),
            ("%s", json!([1])),
            ("%5v", json!(["a"])),
            ("%[1]d", json!(1)),
            ("%*d", json!(1)),
            ("%.99999f", json!(1.5)),
            ("%99999999999999999999999s", json!("a")),
            ("no verb", json!(1)),
            ("%", json!(1)),
        ] {
            assert!(run(format, &json!([value])).is_err(), "{format}");
        }
    }
}
