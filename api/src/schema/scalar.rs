//! Validates times, durations, base64 and quantities, and converts them to Go's canonical form.

use super::Scalar;
use crate::duration;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;

/// Normalizes a scalar to the form that Go writes, or returns Go's error message.
pub(super) fn normalize(scalar: Scalar, text: &str) -> Result<String, String> {
    match scalar {
        Scalar::Time => time(text),
        Scalar::MicroTime => micro_time(text),
        Scalar::Duration => duration::parse(text)
            .map(duration::text)
            .ok_or_else(|| format!("time: invalid duration {text:?}")),
        Scalar::Quantity => quantity(text),
        Scalar::Bytes => base64_text(text),
        _ => Ok(text.to_string()),
    }
}

/// `2006-01-02T15:04:05Z`
fn time(text: &str) -> Result<String, String> {
    parse_time(text, "2006-01-02T15:04:05Z07:00").map(|t| time_text(t.as_second()))
}

/// `2006-01-02T15:04:05.000000Z`
fn micro_time(text: &str) -> Result<String, String> {
    parse_time(text, "2006-01-02T15:04:05.000000Z07:00")
        .map(|t| micro_time_text(t.as_second(), t.subsec_nanosecond()))
}

fn parse_time(text: &str, layout: &str) -> Result<Timestamp, String> {
    let has_date_and_time = text.len() >= 20 && text.as_bytes().get(10) == Some(&b'T');
    if has_date_and_time && let Ok(time) = text.parse::<Timestamp>() {
        return Ok(time);
    }
    Err(format!("parsing time {text:?} as {layout:?}: cannot parse {text:?} as \"2006\""))
}

/// Formats Unix seconds, clamped to the years 1 to 9999.
pub(super) fn time_text(seconds: i64) -> String {
    clamp(seconds, 0).strftime("%Y-%m-%dT%H:%M:%SZ").to_string()
}

/// Formats a time with microsecond precision.
pub(super) fn micro_time_text(seconds: i64, nanos: i32) -> String {
    let time = clamp(seconds, nanos);
    let micros = time.subsec_nanosecond().abs() / 1000;
    format!("{}.{micros:06}Z", time.strftime("%Y-%m-%dT%H:%M:%S"))
}

fn clamp(seconds: i64, nanos: i32) -> Timestamp {
    /// The first second of the year 1.
    const MIN_SECONDS: i64 = -62_135_596_800;
    let seconds = seconds.max(MIN_SECONDS);
    Timestamp::new(seconds, nanos.clamp(0, 999_999_999)).unwrap_or(Timestamp::MAX)
}

/// Parses a time into seconds and nanoseconds.
pub(super) fn time_parts(text: &str) -> Option<(i64, i32)> {
    let time: Timestamp = text.parse().ok()?;
    Some((time.as_second(), time.subsec_nanosecond()))
}

fn base64_text(text: &str) -> Result<String, String> {
    let clean: String =
        if text.contains(['\r', '\n']) { text.replace(['\r', '\n'], "") } else { text.to_string() };
    let offset = match STANDARD.decode(&clean) {
        Ok(_) => return Ok(clean),
        Err(
            base64::DecodeError::InvalidByte(at, _)
            | base64::DecodeError::InvalidLastSymbol { offset: at, .. },
        ) => at,
        Err(_) => clean.len() / 4 * 4,
    };
    Err(format!("illegal base64 data at input byte {offset}"))
}

const QUANTITY_PATTERN: &str = "^([+-]?[0-9.]+)([eEinumkKMGTP]*[-+]?[0-9]*)$";

/// Converts a quantity to its canonical form.
fn quantity(text: &str) -> Result<String, String> {
    crate::quantity::canonical(text.trim())
        .map_err(|_| format!("quantities must match the regular expression '{QUANTITY_PATTERN}'"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn normalizes_as_go_does() {
        for (scalar, text, want) in [
            (Scalar::Time, "2026-11-20T16:53:00Z", "2026-11-20T16:53:00Z"),
            (Scalar::Time, "2026-11-20T16:53:00.9+01:00", "2026-11-20T15:53:00Z"),
            (Scalar::MicroTime, "2026-11-20T16:53:00.123456Z", "2026-11-20T16:53:00.123456Z"),
            (Scalar::MicroTime, "2026-11-20T16:53:00Z", "2026-11-20T16:53:00.000000Z"),
            (Scalar::Duration, "90s", "1m30s"),
            (Scalar::Duration, "1.5h", "1h30m0s"),
            (Scalar::Duration, "-250ms", "-250ms"),
            (Scalar::Bytes, "aGk=", "aGk="),
            (Scalar::Quantity, "1024Mi", "1Gi"),
            (Scalar::Quantity, " 1000m ", "1"),
        ] {
            assert_eq!(normalize(scalar, text).as_deref(), Ok(want), "{text}");
        }
    }

    #[test]
    fn rejects_what_go_rejects() {
        for (scalar, text, want) in [
            (Scalar::Quantity, "1x", "quantities must match the regular expression"),
            (Scalar::Quantity, "1.2.3", "quantities must match"),
            (Scalar::Quantity, "", "quantities must match"),
            (Scalar::Time, "yesterday", "parsing time \"yesterday\" as"),
            (Scalar::Bytes, "a*b=", "illegal base64 data at input byte 1"),
            (Scalar::Duration, "5", "invalid duration"),
        ] {
            let error = normalize(scalar, text).unwrap_err();
            assert!(error.contains(want), "{text}: {error}");
        }
    }
}
