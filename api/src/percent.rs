//! Percentages such as `25%`, which the API accepts in place of a pod count.

/// Parses the number before `%`; None if the text is not an integer percentage.
pub fn parse(text: &str) -> Option<i64> {
    let digits = text.strip_suffix('%')?;
    digits.bytes().all(|b| b.is_ascii_digit()).then(|| digits.parse().ok())?
}

/// A percentage of a total, rounded up or down.
pub fn share(percent: i64, total: i32, up: bool) -> i32 {
    let hundredths = i128::from(percent) * i128::from(total) + if up { 99 } else { 0 };
    let clamped = hundredths.div_euclid(100).clamp(0, i32::MAX.into());
    i32::try_from(clamped).unwrap_or(i32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_integer_percentages_parse() {
        for (text, number) in [
            ("25%", Some(25)),
            ("0%", Some(0)),
            ("150%", Some(150)),
            ("%", None),
            ("25", None),
            ("-1%", None),
            ("+1%", None),
            ("1.5%", None),
            ("1%%", None),
            ("99999999999999999999%", None),
        ] {
            assert_eq!(parse(text), number, "{text}");
        }
    }

    #[test]
    fn share_rounds_up_or_down() {
        for (percent, total, down, up) in
            [(25, 10, 2, 3), (100, 5, 5, 5), (1, 0, 0, 0), (i64::MAX, i32::MAX, i32::MAX, i32::MAX)]
        {
            assert_eq!((share(percent, total, false), share(percent, total, true)), (down, up));
        }
    }
}
