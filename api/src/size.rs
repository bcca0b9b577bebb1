//! Sizes in Docker's notation.

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid size {0:?}; examples are 512m and 2g")]
pub struct InvalidSize(String);

/// Parses a size such as `512m` or `1.5 GiB` into bytes. All units are powers of 1024. The result fits an `i64`.
pub fn parse(text: &str) -> Result<u64, InvalidSize> {
    bytes_of(text).ok_or_else(|| InvalidSize(text.into()))
}

fn bytes_of(text: &str) -> Option<u64> {
    let lowercase = text.to_ascii_lowercase();
    let number = lowercase.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let power = match &lowercase.as_bytes()[number.len()..] {
        [] | [b'b'] => 0,
        [unit] | [unit, b'b'] | [unit, b'i', b'b'] => 1 + "kmgtp".find(char::from(*unit))?,
        _ => return None,
    };
    let number: f64 = number.strip_suffix(' ').unwrap_or(number).parse().ok()?;
    let size = number * (1_u64 << (10 * power)) as f64;
    (0.0..i64::MAX as f64).contains(&size).then_some(size as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn units_are_powers_of_1024() {
        for text in ["1610612736", "1610612736b", "1536m", "1.5g", "1.5GB", "1.5 GiB"] {
            assert_eq!(parse(text), Ok(3 << 29), "{text}");
        }
        for text in ["", "g", "-1k", "1x", "1bb", "1Gi", "inf", "50%", "9000p"] {
            assert_eq!(parse(text), Err(InvalidSize(text.into())), "{text}");
        }
    }
}
