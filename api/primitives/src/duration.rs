//! Parses and formats Go durations, which the API, CEL and flags all use. Values are in nanoseconds.

use std::time::Duration;

/// Parses the value of a flag, such as `1h30m`, `500ms` or `0`.
///
/// # Errors
/// Go's message, if the text is not a duration or is negative.
pub fn parse_flag(text: &str) -> Result<Duration, String> {
    let nanos = parse(text).and_then(|nanos| u64::try_from(nanos).ok());
    nanos.map(Duration::from_nanos).ok_or_else(|| format!("time: invalid duration {text:?}"))
}

/// Like [`parse_flag`], but the text may start with a number of days, as in `1.5d` or `1d12h`.
pub fn parse_with_days(text: &str) -> Option<Duration> {
    let Some((days, rest)) = text.split_once('d') else { return parse_flag(text).ok() };
    let is_number = days.chars().all(|c| c.is_ascii_digit() || c == '.');
    if !is_number {
        return None;
    }
    let hours = parse_flag(&format!("{days}h")).ok()?;
    let rest = if rest.is_empty() { Duration::ZERO } else { parse_flag(rest).ok()? };
    hours.checked_mul(24)?.checked_add(rest)
}

/// Parses a duration such as `1h2m3.5s` into nanoseconds. Returns `None` if it is invalid.
pub fn parse(text: &str) -> Option<i64> {
    let (negative, mut rest) = match text.strip_prefix('-') {
        Some(rest) => (true, rest),
        None => (false, text.strip_prefix('+').unwrap_or(text)),
    };
    if rest == "0" {
        return Some(0);
    }
    let mut total = 0i128;
    if rest.is_empty() {
        return None;
    }
    while !rest.is_empty() {
        let end = rest.find(|c: char| !c.is_ascii_digit() && c != '.')?;
        let number = &rest[..end];
        rest = &rest[end..];
        let end = rest.find(|c: char| c.is_ascii_digit() || c == '.').unwrap_or(rest.len());
        total += to_nanos(number, unit_nanos(&rest[..end])?)?;
        if total > 1 << 63 {
            return None;
        }
        rest = &rest[end..];
    }
    i64::try_from(if negative { -total } else { total }).ok()
}

/// Converts a decimal number of a unit to nanoseconds, truncating any fraction.
fn to_nanos(number: &str, unit: i128) -> Option<i128> {
    /// Further fractional digits are below a nanosecond even for hours.
    const MAX_FRACTION_DIGITS: usize = 15;
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let digits = |text: &str| text.bytes().all(|b| b.is_ascii_digit());
    if whole.len() + fraction.len() == 0 || !digits(whole) || !digits(fraction) {
        return None;
    }
    let whole: u64 = if whole.is_empty() { 0 } else { whole.parse().ok()? };
    let fraction = &fraction[..fraction.len().min(MAX_FRACTION_DIGITS)];
    let parts: i64 = if fraction.is_empty() { 0 } else { fraction.parse().ok()? };
    let scale = 10i128.pow(fraction.len() as u32);
    Some(i128::from(whole) * unit + i128::from(parts) * unit / scale)
}

fn unit_nanos(unit: &str) -> Option<i128> {
    Some(match unit {
        "ns" => 1,
        "us" | "µs" | "μs" => 1_000,
        "ms" => 1_000_000,
        "s" => 1_000_000_000,
        "m" => 60_000_000_000,
        "h" => 3_600_000_000_000,
        _ => return None,
    })
}

/// Formats `total / size` as a decimal number. `size` is a power of ten.
fn decimal(total: u64, size: u64) -> String {
    let digits = size.ilog10() as usize;
    let fraction = format!("{:0digits$}", total % size);
    match fraction.trim_end_matches('0') {
        "" => (total / size).to_string(),
        fraction => format!("{}.{fraction}", total / size),
    }
}

/// Formats a duration as Go does.
pub fn text(nanos: i64) -> String {
    let sign = if nanos < 0 { "-" } else { "" };
    let total = nanos.unsigned_abs();
    if total == 0 {
        return "0s".into();
    }
    for (unit, size) in [("ns", 1u64), ("µs", 1000), ("ms", 1_000_000)] {
        if total < size * 1000 {
            return format!("{sign}{}{unit}", decimal(total, size));
        }
    }
    let minutes = total / 60_000_000_000;
    let rest = total % 60_000_000_000;
    let seconds = decimal(rest, 1_000_000_000);
    match (minutes / 60, minutes % 60) {
        (0, 0) => format!("{sign}{seconds}s"),
        (0, m) => format!("{sign}{m}m{seconds}s"),
        (h, m) => format!("{sign}{h}h{m}m{seconds}s"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parsing_matches_go() {
        for (given, nanos) in [
            ("0", Some(0)),
            ("-0", Some(0)),
            ("1h30m", Some(5_400_000_000_000)),
            ("1.5h", Some(5_400_000_000_000)),
            (".5s", Some(500_000_000)),
            ("5.s", Some(5_000_000_000)),
            ("+3us", Some(3_000)),
            ("3µs", Some(3_000)),
            ("-250ms", Some(-250_000_000)),
            ("0.3333333333333333333h", Some(1_199_999_999_999)),
            ("9223372036854775807ns", Some(i64::MAX)),
            ("9223372036854775808ns", None),
            ("-9223372036854775808ns", Some(i64::MIN)),
            ("", None),
            ("-", None),
            ("5", None),
            (".s", None),
            ("s", None),
            ("1x", None),
            ("1d", None),
            ("1.2.3s", None),
            ("--1s", None),
            ("1 s", None),
            ("3000000h", None),
        ] {
            assert_eq!(parse(given), nanos, "{given}");
        }
    }

    #[test]
    fn formatting_round_trips() {
        for nanos in [0, 1, -999, 1_001, 1_500_000, 59_999_999_999, -3_600_000_000_001, i64::MAX] {
            assert_eq!(parse(&text(nanos)), Some(nanos), "{}", text(nanos));
        }
    }
}
