//! Turns Docker's names, which may have capitals, underscores and dots, into those that Kubernetes accepts.

use sha2::{Digest, Sha256};

/// The maximum length of a DNS label, and of a label's value.
const MAX_LABEL_LEN: usize = 63;

/// The maximum length of a service's object name, which leaves space for the suffixes of its pods and other objects.
pub const MAX_NAME_LEN: usize = 48;

/// The number of hexadecimal digits that tell similar names apart.
const SUFFIX_DIGITS: usize = 6;

/// `name` if it is a DNS label, and otherwise a similar one that no other name maps to.
pub fn label_value(name: &str) -> String {
    if (1..=MAX_LABEL_LEN).contains(&name.len()) && sanitize(name) == name {
        name.into()
    } else {
        hashed(name)
    }
}

/// A readable name that is unique to `name`.
pub fn hashed(name: &str) -> String {
    suffixed(name, &digest(name, SUFFIX_DIGITS))
}

/// A readable name that ends in `suffix`.
pub fn suffixed(name: &str, suffix: &str) -> String {
    format!("{}-{suffix}", shortened(name, MAX_NAME_LEN.saturating_sub(suffix.len() + 1)))
}

/// Lowercase letters and digits, with a hyphen for everything else between them.
pub fn sanitize(name: &str) -> String {
    let words = name.split(|c: char| !c.is_ascii_alphanumeric() && c != '-');
    let joined = Vec::from_iter(words.filter(|word| !word.is_empty())).join("-");
    joined.trim_matches('-').to_ascii_lowercase()
}

/// A DNS label that starts with a letter and has at most `max_len` bytes.
pub fn shortened(name: &str, max_len: usize) -> String {
    let mut name = sanitize(name);
    if !name.starts_with(|c: char| c.is_ascii_lowercase()) {
        name.insert_str(0, "x-");
    }
    name.truncate(max_len);
    name.trim_end_matches('-').to_owned()
}

/// The first `digits` hexadecimal digits of a SHA-256 hash.
pub fn digest(bytes: impl AsRef<[u8]>, digits: usize) -> String {
    let mut text = crate::hex(&Sha256::digest(bytes));
    text.truncate(digits);
    text
}
