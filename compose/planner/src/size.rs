//! Sizes in the notation of Docker and of Kubernetes.

use rkube_api::quantity::{Quantity, canonical};

pub fn parse_size(text: &str) -> Option<i64> {
    let (digits, unit) =
        text.split_at(text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len()));
    let power =
        ["", "k", "m", "g", "t"].iter().position(|known| known.eq_ignore_ascii_case(unit))?;
    digits.parse::<i64>().ok()?.checked_mul(1 << (10 * power))
}

/// The quantity for `x-rkube.size`, which is either one itself, or a size as elsewhere in a Compose file.
pub fn claim_size(text: &str) -> Option<String> {
    const MIN_BYTES: i64 = 1 << 20;
    if Quantity::parse(text).is_ok_and(|size| size.value() >= MIN_BYTES) {
        return Some(text.into());
    }
    let short = text.trim_end_matches(['b', 'B']).trim_end_matches('i');
    let bytes = parse_size(short).filter(|bytes| *bytes >= MIN_BYTES)?;
    canonical(&format!("{}Ki", bytes >> 10)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn size_of_a_claim_may_have_either_notation() {
        for size in ["2Gi", "2g", "2gb", "2GB", "2GiB", "2048m"] {
            assert_eq!(claim_size(size).as_deref(), Some("2Gi"), "{size}");
        }
        assert_eq!(claim_size("2G").as_deref(), Some("2G"));
        for size in ["", "5", "9k", "large"] {
            assert_eq!(claim_size(size), None, "{size}");
        }
    }
}
