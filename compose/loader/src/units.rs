//! Converts scalars to the types that keys have. Every type accepts a string, since a variable always gives one.

use crate::error::Error;
use crate::tree::{Kind, Node};
use rkube_api::duration;

/// Formats any scalar as text, and null as an empty string.
pub fn text(node: &Node) -> Result<String, Error> {
    match &node.kind {
        Kind::Null => Ok(String::new()),
        Kind::Bool(flag) => Ok(flag.to_string()),
        Kind::Int(number) => Ok(number.to_string()),
        Kind::Float(number) => Ok(format_float(*number)),
        Kind::String(text) => Ok(text.clone()),
        Kind::List(_) | Kind::Map(_) => Err(node.expected("a string, a number or a boolean")),
    }
}

/// Formats a number as Go's `%v` does.
fn format_float(number: f64) -> String {
    let scientific = format!("{number:e}");
    match scientific.split_once('e').map(|(digits, exponent)| (digits, exponent.parse::<i32>())) {
        Some((digits, Ok(exponent))) if !(-4..6).contains(&exponent) => {
            format!("{digits}e{exponent:+03}")
        }
        _ => number.to_string(),
    }
}

pub fn boolean(node: &Node) -> Result<bool, Error> {
    match &node.kind {
        Kind::Bool(flag) => Ok(*flag),
        Kind::String(text) => match text.to_lowercase().as_str() {
            "true" | "y" | "yes" | "on" => Ok(true),
            "false" | "n" | "no" | "off" => Ok(false),
            _ => Err(node.error(format!("invalid boolean {text:?}"))),
        },
        _ => Err(node.expected("true or false")),
    }
}

pub fn integer(node: &Node) -> Result<i64, Error> {
    match &node.kind {
        Kind::Int(number) => Ok(*number),
        Kind::Float(number) => Ok(*number as i64),
        Kind::String(text) => {
            text.parse().map_err(|_| node.error(format!("invalid integer {text:?}")))
        }
        _ => Err(node.expected("an integer")),
    }
}

/// Parses a number with the precision of 32 bits that Compose stores.
pub fn float(node: &Node) -> Result<f64, Error> {
    if matches!(node.kind, Kind::Bool(_) | Kind::List(_) | Kind::Map(_)) {
        return Err(node.expected("a number"));
    }
    let text = text(node)?;
    let number = text.parse::<f32>().ok().filter(|number| number.is_finite());
    let number = number.and_then(|number| number.to_string().parse().ok());
    number.ok_or_else(|| node.error(format!("invalid number {text:?}")))
}

/// Parses a size such as `512m` into bytes.
pub fn bytes(node: &Node) -> Result<i64, Error> {
    let Some(text) = node.as_str() else { return integer(node) };
    // A plain integer may be negative, which means "unlimited".
    let size = text.parse().or_else(|_| rkube_api::size::parse(text).map(u64::cast_signed));
    size.map_err(|error| node.error(error.to_string()))
}

/// Parses a duration into nanoseconds. The units are Go's, and also `d` and `w`.
pub fn nanoseconds(text: &str) -> Option<i64> {
    let (sign, mut rest) = text.strip_prefix('-').map_or((1, text), |rest| (-1, rest));
    let mut total = 0_i64;
    while let Some(unit) = rest.find(['d', 'w']) {
        let start = rest[..unit].trim_end_matches(|c: char| c.is_ascii_digit() || c == '.').len();
        let days = if rest[unit..].starts_with('w') { 7 } else { 1 };
        let hours = duration::parse(&format!("{}h", &rest[start..unit]))?;
        let before = if start == 0 { 0 } else { duration::parse(&rest[..start])? };
        total = total.checked_add(hours.checked_mul(24 * days)?)?.checked_add(before)?;
        rest = &rest[unit + 1..];
    }
    let last =
        if rest.is_empty() && text.ends_with(['d', 'w']) { 0 } else { duration::parse(rest)? };
    total.checked_add(last)?.checked_mul(sign)
}

/// Normalizes a duration to Go's notation, in which `90s` is `1m30s`.
pub fn duration(node: &Node) -> Result<String, Error> {
    let text = node.as_str().ok_or_else(|| node.expected("a duration such as 30s"))?;
    let invalid = || node.error(format!("invalid duration {text:?}; examples are 30s and 1m30s"));
    nanoseconds(text).map(duration::text).ok_or_else(invalid)
}

/// Normalizes file permissions to octal notation. A string is octal even without a leading zero.
pub fn file_mode(node: &Node) -> Result<String, Error> {
    let mode = match &node.kind {
        Kind::Int(mode) => u32::try_from(*mode).ok(),
        Kind::String(text) => u32::from_str_radix(text, 8).ok(),
        _ => None,
    };
    mode.map(|mode| format!("0{mode:o}"))
        .ok_or_else(|| node.error("invalid mode; an example is 0440"))
}
