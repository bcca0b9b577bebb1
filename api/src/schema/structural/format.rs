//! The string formats that upstream validates. Unknown formats accept any string.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use regex::Regex;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::LazyLock;

const KNOWN_FORMATS: &[&str] = &[
    "bsonobjectid",
    "byte",
    "cidr",
    "creditcard",
    "date",
    "date-time",
    "datetime",
    "duration",
    "email",
    "hexcolor",
    "hostname",
    "ipv4",
    "ipv6",
    "isbn",
    "isbn10",
    "isbn13",
    "k8s-long-name",
    "k8s-short-name",
    "mac",
    "password",
    "rgbcolor",
    "ssn",
    "uri",
    "uuid",
    "uuid3",
    "uuid4",
    "uuid5",
];

/// Whether a string format is validated.
pub fn is_known(format: &str) -> bool {
    KNOWN_FORMATS.contains(&format)
}

/// The regular expression of each format that has one.
const FORMAT_PATTERNS: &[(&str, &str)] = &[
    ("bsonobjectid", "^[0-9a-fA-F]{24}$"),
    ("creditcard", r"^[0-9][0-9 -]{11,22}[0-9]$"),
    ("email", r"^[^@\s<>]+@[A-Za-z0-9](?:[A-Za-z0-9.-]*[A-Za-z0-9])?$"),
    ("hexcolor", "^#?([0-9a-fA-F]{3}|[0-9a-fA-F]{6})$"),
    (
        "hostname",
        r"^([a-zA-Z0-9\p{L}]([a-zA-Z0-9\p{L}-]{0,61}[a-zA-Z0-9\p{L}])?)(\.([a-zA-Z0-9\p{L}]([a-zA-Z0-9\p{L}-]{0,61}[a-zA-Z0-9\p{L}])?))*\.?$",
    ),
    (
        "mac",
        "^([0-9a-fA-F]{2}[:-]){5}([0-9a-fA-F]{2}[:-]?){1,15}$|^([0-9a-fA-F]{4}\\.){2,9}[0-9a-fA-F]{4}$",
    ),
    (
        "rgbcolor",
        r"^rgb\(\s*(0|[1-9]\d?|1\d\d?|2[0-4]\d|25[0-5])\s*,\s*(0|[1-9]\d?|1\d\d?|2[0-4]\d|25[0-5])\s*,\s*(0|[1-9]\d?|1\d\d?|2[0-4]\d|25[0-5])\s*\)$",
    ),
    ("ssn", r"^\d{3}[- ]?\d{2}[- ]?\d{4}$"),
    ("uuid", "(?i)^[0-9a-f]{8}-?[0-9a-f]{4}-?[0-9a-f]{4}-?[0-9a-f]{4}-?[0-9a-f]{12}$"),
    ("uuid3", "(?i)^[0-9a-f]{8}-?[0-9a-f]{4}-?3[0-9a-f]{3}-?[0-9a-f]{4}-?[0-9a-f]{12}$"),
    ("uuid4", "(?i)^[0-9a-f]{8}-?[0-9a-f]{4}-?4[0-9a-f]{3}-?[89ab][0-9a-f]{3}-?[0-9a-f]{12}$"),
    ("uuid5", "(?i)^[0-9a-f]{8}-?[0-9a-f]{4}-?5[0-9a-f]{3}-?[89ab][0-9a-f]{3}-?[0-9a-f]{12}$"),
    ("uri", r"^[A-Za-z][A-Za-z0-9+.-]*:[^\s]*$|^/[^\s]*$"),
    ("k8s-short-name", "^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?$"),
    ("k8s-long-name", r"^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$"),
    ("datetime", r"^\d{4}-\d{2}-\d{2}[Tt ]\d{2}:\d{2}(:\d{2}(\.\d+)?)?([Zz]|[+-]\d{2}:?\d{2})?$"),
];

static COMPILED: LazyLock<Vec<(&str, Regex)>> = LazyLock::new(|| {
    // The expressions are constants, and a test checks that they all compile.
    FORMAT_PATTERNS
        .iter()
        .filter_map(|(name, text)| Some((*name, Regex::new(text).ok()?)))
        .collect()
});

/// Whether a string matches a format. An unknown format always matches.
pub fn matches(format: &str, text: &str) -> bool {
    match format {
        "byte" => STANDARD.decode(text).is_ok(),
        "ipv4" => text.parse::<Ipv4Addr>().is_ok(),
        "ipv6" => text.parse::<Ipv6Addr>().is_ok(),
        "cidr" => is_cidr(text),
        "date" => text.len() == 10 && text.parse::<jiff::civil::Date>().is_ok(),
        "date-time" | "datetime" => is_date_time(text),
        "duration" => is_duration(text),
        "isbn" => is_isbn10(text) || is_isbn13(text),
        "isbn10" => is_isbn10(text),
        "isbn13" => is_isbn13(text),
        "creditcard" => shaped(format, text) && luhn(text),
        "hostname" => text.len() <= 253 && shaped(format, text),
        _ => shaped(format, text),
    }
}

fn shaped(format: &str, text: &str) -> bool {
    COMPILED.iter().find(|(name, _)| *name == format).is_none_or(|(_, shape)| shape.is_match(text))
}

fn is_cidr(text: &str) -> bool {
    text.parse::<ipnet::IpNet>().is_ok()
}

/// RFC 3339, or one of the shorter forms that upstream accepts.
fn is_date_time(text: &str) -> bool {
    if !shaped("datetime", text) {
        return false;
    }
    let local = text.trim_end_matches(['Z', 'z']);
    let local = match local.get(10..).and_then(|time| time.find(['+', '-'])) {
        Some(offset) => &local[..10 + offset],
        None => local,
    };
    local.parse::<jiff::civil::DateTime>().is_ok()
}

/// Go's durations, and the spelled-out ones (`3 days`) that upstream also accepts.
fn is_duration(text: &str) -> bool {
    if crate::duration::parse(text).is_some() {
        return true;
    }
    let units = [
        "ns", "nano", "us", "micro", "ms", "milli", "s", "sec", "second", "m", "min", "minute",
        "h", "hr", "hour", "d", "day", "w", "wk", "week",
    ];
    let text = text.trim();
    let split = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    let unit = text[split..].trim().trim_end_matches("s");
    let plain = text[split..].trim();
    split > 0 && (units.contains(&unit) || units.contains(&plain))
}

fn digits(text: &str) -> Vec<u32> {
    text.chars().filter(|c| !matches!(c, '-' | ' ')).map(|c| c.to_digit(10).unwrap_or(99)).collect()
}

fn is_isbn10(text: &str) -> bool {
    let (head, last) = match text.char_indices().last() {
        Some((at, 'X' | 'x')) => (digits(&text[..at]), 10),
        Some((at, last)) => (digits(&text[..at]), last.to_digit(10).unwrap_or(99)),
        None => return false,
    };
    let weighted = head.iter().zip(1..).map(|(d, i)| d * i).sum::<u32>();
    head.len() == 9 && head.iter().all(|d| *d < 10) && last < 11 && (weighted + last * 10) % 11 == 0
}

fn is_isbn13(text: &str) -> bool {
    let all = digits(text);
    let sum: u32 = all.iter().enumerate().map(|(i, d)| if i % 2 == 0 { *d } else { d * 3 }).sum();
    all.len() == 13 && all.iter().all(|d| *d < 10) && sum.is_multiple_of(10)
}

fn luhn(text: &str) -> bool {
    let all = digits(text);
    let sum: u32 = all
        .iter()
        .rev()
        .enumerate()
        .map(|(i, d)| match (i % 2, d * 2) {
            (0, _) => *d,
            (_, twice) if twice > 9 => twice - 9,
            (_, twice) => twice,
        })
        .sum();
    sum.is_multiple_of(10)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_expressions_compile() {
        assert_eq!(COMPILED.len(), FORMAT_PATTERNS.len());
    }

    #[test]
    fn formats_accept_valid_and_reject_invalid_strings() {
        for (format, good, bad) in [
            ("byte", "aGk=", "a*"),
            ("ipv4", "10.0.0.1", "10.0.0"),
            ("ipv6", "::1", "10.0.0.1"),
            ("cidr", "10.0.0.0/8", "10.0.0.0/33"),
            ("date", "2026-01-31", "2026-02-31"),
            ("date-time", "2026-01-31T10:00:00Z", "yesterday"),
            ("date-time", "2026-01-31T10:00:00.5+02:00", "2026-13-31T10:00:00Z"),
            ("duration", "1h30m", "soon"),
            ("duration", "3 days", "3 moons"),
            ("email", "a@b.example", "a.b"),
            ("hostname", "a-b.example", "-a"),
            ("uri", "https://a.example/x?y", "not a uri"),
            ("uuid", "f47ac10b-58cc-4372-a567-0e02b2c3d479", "f47ac10b"),
            (
                "uuid4",
                "f47ac10b-58cc-4372-a567-0e02b2c3d479",
                "f47ac10b-58cc-3372-a567-0e02b2c3d479",
            ),
            ("mac", "01:23:45:67:89:ab", "01:23"),
            ("isbn13", "978-3-16-148410-0", "978-3-16-148410-1"),
            ("isbn10", "0-306-40615-2", "0-306-40615-3"),
            ("creditcard", "4111 1111 1111 1111", "4111 1111 1111 1112"),
            ("hexcolor", "#ff8800", "#ff880"),
        ] {
            assert!(matches(format, good), "{format} {good}");
            assert!(!matches(format, bad), "{format} {bad}");
        }
        assert!(matches("of-our-own", "anything"));
    }
}
