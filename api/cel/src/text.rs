//! Formats values as strings, as cel-go does, and parses timestamps.

use jiff::Timestamp;

/// Formats a timestamp as RFC 3339, with only as many decimal places as needed.
pub fn timestamp_text(time: Timestamp) -> String {
    time.to_string()
}

/// Formats a duration in seconds, as cel-go does.
pub fn duration_text(nanos: i64) -> String {
    let magnitude = nanos.unsigned_abs();
    let seconds = magnitude / 1_000_000_000;
    let fraction = magnitude % 1_000_000_000;
    let sign = if nanos < 0 { "-" } else { "" };
    if fraction == 0 {
        return format!("{sign}{seconds}s");
    }
    let decimals = format!("{fraction:09}");
    format!("{sign}{seconds}.{}s", decimals.trim_end_matches('0'))
}

/// Formats a double like Go's `%g`.
pub fn double_text(d: f64) -> String {
    if d.is_nan() {
        return "NaN".into();
    }
    if d.is_infinite() {
        return if d > 0.0 { "+Inf".into() } else { "-Inf".into() };
    }
    let exponent = if d == 0.0 { 0 } else { d.abs().log10().floor() as i32 };
    if (-4..21).contains(&exponent) {
        return d.to_string();
    }
    let text = format!("{d:e}");
    match text.split_once('e') {
        Some((digits, exponent)) => {
            let (sign, exponent) = match exponent.strip_prefix('-') {
                Some(e) => ('-', e),
                None => ('+', exponent),
            };
            format!("{digits}e{sign}{exponent:0>2}")
        }
        None => text,
    }
}

/// Parses an RFC 3339 timestamp.
pub fn timestamp(text: &str) -> Option<Timestamp> {
    let separator = text.as_bytes().get(10);
    let is_whole = text.len() >= 20 && separator.is_some_and(|c| *c == b'T' || *c == b't');
    if !is_whole {
        return None;
    }
    text.parse().ok()
}
