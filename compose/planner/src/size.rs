//! The size of a claim, in the notation of Docker or of Kubernetes.

use rkube_api::quantity::{Quantity, canonical};
use rkube_api::size;

/// The quantity for `x-rkube.size`, which is either one itself, or a size as elsewhere in a Compose file.
pub fn claim_size(text: &str) -> Option<String> {
    const MIN_BYTES: i64 = 1 << 20;
    if Quantity::parse(text).is_ok_and(|size| size.value() >= MIN_BYTES) {
        return Some(text.into());
    }
    let bytes = size::parse(text).ok()?.cast_signed();
    if bytes < MIN_BYTES {
        return None;
    }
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
        assert_eq!(claim_size("1.5g").as_deref(), Some("1536Mi"));
        assert_eq!(claim_size("2G").as_deref(), Some("2G"));
        for size in ["", "5", "9k", "large"] {
            assert_eq!(claim_size(size), None, "{size}");
        }
    }
}
