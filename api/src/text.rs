//! Decodes a file's bytes to text, in any Unicode encoding that an editor or shell may have used.
//!
//! Windows programs write UTF-16 or add a byte-order mark. UTF-8, UTF-16 and UTF-32 are detected by that mark or,
//! without one, by the zero bytes of the first character, as the YAML specification describes. Legacy encodings cannot
//! be distinguished, so they are rejected rather than guessed.

use std::string::FromUtf8Error;

/// Why bytes cannot be decoded as text.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}, column {column}: {why}")]
pub struct NotText {
    /// The line of the first undecodable byte, starting at 1.
    pub line: usize,
    /// The column of that byte in characters, starting at 1.
    pub column: usize,
    /// The cause and the remedy.
    pub why: String,
}

impl NotText {
    fn after(read: &str, why: String) -> Self {
        let line = read.matches('\n').count() + 1;
        let column = read.rsplit('\n').next().unwrap_or_default().chars().count() + 1;
        NotText { line, column, why }
    }
}

/// The word with its first letter in upper case.
pub fn capitalized(word: &str) -> String {
    let mut letters = word.chars();
    letters.next().map(|c| c.to_uppercase().chain(letters).collect()).unwrap_or_default()
}

/// The text, or its beginning and an ellipsis.
pub fn shortened(text: &str, max_bytes: usize) -> String {
    let end = text.floor_char_boundary(max_bytes);
    if end < text.len() { format!("{}…", &text[..end]) } else { text.into() }
}

/// Shortens an error message that quotes oversized input. The cause is usually at the end, so the middle is dropped.
pub fn abbreviate(mut message: String) -> String {
    const KEPT_BYTES: usize = 1000;
    if message.len() > 3 * KEPT_BYTES {
        let end = message.floor_char_boundary(message.len() - KEPT_BYTES);
        message.replace_range(message.floor_char_boundary(KEPT_BYTES)..end, " ... ");
    }
    message
}

/// Decodes the text and strips a byte-order mark. Line endings are preserved.
///
/// # Errors
/// If the bytes are invalid or in another encoding.
pub fn decode(bytes: Vec<u8>) -> Result<String, NotText> {
    let mut text = match bytes.as_slice() {
        // Check UTF-32 first, because its mark starts with that of UTF-16.
        [0xff, 0xfe, 0, 0, ..] | [1..=255, 0, 0, 0, ..] => utf_32(&bytes, u32::from_le_bytes),
        [0, 0, 0xfe, 0xff, ..] | [0, 0, 0, 1..=255, ..] => utf_32(&bytes, u32::from_be_bytes),
        [0xff, 0xfe, ..] | [1..=255, 0, ..] => utf_16(&bytes, u16::from_le_bytes),
        [0xfe, 0xff, ..] | [0, 1..=255, ..] => utf_16(&bytes, u16::from_be_bytes),
        _ => String::from_utf8(bytes).map_err(|e| not_utf_8(&e)),
    }?;
    if text.starts_with('\u{feff}') {
        text.remove(0);
    }
    Ok(text)
}

fn utf_16(bytes: &[u8], order: fn([u8; 2]) -> u16) -> Result<String, NotText> {
    // A trailing half code unit is treated as an unpaired surrogate.
    let half = 0xd800;
    let units = bytes.chunks(2).map(|unit| unit.try_into().map_or(half, order));
    gather(char::decode_utf16(units).map(Result::ok), "UTF-16")
}

fn utf_32(bytes: &[u8], order: fn([u8; 4]) -> u32) -> Result<String, NotText> {
    let character = |unit: &[u8]| char::from_u32(order(unit.try_into().ok()?));
    gather(bytes.chunks(4).map(character), "UTF-32")
}

fn gather(all: impl Iterator<Item = Option<char>>, encoding: &str) -> Result<String, NotText> {
    let mut text = String::new();
    for character in all {
        let broken = || format!("invalid {encoding}: save the file again as UTF-8");
        text.push(character.ok_or_else(|| NotText::after(&text, broken()))?);
    }
    Ok(text)
}

fn not_utf_8(error: &FromUtf8Error) -> NotText {
    let bytes = error.as_bytes();
    let at = error.utf8_error().valid_up_to();
    let read = String::from_utf8_lossy(&bytes[..at]);
    NotText::after(
        &read,
        if bytes.contains(&0) {
            "this is a binary file, not text".into()
        } else {
            format!(
                "not UTF-8 (byte 0x{:02X}), probably saved as Windows-1252 or ANSI: save it as UTF-8",
                bytes[at]
            )
        },
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// The text in each supported encoding.
    fn saved(text: &str) -> [Vec<u8>; 5] {
        let units = |order: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(order).collect();
        let wide = |order: fn(u32) -> [u8; 4]| text.chars().flat_map(|c| order(c as u32)).collect();
        [
            text.as_bytes().to_vec(),
            units(u16::to_le_bytes),
            units(u16::to_be_bytes),
            wide(u32::to_le_bytes),
            wide(u32::to_be_bytes),
        ]
    }

    proptest! {
        #[test]
        fn every_way_to_save_a_text_gives_it_back(text in "[ -~]\\PC*(\r\n\\PC*)*") {
            for bytes in saved(&text).into_iter().chain(saved(&format!("\u{feff}{text}"))) {
                prop_assert_eq!(decode(bytes), Ok(text.clone()));
            }
        }

        #[test]
        fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..40)) {
            let _ = decode(bytes);
        }
    }

    #[test]
    fn a_lone_byte_order_mark_decodes_to_empty_text() {
        for bytes in saved("\u{feff}") {
            assert_eq!(decode(bytes), Ok(String::new()));
        }
        assert_eq!(decode(Vec::new()), Ok(String::new()));
    }

    #[test]
    fn other_encodings_are_rejected_with_position_and_remedy() {
        let error = decode(b"a: 1\r\n# Gr\xfcn\r\n".to_vec()).unwrap_err();
        assert_eq!(
            error.to_string(),
            "line 2, column 5: not UTF-8 (byte 0xFC), probably saved as Windows-1252 or ANSI: \
             save it as UTF-8"
        );
        let error = decode(b"\x89PNG\r\n\x1a\n\0\0\0\r".to_vec()).unwrap_err();
        assert_eq!(error.to_string(), "line 1, column 1: this is a binary file, not text");
        let mut cut = saved("\u{feff}a\nb")[1].clone();
        cut.pop();
        let error = decode(cut).unwrap_err();
        assert_eq!((error.line, error.column), (2, 1));
        assert!(error.why.contains("UTF-16"), "{error}");
    }
}
