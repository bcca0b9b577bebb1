//! Parses Go durations in flag values.

use std::time::Duration;

pub use rkube_api::duration::parse_flag;
pub use rkube_api::registry::human_duration as human;

/// Parses `1h30m`, `500ms` or `0`; `None` if the text is invalid or negative.
pub fn parse(text: &str) -> Option<Duration> {
    parse_flag(text).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parse_accepts_only_non_negative_go_durations() {
        for (text, millis) in [
            ("1h30m", Some(5_400_000)),
            ("500ms", Some(500)),
            ("1.5s", Some(1500)),
            ("0", Some(0)),
            ("5", None),
            ("x", None),
            ("", None),
            ("-1s", None),
        ] {
            assert_eq!(parse(text).map(|d| d.as_millis()), millis, "{text}");
        }
    }
}
