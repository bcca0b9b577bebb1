//! Random IDs and names, and the hexadecimal form of numeric IDs.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

const HEX: &[u8; 16] = b"0123456789abcdef";

/// An ID that is displayed and serialized as 16 hexadecimal digits, because JSON numbers lose precision beyond 53 bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HexId(pub u64);

impl std::fmt::Display for HexId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl std::str::FromStr for HexId {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let form = || format!("invalid ID {text:?}: expected 16 hexadecimal digits");
        let digits = text.len() == 16 && text.bytes().all(|b| b.is_ascii_hexdigit());
        if !digits {
            return Err(form());
        }
        u64::from_str_radix(text, 16).map(HexId).map_err(|_| form())
    }
}

impl Serialize for HexId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for HexId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

/// Generates a version 4 UUID.
pub fn uuid() -> String {
    let mut b: [u8; 16] = rand::random();
    b[6] = (b[6] & 0x0f) | 0x40;
    b[8] = (b[8] & 0x3f) | 0x80;
    let mut text = String::with_capacity(36);
    for (i, byte) in b.iter().enumerate() {
        if matches!(i, 4 | 6 | 8 | 10) {
            text.push('-');
        }
        text.push(HEX[usize::from(byte >> 4)] as char);
        text.push(HEX[usize::from(byte & 0xf)] as char);
    }
    text
}

/// Generates the suffix for `generateName`. As in upstream, it has five characters that cannot form words.
pub fn name_suffix() -> String {
    letters(b"bcdfghjklmnpqrstvwxz2456789", 5)
}

/// Generates `length` random letters and digits for a join token.
pub fn token_part(length: usize) -> String {
    letters(b"abcdefghijklmnopqrstuvwxyz0123456789", length)
}

fn letters(alphabet: &[u8], length: usize) -> String {
    use rand::RngExt;
    let mut rng = rand::rng();
    (0..length).map(|_| alphabet[rng.random_range(0..alphabet.len())] as char).collect()
}

/// Generates the request ID of a store proposal.
pub fn request_id() -> u128 {
    rand::random()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_ids_have_the_expected_format() {
        let id = uuid();
        assert_eq!(id.len(), 36);
        assert_eq!(&id[14..15], "4");
        assert_eq!(name_suffix().len(), 5);
        assert_eq!(token_part(32).len(), 32);
    }
}
